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

// Scenarios in which planted bugs act in real processes; ";" ends a line.
const (
	cutOff          = "load blocks 300; at 1s cut host-1 13s; at 1.2s steal host-2; for 14s"
	snapshots       = "load blocks 400; load snapshots; every 3s slow host-2 1s 1ms; for 12s"
	lastTwo         = "load blocks 300; at 0s hold host-3 7s; at 2s unplug host-2; for 7s"
	lifecycle       = "load blocks 200; load lifecycle; every 3s slow host-2 1s 1ms; for 5s"
	rejoin          = "load blocks 1000; at 0s delay host-2 10s 20ms; at 0.5s hold host-2 2s; at 6s hold host-2 2s; for 10s"
	lateKill        = "load blocks 600; at 0s delay host-2 10s 30ms; at 0s delay host-3 10s 30ms; at 9s kill gateway; for 12s"
	unpluggedWriter = "load blocks 600; at 0s delay host-2 8s 100ms; at 0s delay host-3 8s 100ms; at 1s unplug gateway; at 6s unplug gateway; for 8s"
)

var baits = map[string]string{
	"01-ack-after-one":            "load blocks 600; every 2s slow host 1s 50ms; every 3s kill gateway; for 10s",
	"03-no-seal":                  lastTwo,
	"05-power-loss-ignored":       lastTwo,
	"07-lease-ignored":            cutOff,
	"08-flush-without-flush":      "load blocks 300; at 1s unplug all; for 3s",
	"09-durable-too-high":         lateKill,
	"12-joiner-read":              "load blocks 600; at 1s fail host-1 3s write; at 4s throttle host-1 4s 500K; for 8s",
	"13-join-keeps-own":           cutOff,
	"14-join-newer-wins":          cutOff,
	"17-attach-without-exclusion": "load blocks 400; at 1s cut host-2 7s; at 1.2s kill gateway; for 9s",
	"18-no-reconcile":             unpluggedWriter,
	"19-older-wins":               unpluggedWriter,
	"20-attach-limit":             unpluggedWriter,
	"22-no-resend":                "load blocks 600; then reset host-2; for 12s",
	"23-reads-lost":               "volume 256M 1; load blocks 600; at 0s move host-3; at 1s delay host-3 6s 10ms; every 1s reset host-3; for 7s",
	"24-merge-race":               "load blocks 3000; at 0s slow host-1 6s 10ms; at 0s delay host-2 6s 5ms; for 6s",
	"26-dirty-power-loss":         lastTwo,
	"32-version-ignored":          "volume 256M 3 encrypted; load blocks 600; every 1s reset host-2; every 2s reset host-3; for 8s",
	"33-install-over-newer":       rejoin,
	"34-sync-skipped":             "hosts 1; metas 1; load blocks 100; at 1s unplug all; at 4s unplug all; for 6s",
	"35-sync-covers-later":        "load blocks 400; at 0s slow host-1 4s 50ms; at 0s slow host-2 4s 50ms; at 0s slow host-3 4s 50ms; at 1s unplug all; for 4s",
	"36-always-intact":            lastTwo,
	"38-compaction-revives":       "load blocks 3000; at 8s restart host-2; at 8s restart host-3; for 9s",
	"40-unverified-reads":         "load blocks 400; at 0s flip host-1 4s 20%; for 5s",
	"41-read-before-write":        rejoin,
	"47-attach-does-not-wait":     cutOff,
	"48-new-leader-forgets":       "load blocks 300; at 1s cut host-1 13s; at 1s kill meta leader; at 2s steal host-2; for 14s",
	"55-removed-clone-lets-go":    lifecycle,
	"56-cut-kept-by-its-writer":   lifecycle,
	"58-fill-read":                "load blocks 600; at 2s wipe host-1; at 2s throttle host-1 6s 500K; for 8s",
	"74-cut-not-flushed":          "load blocks 300; load snapshots; every 3s unplug all; for 12s",
	"77-rollback-keeps-newer":     lifecycle,
	"78-referenced-layer-goes":    snapshots,
	"79-prune-unmerged":           snapshots,
	"80-written-into-the-frozen":  "load blocks 400; load snapshots; then pause meta 8s; for 10s",
	"81-merge-forgets-tombstones": lifecycle,
	"85-confirm-reached-only":     cutOff,
	"95-living-layer-dropped":     snapshots,
	"145-encrypted-again":         "volume 256M 1 encrypted; load blocks 600; at 0s move host-3; at 1s delay host-3 6s 10ms; every 1s reset host-3; for 7s",
}

// TestPlantedInProcesses has `cairn chaos run` name the guarantee that each bug with a bait
// breaks. CAIRN_CHAOS_PLANTED is a pattern of names ("*": all).
func TestPlantedInProcesses(t *testing.T) {
	pattern, bin := os.Getenv("CAIRN_CHAOS_PLANTED"), ""
	if pattern != "" {
		bin = buildWithAll(t)
	}
	for label, bait := range baits {
		if _, err := os.Stat(filepath.Join("planted", label+".patch")); err != nil {
			t.Error(err)
		}
		if ok, _ := filepath.Match(pattern, label); !ok { // a bad pattern matches nothing
			continue
		}
		t.Run(label, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "bait.txt"), []byte(strings.ReplaceAll(bait, ";", "\n")+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			run := exec.Command(bin, "chaos", "run", "bait.txt", "--for", "1m", "--report", "report")
			run.Dir, run.Env = dir, append(os.Environ(), plantedVariable+"="+label)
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
