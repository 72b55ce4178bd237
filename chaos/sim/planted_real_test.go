// This file checks that `cairn chaos run` finds planted bugs in real processes. A trigger is a
// scenario that triggers a bug.

package sim

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	verdicts "github.com/cairnstore/cairn/chaos/storm/report"
	script "github.com/cairnstore/cairn/chaos/storm/scenario"
)

// triggers has a scenario for a sample of the bugs, chosen to cover different faults, loads and
// checks of `cairn chaos run`. ";" separates lines.
var triggers = map[string]string{
	"07-lease-ignored":             "load blocks 300; at 1s cut host-1 13s; at 1.2s steal host-2; for 14s",
	"08-flush-without-flush":       "load blocks 300; at 1s unplug all; for 3s",
	"18-no-reconcile":              "load blocks 600; at 0s delay host-2 8s 100ms; at 0s delay host-3 8s 100ms; at 1s unplug gateway; at 6s unplug gateway; for 8s",
	"423-staged-counts-as-flushed": "hosts 1; metas 1; load blocks 100; at 0s slow-sync host-1 6s 300ms; at 1s unplug all; at 4s unplug all; for 6s",
	"40-unverified-reads":          "load blocks 400; at 0s flip host-1 4s 20%; for 5s",
	"44-no-epoch":                  "load blocks 200; load protocol; every 3s kill host-2; for 10s",
	"77-rollback-keeps-newer":      "load blocks 200; load lifecycle; every 3s slow host-2 1s 1ms; for 5s",
	"79-prune-unmerged":            "load blocks 400; load snapshots; every 3s slow host-2 1s 1ms; for 12s",
	"139-room-given-twice":         "hosts 4; load blocks 400; load vms; at 15s slow host-2 1s 1ms; for 16s",
	"146-one-nonce-a-write":        "volume 256M 3 encrypted; load blocks 300; at 1s unplug all; for 3s",
}

func TestPlantedTriggersAreValid(t *testing.T) {
	for name, trigger := range triggers {
		if _, err := script.Parse(plantedBugs(t, name)[0].patch, linesOf(trigger)); err != nil {
			t.Error(err)
		}
	}
}

func linesOf(trigger string) string { return strings.ReplaceAll(trigger, ";", "\n") + "\n" }

// Each scenario passes without its bug, and reports a violated guarantee with it.
func TestLongPlantedInProcesses(t *testing.T) {
	testenv.Long(t)
	bin := filepath.Join(t.TempDir(), "cairn")
	if err := build(bin, overlayOf(t, t.TempDir(), graftAll(t)), "cmd/cairn", "build"); err != nil {
		t.Fatal(err)
	}
	for name, trigger := range triggers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if r := playScenario(t, bin, trigger, ""); r.Verdict != verdicts.Passed {
				t.Fatalf("without the bug: %s: %s", r.Verdict, r.Why)
			}
			r := playScenario(t, bin, trigger, name, "--for", "3m")
			if !strings.HasPrefix(r.Why, "violated: ") {
				t.Fatalf("the bug was not found: %s: %s", r.Verdict, r.Why)
			}
			t.Logf("round %d, %.150s", len(r.Rounds), r.Why)
		})
	}
}

func playScenario(t *testing.T, bin, trigger, bug string, args ...string) *verdicts.Report {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "trigger.txt"), []byte(linesOf(trigger)), 0o600); err != nil {
		t.Fatal(err)
	}
	run := exec.Command(bin, append([]string{"chaos", "run", "trigger.txt", "--report", "report"}, args...)...)
	run.Dir, run.Env = dir, append(os.Environ(), plantedVariable+"="+bug)
	out, failed := run.CombinedOutput()
	r, err := verdicts.Read(filepath.Join(dir, "report.json"))
	if err != nil || r == nil {
		t.Fatalf("no report: %v, %v\n%s", err, failed, out)
	}
	return r
}
