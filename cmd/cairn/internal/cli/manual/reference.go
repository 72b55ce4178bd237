// This file renders the command reference in Markdown.

package manual

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/internal/lazy"
)

// referenceWidth is the line length of the reference's paragraphs.
const referenceWidth = 140

// pageDir is the directory of the pages, relative to the index.
const pageDir = "commands/"

// Reference returns the Markdown reference of all visible commands below root: an index without a
// title, and a page for each top-level command, by its path relative to the index. The function
// aliasOf returns the path of the command that a command is an alias of, or "". An alias gets a link
// instead of a second description.
func Reference(root *cobra.Command, aliasOf func(*cobra.Command) string) (index string, pages map[string]string) {
	var b strings.Builder
	pages = map[string]string{}
	b.WriteString("## Global flags\n")
	writeFlagTable(&b, flagEntries(root.PersistentFlags()))
	for _, g := range groups(root) {
		fmt.Fprintf(&b, "\n## %s\n\n", g.title)
		for _, noun := range g.commands {
			var page strings.Builder
			page.WriteString("<!-- Generated from the help texts; see ../commands.md -->\n")
			writeCommand(&page, noun, aliasOf(noun))
			fmt.Fprintf(&b, "- %s: %s.\n", indexLink(noun.CommandPath(), noun), prose(noun.Short))
			for _, cmd := range descendants(noun) {
				writeCommand(&page, cmd, aliasOf(cmd))
				fmt.Fprintf(&b, "  %s\n", indexLink(strings.TrimPrefix(cmd.CommandPath(), noun.CommandPath()+" "), cmd))
			}
			pages[pageDir+noun.Name()+".md"] = page.String() + "\nSee also the [global flags and all commands](../commands.md).\n"
		}
	}
	return b.String(), pages
}

// descendants returns the visible commands below cmd, depth first.
func descendants(cmd *cobra.Command) (all []*cobra.Command) {
	for _, g := range groups(cmd) {
		for _, sub := range g.commands {
			all = append(append(all, sub), descendants(sub)...)
		}
	}
	return all
}

// writeCommand writes the section of one command.
func writeCommand(b *strings.Builder, cmd *cobra.Command, aliasOf string) {
	level := "##"
	if cmd.Parent() == cmd.Root() {
		level = "#"
	}
	fmt.Fprintf(b, "\n%s %s\n\n", level, cmd.CommandPath())
	if aliasOf != "" {
		fmt.Fprintf(b, "%s. This is another spelling of %s.\n", prose(cmd.Short), link(aliasOf, aliasOf))
		return
	}
	b.WriteString(description(cmp.Or(cmd.Long, cmd.Short+".")))
	fmt.Fprintf(b, "\n```text\n%s\n```\n", strings.Join(usageLines(cmd), "\n"))
	if len(cmd.Aliases) > 0 {
		fmt.Fprintf(b, "\nAlso accepted: `%s`.\n", strings.Join(cmd.Aliases, "`, `"))
	}
	flags := flagEntries(cmd.LocalFlags())
	for _, e := range flagEntries(cmd.InheritedFlags()) {
		if !slices.Contains(flagEntries(cmd.Root().PersistentFlags()), e) {
			flags = append(flags, e)
		}
	}
	writeFlagTable(b, flags)
	for _, g := range groups(cmd) {
		b.WriteString("\n| Command | Description |\n|---|---|\n")
		for _, sub := range g.commands {
			fmt.Fprintf(b, "| %s | %s |\n", link(sub.Name(), sub.CommandPath()), cell(prose(sub.Short)))
		}
	}
	if cmd.Example != "" {
		fmt.Fprintf(b, "\nExamples:\n\n```sh\n%s\n```\n", strings.ReplaceAll("\n"+cmd.Example, "\n  ", "\n")[1:])
	}
}

func writeFlagTable(b *strings.Builder, flags []entry) {
	if len(flags) > 0 {
		b.WriteString("\n| Flag | Description |\n|---|---|\n")
	}
	for _, e := range flags {
		fmt.Fprintf(b, "| `%s` | %s |\n", strings.TrimSpace(e.name), cell(prose(e.text)))
	}
}

// description converts a long help text: paragraphs are wrapped, and indented lines become code.
func description(text string) string {
	var blocks []string
	for block := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n\n") {
		if strings.HasPrefix(block, " ") || strings.Contains(block, "\n ") {
			blocks = append(blocks, "```text\n"+block+"\n```")
		} else {
			blocks = append(blocks, reflow(prose(strings.ReplaceAll(block, "\n", " ")), referenceWidth))
		}
	}
	return strings.Join(blocks, "\n\n") + "\n"
}

// codeInHelp matches what help texts write as plain text and Markdown as code: a quoted command
// line, or a flag.
var codeInHelp = lazy.Regexp("`[^`]*`" + `|"cairn [^"]*"|\B--[a-z][a-z-]*`)

// prose converts one line of help to Markdown.
func prose(line string) string {
	return escape(codeInHelp().ReplaceAllStringFunc(line, func(code string) string { return "`" + strings.Trim(code, "\"`") + "`" }))
}

func cell(text string) string { return strings.ReplaceAll(text, "|", `\|`) }

// link returns a link to the section of the command at path.
func link(text, path string) string {
	return fmt.Sprintf("[`%s`](%s)", text, target(path))
}

// indexLink returns a command's entry in the index.
func indexLink(text string, cmd *cobra.Command) string {
	return fmt.Sprintf("[`%s`](%s)", text, pageDir+target(cmd.CommandPath()))
}

func target(path string) string { return strings.Fields(path)[1] + ".md#" + anchor(path) }

func anchor(path string) string { return strings.ReplaceAll(path, " ", "-") }
