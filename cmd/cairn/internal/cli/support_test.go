package cli

import (
	"path/filepath"
	"strings"
	"testing"
)

// The support bundle describes the cluster and contains no secret, and `cairn top` lists the
// attached volumes.
func TestSupportAndTop(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t))
	n.ok("volume", "create", "busy", "free", "--size", "64M")
	n.ok("volume", "attach", "busy")
	if lines := decodeJSON[[]topLine](t, n.ok("top", "--every", "100ms", "-o", "json")); len(lines) != 1 || lines[0].Volume != "busy" {
		t.Errorf("top shows %+v", lines)
	}
	token := n.ok("api", "token", "ann")
	file := n.ok("support", filepath.Join(t.TempDir(), "help.tar.gz"))
	names := tool(t, "tar", "-tzf", file)
	for _, want := range []string{"version.txt", "status.json", "events.json", "cluster.json", "cairn.log"} {
		if !strings.Contains(names, want) {
			t.Errorf("%s is not among\n%s", want, names)
		}
	}
	if text := tool(t, "tar", "-xzOf", file); !strings.Contains(text, `"name": "busy"`) || strings.Contains(text, token) || strings.Contains(text, "PRIVATE KEY") {
		t.Errorf("the file lacks the volume, or has a secret:\n%s", text)
	}
}
