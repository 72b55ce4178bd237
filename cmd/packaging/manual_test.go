package packaging_test

import (
	"os"
	"strings"
	"testing"
)

// fencedBlocks returns the shell commands in each fenced block between a heading of a how-to page and
// the next heading: all of an sh block, and the lines after a prompt in any other.
func fencedBlocks(t *testing.T, page, heading string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile("../../docs/how-to/" + page)
	must(t, err)
	var section, fence, block string
	for line := range strings.Lines(strings.ReplaceAll(string(text), "\\\n", "")) {
		line = strings.TrimSpace(line)
		switch {
		case fence == "" && strings.HasPrefix(line, "#"):
			section = strings.TrimLeft(line, "# ")
		case fence == "" && strings.HasPrefix(line, "```"):
			fence, block = line, ""
		case line == "```":
			if fence = ""; section == heading && block != "" {
				blocks = append(blocks, block)
			}
		case fence == "```sh", strings.HasPrefix(line, "$ "):
			block += strings.TrimPrefix(line, "$ ") + "\n"
		}
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no commands under the heading %q", page, heading)
	}
	return blocks
}
