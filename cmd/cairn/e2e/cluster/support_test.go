package cluster_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The support bundle describes the cluster and contains no secret, and `cairn top` lists the
// attached volumes.
func TestSupportAndTop(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t))
	n.OK("volume", "create", "busy", "free", "--size", "64M")
	n.OK("volume", "attach", "busy")
	if lines := testkit.Decode[[]testkit.TopLine](t, n.OK("top", "--every", "100ms", "-o", "json")); len(lines) != 1 || lines[0].Volume != "busy" {
		t.Errorf("top shows %+v", lines)
	}
	token := n.OK("api", "token", "ann")
	file := n.OK("support", filepath.Join(t.TempDir(), "help.tar.gz"))
	names := testkit.Tool(t, "tar", "-tzf", file)
	for _, want := range []string{"version.txt", "status.json", "events.json", "cluster.json", "cairn.log"} {
		if !strings.Contains(names, want) {
			t.Errorf("%s is not among\n%s", want, names)
		}
	}
	if text := testkit.Tool(t, "tar", "-xzOf", file); !strings.Contains(text, `"name": "busy"`) || strings.Contains(text, token) || strings.Contains(text, "PRIVATE KEY") {
		t.Errorf("the file lacks the volume, or has a secret:\n%s", text)
	}
}
