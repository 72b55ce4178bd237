// Package cli assembles cairn's command tree and maps errors to exit statuses.
//
// The commands are in subpackages that are named after them: `cairn volume …` is in volume,
// `cairn host …` in host, and so on. Commands that concern the cluster as a whole, such as status
// and up, are in cluster. A command only translates flags into a call of package admin or of a
// daemon, and the result into a table or JSON.
//
// This package adds what applies to every command: help, synonyms, usage errors and shell
// completion.
package cli

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/proto/status"
)

// Exit statuses: scripts depend on them.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
)

// Report prints err to standard error and returns the exit status.
func Report(err error) int {
	if as, ok := err.(command.ExitError); ok {
		if as.Err != nil {
			Report(as.Err)
		}
		return as.Code
	}
	if err == nil {
		return exitOK
	}
	fmt.Fprintln(os.Stderr, "cairn: "+output.Escape(status.Plain(err)))
	if status.Of(err) == status.Invalid {
		return exitUsage
	}
	return exitFailed
}

// RootCommand returns a new command tree.
func RootCommand() *cobra.Command { return newRoot("") }

// RootFor returns as much of the tree as a command line needs. Building all of it takes longer than most commands.
func RootFor(args []string) *cobra.Command { return newRoot(branchOf(args)) }

func newRoot(only string) *cobra.Command {
	root := &cobra.Command{
		Use:   "cairn",
		Short: "Distributed block storage for virtual machines",
		Long: `cairn is distributed block storage for virtual machines. It replicates thin-provisioned volumes
across hosts and serves them over NBD.

Get started:

  cairn up                            run a whole cluster in this terminal
  cairn volume create v --size 1G     create a volume
  cairn volume attach v               print its NBD URI, for qemu-img, nbdcopy, fio, …`,
		Version:       build.Version(),
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		return command.Usagef("%s: see `%s --help`", flagErrorText(err), c.CommandPath())
	})
	c := &command.Cluster{}
	f := root.PersistentFlags()
	f.StringVar(&c.Dir, "dir", os.Getenv("CAIRN_DIR"), "directory of a local cluster (CAIRN_DIR; default "+local.DefaultDir()+")")
	f.StringVar(&c.Meta, "meta", os.Getenv("CAIRN_META"), "metadata nodes of a remote cluster, host:port[,host:port…] (CAIRN_META)")
	root.PersistentPreRun = func(*cobra.Command, []string) {
		if f.Changed("dir") && !f.Changed("meta") {
			c.PreferDir()
		}
	}
	addCommands(c, root, only)
	root.SetHelpFunc(printHelp)
	command.Walk(root, respellExamples)
	addSynonyms(root)
	command.Walk(root, readDecimal)
	resolveIDs(c, root)
	command.Walk(root, c.Repeatable)
	addConditions(c, root)
	addConfirmations(root)
	guardMachineCommands(c, root)
	addUsageErrors(root)
	addCompletion(c, root)
	return root
}

// flagErrorText rewords the errors of lists and maps of numbers, which name Go's strconv functions.
func flagErrorText(err error) string {
	if before, _, ok := strings.Cut(err.Error(), "strconv."); ok {
		return before + "not a valid number"
	}
	return err.Error()
}

// expectedArgs returns the arguments from the usage line of cmd.
func expectedArgs(cmd *cobra.Command) string {
	if _, what, ok := strings.Cut(cmd.Use, " "); ok && !strings.HasPrefix(what, "--") {
		return what
	}
	return "no argument"
}

// keyOrArgument returns the argument that directly follows --encrypt in a command line, or "". If the
// command can do with one argument less, the user may have meant it as the name of a key.
func keyOrArgument(line, args []string) string {
	if i := slices.Index(line, "--encrypt") + 1; i > 0 && i < len(line) && slices.Contains(args, line[i]) {
		return line[i]
	}
	return ""
}

// addUsageErrors makes c and all commands below it return a usage error for wrong arguments, a
// missing required flag, an unknown output format or an unknown subcommand.
func addUsageErrors(c *cobra.Command) {
	args := c.Args
	c.Args = func(cmd *cobra.Command, a []string) error {
		if args != nil && args(cmd, a) != nil {
			return command.Usagef("%s takes %s: see `%s --help`", cmd.CommandPath(), expectedArgs(cmd), cmd.CommandPath())
		}
		if word := keyOrArgument(os.Args, a); word != "" && (args == nil || args(cmd, a[1:]) == nil) {
			return command.Usagef("--encrypt %[1]s is ambiguous: write --encrypt=%[1]s if that is a key, and otherwise put --encrypt last", word)
		}
		if err := cmd.ValidateRequiredFlags(); err != nil {
			return command.Usagef("%w: see `%s --help`", err, cmd.CommandPath())
		}
		if f := cmd.Flags().Lookup("output"); f != nil && f.Value.String() != "table" && f.Value.String() != "json" {
			return command.Usagef("-o %s is not a format: use table or json", f.Value)
		}
		return nil
	}
	if c.HasSubCommands() && c.RunE == nil {
		c.Args = cobra.ArbitraryArgs
		c.RunE = func(cmd *cobra.Command, a []string) error {
			if len(a) > 0 {
				return unknownCommand(cmd, a[0])
			}
			return cmd.Help()
		}
	}
	for _, s := range c.Commands() {
		addUsageErrors(s)
	}
}
