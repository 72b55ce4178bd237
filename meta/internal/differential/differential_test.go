package differential

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/release"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Each log is replayed as it was recorded, which begins at state version 1 like a new cluster: once
// up to the newest version, and once only as far as the last release can follow. It is also replayed
// at the newest version and at that of each release. Commands that are too new stay in it, because an
// older leader logs what it does not know.
func TestReleasesMakeTheSameState(t *testing.T) {
	c := &comparison{t: t, reported: map[string][]string{}}
	ranges := [][2]uint32{{1, state.Format}, {state.Format, state.Format}, {1, lastReleased}}
	for _, r := range release.All {
		c.releases = append(c.releases, startReplayer(t, r))
		ranges = append(ranges, [2]uint32{r.StateVersion, r.StateVersion})
	}
	t.Run("new fields have a version", func(t *testing.T) {
		for _, r := range c.releases {
			checkVersions(t, r)
		}
	})
	seen := coverage{}
	logs, varied := append(record(t, "state"), record(t, "leader")...), map[sample]map[string]bool{}
	for _, versions := range slices.Backward(slices.Compact(ranges)) {
		for _, log := range logs {
			trials := replayLog(t, log, versions[0], versions[1], varied)
			c.compare(log[0].Test, trials)
			seen.add(t, trials)
		}
	}
	t.Run("every command is accepted and refused", seen.checkKinds)
	t.Run("every release meets what it lacks", func(t *testing.T) {
		for _, r := range c.releases {
			seen.checkAdded(t, r)
		}
	})
	t.Logf("%d logs, %d comparisons", len(logs), c.count)
}

// owner returns the release that defines a state version: the first one that knows it.
func owner(version uint32) release.Release {
	return release.All[slices.IndexFunc(release.All, func(r release.Release) bool { return r.StateVersion >= version })]
}

type comparison struct {
	t        *testing.T
	releases []*replayer
	reported map[string][]string // the varied fields, by release, state version and kind
	count    int
}

// compare replays trials with every release that knows their state version. State and status must be
// equal, and this version may not log a command that the release would refuse as too new.
func (c *comparison) compare(test string, trials []trial) {
	for _, r := range c.releases {
		var steps []Step
		for _, tr := range trials {
			if tr.version > r.StateVersion {
				break
			}
			steps = append(steps, tr.Step)
		}
		for i, theirs := range r.replay(c.t, steps) {
			if tr := trials[i]; mustAgree(r.Release, tr, theirs) {
				if c.count++; theirs.Panic != "" || theirs.Hash != tr.ours.Hash || theirs.Status != tr.status || tr.ours.Admitted && !theirs.Admitted {
					c.report(r.Release, test, tr, theirs)
				}
			}
		}
	}
}

// unsent lists the fields about which the releases contradict each other before a state version,
// although all of them would log the command. This version follows the owner. No program of cairn
// sends these fields before that version, so no cluster meets the difference.
var unsent = map[string]uint32{
	// Only the state machine sets these.
	"Host.away_until_unix_ns": 6, "Host.keeps_vms": 6, "Host.epoch": 6, "Host.lost": 6, "Host.restarts_vms": 7,
	"VM.host_epoch": 6, "VM.next_epoch": 6, "VM.machine_cpus": 6, "VM.machine_memory_bytes": 6, "VM.overhead_bytes": 6,
	// These come only with MakeToken.name, which needs version 6.
	"MakeToken.role": 6, "MakeToken.key_seconds": 6,
	// The leader releases only the layers that KeepLayer has kept.
	"Housekeeping.release_layers": 7,
}

// mustAgree reports whether a release's outcome binds this version. That of the owner does for every
// command that it or this version would log. A later release may contradict the owner about commands
// that only the owner logs, and about the states that follow from them.
func mustAgree(r release.Release, tr trial, theirs Outcome) bool {
	switch {
	case !theirs.Admitted && !tr.ours.Admitted:
		return false
	case theirs.Panic != "" && tr.status != 0: // a malformed command, which this version refuses
		return false
	case r == release.First && tr.restores: // only the first leader after a later release's restore sends it
		return false
	}
	return r == owner(tr.version) || !tr.early && tr.version >= unsent[tr.varied]
}

// maxReports is the most differences shown for one release, state version and kind of command.
const maxReports = 5

// report fails the test, and shows a difference unless it resembles an earlier one.
func (c *comparison) report(r release.Release, test string, tr trial, theirs Outcome) {
	kind := fmt.Sprintf("%s differs at state version %d: %s ", r.Commit, tr.version, tr.kind)
	if slices.Contains(c.reported[kind], tr.varied) || len(c.reported[kind]) == maxReports {
		return
	}
	c.reported[kind] = append(c.reported[kind], tr.varied)
	cmd := &pb.Command{}
	check(c.t, proto.Unmarshal(tr.Command, cmd))
	c.t.Errorf("%s%s\nin the log of %s: %.600s\nthe release: %s\nthis version: %s", kind, tr.varied, test, cmd, describe(theirs, tr.ours), describe(tr.ours, theirs))
}

// describe returns an outcome's result, and those of its writes that other lacks.
func describe(o, other Outcome) string {
	hash := func(w Write) uint64 { return state.HashPair(w.Key, w.Value) - state.HashWords(w.Key, w.Value) }
	var lines []string
	for _, w := range o.Writes {
		if !slices.ContainsFunc(other.Writes, func(x Write) bool { return hash(x) == hash(w) && x.Deleted == w.Deleted }) {
			lines = append(lines, fmt.Sprintf("\n\t%q = %.200q", w.Key, w.Value))
		}
	}
	slices.Sort(lines)
	return fmt.Sprintf("%v %s (admitted: %v)%s", status.Kind(o.Status), o.Detail+o.Panic, o.Admitted, strings.Join(lines, ""))
}
