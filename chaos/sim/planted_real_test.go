package sim

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	verdicts "github.com/cairnstore/cairn/chaos/report"
)

// baits are scenarios in which planted bugs act in real processes; ";" ends a line.
var baits = map[string]string{
	"01-ack-after-one":           "every 2s slow host 1s 50ms; every 3s kill gateway",
	"18-no-reconcile":            "at 0s delay host-2 10s 30ms; at 0s delay host-3 10s 30ms; at 9s kill gateway",
	"22-no-resend":               "then reset host-2",
	"80-written-into-the-frozen": "load blocks; load snapshots; then pause meta 8s",
}

// TestPlantedInProcesses builds cairn once for each bug that has a bait, and has
// `cairn chaos run` name the guarantee that it breaks. CAIRN_CHAOS_PLANTED is a pattern of
// names ("*": all).
func TestPlantedInProcesses(t *testing.T) {
	pattern := os.Getenv("CAIRN_CHAOS_PLANTED")
	for label, bait := range baits {
		patch := filepath.Join("planted", label+".patch")
		if _, err := os.Stat(patch); err != nil {
			t.Error(err)
		}
		if ok, _ := filepath.Match(pattern, label); !ok { // a bad pattern matches nothing
			continue
		}
		t.Run(label, func(t *testing.T) {
			dir := t.TempDir()
			bin, file := filepath.Join(dir, "cairn"), filepath.Join(dir, "bait.txt")
			if out, err := exec.Command("go", "build", "-o", bin, "-overlay", plant(t, dir, patch), "../../cmd/cairn").CombinedOutput(); err != nil {
				t.Fatalf("it does not build: %v\n%s", err, out)
			}
			if err := os.WriteFile(file, []byte(strings.ReplaceAll(bait, ";", "\n")+"\nfor 12s\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			run := exec.Command(bin, "chaos", "run", file, "--for", "1m", "--report", "report")
			run.Dir = dir
			out, failed := run.CombinedOutput()
			r, err := verdicts.Read(filepath.Join(dir, "report.json"))
			if err != nil || r == nil {
				t.Fatalf("no report: %v, %v\n%s", err, failed, out)
			}
			if !strings.HasPrefix(r.Why, "broken: P") {
				t.Fatalf("it was not found: %s: %s", r.Verdict, r.Why)
			}
			fmt.Printf("%-28s round %d, %.150s\n", label, len(r.Rounds), r.Why)
		})
	}
}
