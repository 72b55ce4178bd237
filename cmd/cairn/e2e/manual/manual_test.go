// This file checks that the commands, flags and configuration examples in the manual exist.

package manual_test

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/docs/samples"
)

const repositoryRoot = "../../../../"

var (
	code     = regexp.MustCompile("(?m)`[^`\n]+`|^    .*$") // inline code, or a line of an indented block
	aCommand = regexp.MustCompile(`(?:^|[|(]) *(?:bin/)?cairn ([^#|)>;"]*)`)
	fenced   = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```$")
	aFlag    = regexp.MustCompile(`(?:^| )--([a-z][a-z-]*)`)
)

// manualPages returns the paths of all pages except the generated command reference and the design
// records.
func manualPages(t *testing.T) (pages []string) {
	t.Helper()
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		found, err := filepath.Glob(repositoryRoot + pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no pages match %s: %v", pattern, err)
		}
		pages = append(pages, found...)
	}
	return slices.DeleteFunc(pages, func(p string) bool { return strings.HasSuffix(p, "reference/commands.md") })
}

// codeIn returns a page's inline code and the command lines of its code blocks.
func codeIn(page string) []string {
	texts := code.FindAllString(fenced.ReplaceAllString(page, ""), -1)
	for _, block := range fenced.FindAllStringSubmatch(page, -1) {
		for line := range strings.Lines(strings.ReplaceAll(block[2], "\\\n", "")) {
			if command, prompt := strings.CutPrefix(strings.TrimSpace(line), "$ "); prompt || block[1] == "sh" {
				texts = append(texts, command)
			}
		}
	}
	return texts
}

// TestCommandsInDocuments checks that every command and flag that a page names exists.
func TestCommandsInDocuments(t *testing.T) {
	t.Parallel()
	root, flags := cli.RootCommand(), flagsByCommand()
	for _, page := range manualPages(t) {
		b, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range codeIn(string(b)) {
			text = strings.TrimSpace(strings.Trim(text, "`"))
			inLab := strings.ReplaceAll(text, "host-1 cairn ", "host-1 | cairn ")
			for _, m := range aCommand.FindAllStringSubmatch(inLab, -1) {
				if why := noCommand(root, strings.Fields(m[1])); why != "" {
					t.Errorf("%s: %s: %s", filepath.Base(page), text, why)
				}
			}
			first, _, _ := strings.Cut(text, " ")
			if strings.HasPrefix(first, "--") {
				first = "" // of any command
			}
			for _, f := range aFlag.FindAllStringSubmatch(text, -1) {
				if known := flags[first]; known != nil && !known[f[1]] {
					t.Errorf("%s: %s: there is no flag --%s", filepath.Base(page), text, f[1])
				}
			}
		}
	}
}

// flagsByCommand maps a command name, such as "attach", to the flags of all commands with that name.
// The key "" has every flag.
func flagsByCommand() map[string]map[string]bool {
	flags := map[string]map[string]bool{"": {"help": true}}
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		for _, s := range c.Commands() {
			if flags[s.Name()] == nil {
				flags[s.Name()] = map[string]bool{}
			}
			for _, f := range aFlag.FindAllStringSubmatch(s.Flags().FlagUsages(), -1) {
				flags[s.Name()][f[1]], flags[""][f[1]] = true, true
			}
			walk(s)
		}
	}
	walk(cli.RootCommand())
	for _, f := range []string{"dir", "meta"} {
		flags[""][f] = true
	}
	return flags
}

// noCommand returns why the words after "cairn" are not a valid command line, or "" if they are.
func noCommand(root *cobra.Command, words []string) string {
	c, rest, err := root.Find(words)
	if err != nil {
		return err.Error()
	}
	for _, w := range rest {
		if w == "--" { // what follows is another program's
			break
		}
		name, isFlag := strings.CutPrefix(w, "--")
		name, _, _ = strings.Cut(name, "=")
		if isFlag && name != "help" && name != "version" && c.Flag(name) == nil {
			return "`" + c.CommandPath() + "` has no flag " + w
		}
	}
	if len(rest) > 0 && !strings.HasPrefix(rest[0], "-") && c.HasSubCommands() && !strings.Contains(c.Use, " ") {
		return "`" + c.CommandPath() + "` has no command " + rest[0]
	}
	return ""
}

// TestSamplesInDocuments validates the sample configurations and the manual's TOML blocks.
func TestSamplesInDocuments(t *testing.T) {
	texts := map[string]string{}
	for _, name := range []string{"meta.toml", "host.toml", "meta-join.toml"} {
		b, err := samples.Files.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		texts[name] = string(b)
	}
	for _, doc := range manualPages(t) {
		b, err := os.ReadFile(doc)
		if err != nil {
			t.Fatal(err)
		}
		for _, part := range strings.Split(string(b), "```toml\n")[1:] {
			text, _, _ := strings.Cut(part, "```")
			texts[filepath.Base(doc)+": "+strings.SplitN(text, "\n", 2)[0]] = text
		}
	}
	if len(texts) < 6 {
		t.Fatalf("only %d samples are found", len(texts))
	}
	for name, text := range texts {
		file := filepath.Join(t.TempDir(), "sample.toml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		kind, err := config.KindOf(file)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if strings.Contains(text, "[[cable]]") || strings.Contains(text, "\ncluster ") {
			_, err = kind.Load(file)
		} else { // a part of one
			err = config.Load(file, reflect.New(reflect.TypeOf(kind.Settings)).Interface())
		}
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
