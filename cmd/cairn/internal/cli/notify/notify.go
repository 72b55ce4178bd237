// Package notify implements `cairn notify`.
package notify

import (
	"context"
	"fmt"
	"os"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/text"
)

// Command returns `cairn notify`.
func Command(c *command.Cluster) *cobra.Command {
	var r clusterops.RemoveNotifyTarget
	cmd := &cobra.Command{Use: "notify", Short: "Send problems by mail or to a webhook"}
	cmd.AddCommand(add(c), list(c), set(c), test(c), command.Bind(&cobra.Command{
		Use: "rm NAME", Short: "Remove a notification target", Args: cobra.ExactArgs(1),
		Example: "  cairn notify rm ops",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return clusterops.Notifications(s).Remove(ctx, r)
		}),
	}, &r))
	return cmd
}

func add(c *command.Cluster) *cobra.Command {
	var r clusterops.AddNotifyTarget
	var out output.Flag
	return out.On(withSettings(&r, &r.NotifySettings, &cobra.Command{
		Use: "add NAME", Short: "Add mail recipients or a webhook as a notification target", Args: cobra.ExactArgs(1),
		Long: "Add a target that gets a message when a finding of `cairn status` appears, worsens or clears. Mail needs\n" +
			"--smtp, --from and --to; a webhook needs --url-file. Passwords, URLs and tokens are stored encrypted.",
		Example: "  cairn notify add ops --smtp mail.example.com:587 --from cairn@example.com --to ops@example.com --user cairn --password-file smtp.txt\n" +
			"  cairn notify add pager --url-file url.txt --severity critical",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			t, err := clusterops.Notifications(s).Add(ctx, r)
			if err != nil {
				return err
			}
			return out.Result(t, fmt.Sprintf("notification target %s is set up; check it with `cairn notify test %[1]s`", t.Name))
		}),
	}))
}

func set(c *command.Cluster) *cobra.Command {
	var r clusterops.SetNotifyTarget
	var out output.Flag
	return out.On(withSettings(&r, &r.NotifySettings, &cobra.Command{
		Use: "set NAME", Short: "Change or pause a notification target", Args: cobra.ExactArgs(1),
		Long:    "Change the settings that you name. If you change the server, --tls or --ca-file, give the secrets again.",
		Example: "  cairn notify set ops --to ann@example.com,bob@example.com\n  cairn notify set ops --paused\n  cairn notify set ops --paused=false",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			t, err := clusterops.Notifications(s).Set(ctx, r)
			if err != nil {
				return err
			}
			return out.Result(t, fmt.Sprintf("notification target %s is %s", t.Name, t.State))
		}),
	}))
}

// withSettings adds the flags of the request r, which embeds settings. Secrets come from files, because other users can see a command's arguments.
func withSettings(r any, settings *clusterops.NotifySettings, cmd *cobra.Command) *cobra.Command {
	file := func(flag string, into **string, usage string) {
		path, run := cmd.Flags().String(flag, "", usage), cmd.RunE
		command.Local(cmd, "the request holds the file's contents", flag)
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed(flag) {
				b, err := readFile(*path)
				if err != nil {
					return fmt.Errorf("--%s: %w", flag, err)
				}
				*into = new(withoutBlankLines(string(b)))
			}
			return run(cmd, args)
		}
	}
	file("password-file", &settings.Password, "file with the password at the mail server, or - for standard input")
	file("url-file", &settings.URL, "file with the URL of the webhook, or - for standard input")
	file("token-file", &settings.Token, "file with a bearer token for the webhook, or - for standard input; empty for none")
	file("ca-file", &settings.CA, "PEM file with the certificate authorities to trust; empty for the system's")
	return command.Bind(cmd, r)
}

// withoutBlankLines removes the last line ending, and the blank lines after it. Blanks before it may be part of a password.
func withoutBlankLines(s string) string {
	end := len(strings.TrimRightFunc(s, unicode.IsSpace))
	if i := strings.IndexAny(s[end:], "\r\n"); i >= 0 {
		return s[:end+i]
	}
	return s
}

func readFile(path string) ([]byte, error) {
	switch {
	case path == "":
		return nil, nil
	case path == "-":
		return text.ReadAll(os.Stdin, text.MaxFile)
	case strings.Contains(path, "://"):
		return nil, command.Usagef("give a file that holds the URL, or - to read it from standard input")
	}
	return text.ReadFile(backupops.AtHome(path))
}

func list(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls", Short: "List notification targets and their last deliveries", Args: cobra.NoArgs,
		Example: "  cairn notify ls",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			targets, err := clusterops.Notifications(s).List(ctx)
			if err != nil {
				return err
			}
			l := out.List("NAME", "KIND", "SERVER", "TO", "SEVERITY", "LAST SENT", "STATE")
			for _, t := range targets {
				l.Add(t, t.Name, t.Kind, t.Server, units.Dash(strings.Join(t.To, ",")), t.MinSeverity, units.Dash(t.LastSent), strings.TrimSuffix(t.State+": "+t.Error, ": "))
			}
			return l.End(nil)
		}),
	})
}

func test(c *command.Cluster) *cobra.Command {
	var r clusterops.TestNotifyTarget
	var out output.Flag
	return out.On(command.Bind(&cobra.Command{
		Use: "test NAME", Short: "Send a test message to a notification target", Args: cobra.ExactArgs(1),
		Example: "  cairn notify test ops --all-nodes",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			res, err := clusterops.Notifications(s).Test(ctx, r)
			if err != nil {
				return err
			}
			return out.Result(res, fmt.Sprintf("the server of %s has accepted a test message from %s", r.Name, strings.Join(res.Nodes, ", ")))
		}),
	}, &r))
}
