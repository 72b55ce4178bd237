// Package manual generates documentation from the help texts of a cobra command tree: --help, one man
// page for each command, and a Markdown command reference. It knows no particular command.
package manual

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"
)

// Write writes a man page, such as cairn-volume-create.1, for root and every visible command below
// it. It creates dir if necessary.
func Write(root *cobra.Command, dir, version string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("cannot create the directory for the man pages: %w", err)
	}
	return pages(root, func(cmd *cobra.Command) error {
		f, err := os.Create(filepath.Join(dir, strings.ReplaceAll(cmd.CommandPath(), " ", "-")+".1"))
		if err != nil {
			return err
		}
		err = page(f, cmd, version)
		if cerr := f.Close(); err == nil {
			err = cerr
		}
		return err
	})
}

func pages(cmd *cobra.Command, write func(*cobra.Command) error) error {
	if !cmd.IsAvailableCommand() && cmd.HasParent() {
		return nil
	}
	for _, c := range cmd.Commands() {
		if err := pages(c, write); err != nil {
			return err
		}
	}
	return write(cmd)
}

// page writes the man page of cmd. The date comes from SOURCE_DATE_EPOCH, so builds are
// reproducible.
func page(w io.Writer, cmd *cobra.Command, version string) error {
	was := *cmd
	flags := map[*pflag.Flag]pflag.Flag{}
	defer func() {
		cmd.Short, cmd.Long, cmd.DisableAutoGenTag = was.Short, was.Long, was.DisableAutoGenTag
		for f, was := range flags {
			f.Usage, f.DefValue = was.Usage, was.DefValue
		}
	}()
	cmd.InitDefaultHelpFlag()
	cmd.InheritedFlags() // merges them into Flags
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		flags[f] = *f
		f.Usage, f.DefValue = asMarkdown(f.Usage), defaultValue(f)
	})
	cmd.Short, cmd.Long, cmd.DisableAutoGenTag = asMarkdown(was.Short), asMarkdown(was.Long), true
	return doc.GenMan(cmd, &doc.GenManHeader{
		Title:   strings.ToUpper(strings.ReplaceAll(cmd.CommandPath(), " ", "-")),
		Section: "1", Source: "cairn " + version, Manual: "cairn",
	}, w)
}

// asMarkdown converts a help text to Markdown. Indented lines, such as examples, become code
// blocks, and special characters in other lines are escaped.
func asMarkdown(text string) string {
	var out []string
	within := false
	for line := range strings.SplitSeq(text, "\n") {
		is := strings.HasPrefix(line, "  ")
		if is != within {
			out = append(out, "")
		}
		if within = is; is {
			line = "    " + line
		} else {
			line = escape(line)
		}
		out = append(out, line)
	}
	return strings.Join(out, "\n")
}

var markdownEscaper = strings.NewReplacer("*", `\*`, "_", `\_`, "[", `\[`, "]", `\]`, "<", `\<`, ">", `\>`)

// escape escapes Markdown's special characters outside of `code` spans.
func escape(line string) string {
	parts := strings.Split(line, "`")
	for i := 0; i < len(parts); i += 2 {
		parts[i] = markdownEscaper.Replace(parts[i])
	}
	return strings.Join(parts, "`")
}
