package chaos_test

import (
	"cmp"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/lifecycle"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The suites choose the seed and the number of steps. CAIRN_LIFECYCLE_PAIRS names
// the part of the pairs that must meet, such as 1/3.
func TestLongLifecycle(t *testing.T) {
	testenv.Long(t)
	steps, err := strconv.Atoi(cmp.Or(os.Getenv("CAIRN_LIFECYCLE_STEPS"), "5000"))
	if err != nil {
		t.Fatal(err)
	}
	part := os.Getenv("CAIRN_LIFECYCLE_PAIRS")
	allPairs := part != ""
	status, report, log := lifecycleRun(t, "--seed", cmp.Or(os.Getenv("CAIRN_LIFECYCLE_SEED"), "1"), "--steps", strconv.Itoa(steps),
		"--all-pairs="+strconv.FormatBool(allPairs), "--part", cmp.Or(part, "1/1"), "--jobs", "8", "--shrink", "0")
	if t.Log(report.Summary()); status != testkit.ExitOK || report.Steps < steps {
		t.Errorf("status %d\n%s", status, log)
	}
	if t.Logf("compression has saved %d bytes", report.SavedBytes); steps >= 10*lifecycle.RoundSteps && report.SavedBytes == 0 {
		t.Error("no block of a guest was compressed")
	}
	if allPairs && len(report.MissingPairs) > 0 {
		t.Errorf("pairs that did not meet: %q", report.MissingPairs)
	}
}

// Each fault of a disk meets each operation, in the part that CAIRN_LIFECYCLE_PAIRS names.
func TestLongLifecycleOnSickDisks(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "nbdfuse", "mkfs.ext4", "/dev/fuse")
	status, report, log := lifecycleRun(t, "--sick-disks", "--seed", cmp.Or(os.Getenv("CAIRN_LIFECYCLE_SEED"), "1"), "--steps", "0", "--all-pairs",
		"--part", cmp.Or(os.Getenv("CAIRN_LIFECYCLE_PAIRS"), "1/1"), "--jobs", "10", "--patience", "3m", "--shrink", "0")
	if t.Log(report.Summary()); status != testkit.ExitOK {
		t.Errorf("status %d\n%s", status, log)
	}
	if report.FaultPairs == 0 || len(report.MissingFaultPairs) > 0 {
		t.Errorf("of %d pairs, these did not meet: %q", report.FaultPairs, report.MissingFaultPairs)
	}
}

// The first 6 rounds have each permanent failure, and 30 have each alone and followed by each other.
func TestLongLifecycleWithPermanentFailures(t *testing.T) {
	testenv.Long(t)
	const roundSteps = 40
	rounds := testenv.Rounds(t, 6, 30)
	alone := (rounds + 1) / 6 // rounds 5, 11 and so on have a single failure
	status, report, log := lifecycleRun(t, "--permanent-failures", "--seed", cmp.Or(os.Getenv("CAIRN_LIFECYCLE_SEED"), "1"), "--steps", strconv.Itoa(rounds*roundSteps),
		"--jobs", "4", "--patience", "3m", "--shrink", "0")
	if t.Log(report.Summary()); status != testkit.ExitOK {
		t.Fatalf("status %d\n%s", status, log)
	}
	for step, want := range map[string]int{"lose": alone, "lose-two": rounds - alone} {
		if got := report.Operations[step]; want > 0 && (got == nil || got.Done < want) {
			t.Errorf("step %s: %+v, want it done %d times", step, got, want)
		}
	}
}

// A program that calls a volume healthy while its only disk hangs is caught.
func TestLongLifecycleFindsAnUnreportedWait(t *testing.T) {
	testenv.Long(t)
	dir, cairn := t.TempDir(), "'"+testkit.Binary(t)+"' \"$@\""
	program, script := filepath.Join(dir, "cairn"), filepath.Join(dir, "script.txt")
	for name, text := range map[string]string{
		program: "#!/bin/sh\n[ \"$1 $2\" = 'volume ls' ] || exec " + cairn + "\n" + cairn + " | sed s/unavailable/healthy/\n",
		script:  "cluster 1 1 1 1G\ncreate v1 64M 1 unencrypted\nattach v1 host-1\nwrite v1 1\nsick-disk host-1 hang 2\nheal-disk\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	status, report, log := lifecycleRun(t, "--program", program, "--script", script, "--patience", "45s", "--shrink", "0")
	if status != testkit.ExitFailed || len(report.Failures) != 1 || !strings.Contains(report.Failures[0].Why, "a request to v1 has waited") {
		t.Errorf("status %d\n%s", status, log)
	}
}

// These scripts have the slow operations, which rounds draw rarely.
func TestLongLifecycleScripts(t *testing.T) {
	testenv.Long(t)
	lifecycleScripts(t, "testdata/lifecycle/long/*.txt")
}
