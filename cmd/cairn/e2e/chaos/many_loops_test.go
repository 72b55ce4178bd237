package chaos_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Hosts have the event loops of a large machine. The volume's connections gather on one under the light
// load, and part under the heavy one.
func TestLongChaosRunOnManyLoops(t *testing.T) {
	testenv.Long(t)
	t.Setenv("GOMAXPROCS", "16")
	script := filepath.Join(t.TempDir(), "faults.txt")
	if err := os.WriteFile(script, []byte("at 3s kill host-2\nat 6s pause host-3 300ms\nat 8s kill host-1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, rate := range []string{"300", "20000"} {
		if r, rep := runChaos(t, "--seed", "3", "--rate", rate, "--script", script); r.Status != testkit.ExitOK || rep == nil || rep.Faults != 3 {
			t.Fatalf("%s requests a second: status %d: %s\n%s", rate, r.Status, r.Out, r.Err)
		}
	}
}
