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

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// lifecycleRounds has the round with sick disks, the script or the name of the script that finds each bug, and what its failure says.
// The bugs of one map are built into one program, so they must change different files, and not affect each other's rounds.
var lifecycleRounds = []map[string]struct{ round, says string }{{
	"750-export-reads-live-volume":   {"cluster 1 1 1 1G\ncreate v1 192M 1 unencrypted\nattach v1 host-1\n" + strings.Repeat("export v1\n", 8), "is not of one instant"},
	"414-compaction-gives-up":        {"3", "does not answer a guest"},
	"430-backup-builds-on-lost-data": {"cluster 3 1 1 1G\ncreate v1 64M 2 unencrypted\nattach v1 host-1\nwrite v1 1\nrecover v1 b1\n", "after `volume recover`: backup "},
}, {
	"700-revert-unnoticed":         {"system-disks-reverted", "is open"},
	"723-late-replica-overwritten": {"lost-last-second", "have flushed writes that it lacks"},
	"730-orphans-are-swept":        {"vanished-indexes", "verify"},
	"740-client-gets-the-name":     {"../reused-name", "reconnects to another volume"},
}}

// Each round passes without the bugs, and fails with them.
func TestLongPlantedInLifecycle(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	program := func(files map[string]string) string {
		bin := filepath.Join(t.TempDir(), "cairn")
		if err := build(bin, overlayOf(t, t.TempDir(), files), "cmd/cairn", "build"); err != nil {
			t.Fatal(err)
		}
		return bin
	}
	good := program(nil)
	for _, rounds := range lifecycleRounds {
		files := map[string]string{}
		for name := range rounds {
			maps.Copy(files, patched(t, plantedBugs(t, name)[0].patch))
		}
		findInLifecycle(t, good, program(files), rounds)
	}
}

func findInLifecycle(t *testing.T, good, bad string, rounds map[string]struct{ round, says string }) {
	for name, c := range rounds {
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
	} else if strings.Contains(round, "-") {
		which = []string{"--script", filepath.Join(repository, "cmd/cairn/e2e/chaos/testdata/lifecycle/long", round+".txt")}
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
