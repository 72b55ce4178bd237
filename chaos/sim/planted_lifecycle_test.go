// This file checks that the lifecycle test finds planted bugs.

package sim

import (
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
)

// lifecycleRounds has the round with sick disks or the script that finds each bug, and what its failure says.
var lifecycleRounds = map[string]struct{ round, says string }{
	"750-export-reads-live-volume":   {"cluster 1 1 1 1G\ncreate v1 128M 1 unencrypted\nattach v1 host-1\n" + strings.Repeat("export v1\n", 8), "is not of one instant"},
	"414-compaction-gives-up":        {"3", "does not answer a guest"},
	"430-backup-builds-on-lost-data": {"1", "after `volume recover`: backup "},
}

// Each round passes without the bugs, and fails with them.
func TestLongPlantedInLifecycle(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	files := map[string]string{}
	for name := range lifecycleRounds { // they change different files
		maps.Copy(files, patched(t, plantedBugs(t, name)[0].patch))
	}
	good, bad := filepath.Join(t.TempDir(), "cairn"), filepath.Join(t.TempDir(), "cairn")
	for bin, overlay := range map[string]map[string]string{good: nil, bad: files} {
		if err := build(bin, overlayOf(t, t.TempDir(), overlay), "cmd/cairn", "build"); err != nil {
			t.Fatal(err)
		}
	}
	for name, c := range lifecycleRounds {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if why := playRound(t, good, c.round); why != "" {
				t.Fatalf("without the bug: %s", why)
			}
			why := playRound(t, bad, c.round)
			if !strings.Contains(why, c.says) {
				t.Fatalf("the bug was not found; the round says %q", why)
			}
			t.Log(why)
		})
	}
}

// playRound returns why a round has failed, or "".
func playRound(t *testing.T, bin, round string) string {
	t.Helper()
	which := []string{"--sick-disks", "--round", round}
	if strings.HasPrefix(round, "cluster ") {
		which = []string{"--script", filepath.Join(t.TempDir(), "script.txt")}
		if err := os.WriteFile(which[1], []byte(round), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	run := exec.Command(bin, append([]string{"chaos", "run", "lifecycle", "--seed", "1", "--shrink", "0", "--report", "", "-o", "json"}, which...)...)
	run.Stderr = t.Output()
	out, failed := run.Output()
	var report struct{ Failures []struct{ Why string } }
	if err := json.Unmarshal(out, &report); err != nil || (failed != nil) != (len(report.Failures) > 0) {
		t.Fatalf("no verdict: %v, %v\n%s", err, failed, out)
	}
	if failed == nil {
		return ""
	}
	return report.Failures[0].Why
}
