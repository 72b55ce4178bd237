package storm

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/storm/report"
)

// Only the lines added during a round count, and repairs count only without an injected disk fault.
func TestLogCheckFindsCrashesAndRepairs(t *testing.T) {
	const before, stale = "panic: of an earlier round\n", `level=WARN msg="a replica silently lost blocks and is being repaired"` + "\n"
	for _, c := range []struct{ added, fault, broken string }{
		{"level=INFO msg=starting\n", "kill", ""},
		{"panic: volume engine\n", "flip", "P7"},
		{stale, "unplug", "P5"},
		{stale, "forget", ""},
	} {
		name := filepath.Join(t.TempDir(), "host-1.log")
		if err := os.WriteFile(name, []byte(before+c.added), 0o600); err != nil {
			t.Fatal(err)
		}
		err := logs{name: int64(len(before))}.judge([]report.Event{{Do: c.fault}})
		if guaranteeOf(err) != c.broken || (err == nil) != (c.broken == "") {
			t.Errorf("%q after %s: %v, want %q", c.added, c.fault, err, c.broken)
		}
	}
}

// The daemons still log the messages that the check looks for. Otherwise rewording one would
// disable its check unnoticed.
func TestLogCheckMatchesDaemonSources(t *testing.T) {
	var sources strings.Builder
	for _, dir := range []string{"chunk/gateway", "cmd/cairn/internal/daemon/host"} {
		files, err := filepath.Glob(filepath.Join("..", "..", dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range files {
			b, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.HasSuffix(name, "_test.go") {
				sources.Write(b)
			}
		}
	}
	for _, s := range signs {
		if s.afterDiskFault && !strings.Contains(sources.String(), `"`+s.text) { // the others come from the Go runtime
			t.Errorf("no daemon logs %q: put the new wording into signs", s.text)
		}
	}
}
