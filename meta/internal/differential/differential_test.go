package differential

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Each log is replayed as it was recorded, which begins at state version 1 like a new cluster: once
// up to the newest version, and once only as far as the release can follow. It is also replayed
// at the newest version and at that of the release. Commands that are too new stay in it, because an
// older leader logs what it does not know.
func TestReleaseMakesTheSameState(t *testing.T) {
	c := &comparison{t: t, release: startReplayer(t, release.Latest), reported: map[string][]string{}}
	t.Run("new fields have a version", func(t *testing.T) { checkVersions(t, c.release) })
	seen := coverage{}
	logs, varied := append(record(t, "state"), record(t, "leader")...), map[sample]map[string]bool{}
	for _, versions := range [][2]uint32{{lastReleased, lastReleased}, {1, lastReleased}, {state.Format, state.Format}, {1, state.Format}} {
		for _, log := range logs {
			trials := replayLog(t, log, versions[0], versions[1], varied)
			c.compare(log[0].Test, trials)
			seen.add(t, trials)
		}
	}
	t.Run("every command is accepted and refused", seen.checkKinds)
	t.Run("the release meets what it lacks", func(t *testing.T) { seen.checkAdded(t, c.release) })
	t.Logf("%d logs, %d comparisons", len(logs), c.count)
}

type comparison struct {
	t        *testing.T
	release  *replayer
	reported map[string][]string // the varied fields, by state version and kind
	count    int
}

// compare replays the trials whose state version the release knows. State and status must be
// equal, and this version may not log a command that the release would refuse as too new.
func (c *comparison) compare(test string, trials []trial) {
	var steps []Step
	for _, tr := range trials {
		if tr.version > lastReleased {
			break
		}
		steps = append(steps, tr.Step)
	}
	for i, theirs := range c.release.replay(c.t, steps) {
		if tr := trials[i]; mustAgree(tr, theirs) {
			if c.count++; theirs.Panic != "" || theirs.Hash != tr.ours.Hash || theirs.Status != tr.status || tr.ours.Admitted && !theirs.Admitted {
				c.report(test, tr, theirs)
			}
		}
	}
}

// mustAgree reports whether the release's outcome binds this version. It does for every command that either
// would log, except for a malformed one that crashes the release and that this version refuses.
func mustAgree(tr trial, theirs Outcome) bool {
	return (theirs.Admitted || tr.ours.Admitted) && (theirs.Panic == "" || tr.status == 0)
}

// maxReports is the most differences shown for one state version and kind of command.
const maxReports = 5

// report fails the test, and shows a difference unless it resembles an earlier one.
func (c *comparison) report(test string, tr trial, theirs Outcome) {
	kind := fmt.Sprintf("%s differs at state version %d: %s ", c.release.Commit, tr.version, tr.kind)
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
