package manual

import (
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
)

func sampleTree() (root, create *cobra.Command) {
	root = &cobra.Command{Use: "cairn", Short: "Storage"}
	root.PersistentFlags().String("dir", "", "directory of a local cluster")
	root.AddGroup(&cobra.Group{ID: "storage", Title: "Storage"})
	create = &cobra.Command{Use: "create NAME", Short: "Create a volume", GroupID: "storage", Run: func(*cobra.Command, []string) {},
		Long:    "Create a volume. This sentence is long enough to be wrapped\non a narrow terminal. See \"cairn ls\" and --keep.\n\n  a | b   stays as it is",
		Example: "  cairn create v"}
	create.Flags().Duration("keep", 90*24*time.Hour, "period during which the deletion of the volume can still be undone")
	create.Flags().Duration("burst", 0, "burst time, a|b (default 1s)")
	root.AddCommand(create, &cobra.Command{Use: "new", Short: "Create a volume", Run: create.Run}, &cobra.Command{Use: "secret", Hidden: true, Run: create.Run})
	return root, create
}

func TestHelpFitsTheWidth(t *testing.T) {
	root, create := sampleTree()
	for _, width := range []int{40, 60, 80, 200} {
		for line := range strings.Lines(Help(root, "", width) + Help(create, "cairn new", width)) {
			if len(line) > width+1 {
				t.Errorf("wider than %d columns: %q", width, line)
			}
		}
	}
	help := Help(root, "", 200) + Help(create, "", 200)
	for _, want := range []string{"wrapped on a narrow", "\n  a | b   stays as it is\n", "undone (default 90d)\n", "(default 1s)\n", "Storage:\n  create", "Commands:\n  new"} {
		if !strings.Contains(help, want) {
			t.Errorf("the help lacks %q:\n%s", want, help)
		}
	}
	if strings.Contains(help, "secret") {
		t.Errorf("the help lists a hidden command:\n%s", help)
	}
}

func TestReferenceMarkdown(t *testing.T) {
	root, _ := sampleTree()
	index, pages := Reference(root, func(c *cobra.Command) string { return map[string]string{"new": "cairn create"}[c.Name()] })
	page := index + pages["commands/create.md"] + pages["commands/new.md"]
	for _, want := range []string{"\n# cairn create\n", "See `cairn ls` and `--keep`.", "```text\n  a | b ", `a\|b`, "```sh\ncairn create v\n```",
		"another spelling of [`cairn create`](create.md#cairn-create)", "(commands/create.md#cairn-create)"} {
		if !strings.Contains(page, want) {
			t.Errorf("the reference lacks %q:\n%s", want, page)
		}
	}
	if strings.Count(page, "--dir") != 1 || strings.Contains(page, "secret") {
		t.Errorf("the reference repeats a global flag or lists a hidden command:\n%s", page)
	}
}
