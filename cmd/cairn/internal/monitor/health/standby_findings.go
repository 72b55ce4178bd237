// This file reports the problems of standbys. Their failed updates are failed runs of their policy.

package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/ids"
)

// standbyTrouble is one thing that can be wrong with a standby.
type standbyTrouble struct {
	code, severity string
	has            func(Standby) bool
	what           string // the standbys follow
	why            func(Standby) string
	means          string
	next           string // NAME, SUCCESSOR and FOLLOWER stand for the first standby's name, successor and policy
}

func inState(state string) func(Standby) bool {
	return func(s Standby) bool { return s.State == state }
}

var standbyTroubles = []standbyTrouble{
	{code: "split-brain", severity: Critical, has: inState(policy.StandbySplitBrain),
		what: "split brain of", why: func(s Standby) string { return "it is also active in cluster " + s.Rival },
		means: "two clusters accept writes, and their data diverges; neither overwrites the other's",
		next: "choose the cluster that continues; in the other one, stop the VM or detach the volume, and run `cairn standby demote NAME --force`, which keeps its data as a snapshot; " +
			"if this finding stays in the cluster that continues after its policies' next runs, run `cairn standby promote NAME --force` there"},
	{code: "standby-overdue", severity: Warning, has: func(s Standby) bool { return s.Overdue && s.State != policy.StandbyUnfollowed },
		what: "the standby is out of date for", why: standbyAge, means: "a failover would lose more than two intervals of changes",
		next: "check that the source cluster still makes backups, then update the standby with `cairn protect run FOLLOWER`"},
	{code: "standby-unfollowed", severity: Warning, has: inState(policy.StandbyUnfollowed),
		what: "no policy updates the standby of", why: standbyAge, means: "a failover would lose all changes since its last update",
		next: "follow the active cluster with `cairn protect set POLICY --from REPO --all --keep hourly=24`, or delete the standby with `cairn standby rm NAME`"},
	{code: "demotion-incomplete", severity: Warning, has: func(s Standby) bool { return s.State == policy.StandbyDemoting && s.Task == 0 },
		what: "the demotion is incomplete for", why: func(s Standby) string { return s.Problem }, means: "it cannot be used here, and its newest data is in no other cluster",
		next: "fix the cause and repeat `cairn standby demote NAME SUCCESSOR`"},
	{code: "promoted-unprotected", severity: Warning, has: func(s Standby) bool { return s.Unprotected },
		what: "no policy backs up the promoted", means: "the changes since the promotion exist only in this cluster",
		next: "back it up with `cairn protect set POLICY --all --to REPO --keep-backups last=10`"},
	{severity: Notice, has: inState(policy.StandbyReady),
		what: "the source cluster has handed over", means: "it is active in neither cluster, unless the source has called off the move", next: "complete the move with `cairn standby promote NAME`"},
	{severity: Notice, has: inState(policy.StandbyDemoted),
		what: "no backup of another cluster has followed the demotion of", why: standbyAge, means: "it may be active nowhere, and this cluster has none of its later changes",
		next: "promote it in the other cluster, and follow that one's backups with `cairn protect set POLICY --from REPO --all --keep hourly=24`"},
	{severity: Notice, has: inState(policy.StandbyDeleted),
		what: "the source cluster has deleted", means: "the standby keeps its data, but a promotion with --all leaves it out", next: "if you no longer need it, run `cairn standby rm NAME`"},
	{severity: Notice, has: func(s Standby) bool { return s.Omitted != "" && s.State != policy.StandbyActive },
		what: "some settings or disks are not copied to the standby of", why: func(s Standby) string { return s.Omitted }, next: "add the settings that it needs with `cairn vm set NAME`"},
}

func standbyAge(s Standby) string {
	if s.Point == nil {
		return "it has no data yet"
	}
	return fmt.Sprintf("its data is %v old", s.Point)
}

// otherProblems covers what no failed or waiting run reports, such as a source whose clock is ahead.
func (w *Protection) otherProblems() standbyTrouble {
	reported := map[string]bool{"": true}
	for _, p := range w.Policies {
		for _, s := range p.Subjects {
			if reported[s.Waiting] = true; s.LastRun.failed() {
				reported[s.LastRun.Reason] = true
			}
		}
	}
	return standbyTrouble{severity: Notice, has: func(s Standby) bool { return s.State == policy.StandbyFollowing && !reported[s.Problem] },
		what: "check the standby of", why: func(s Standby) string { return s.Problem }, next: "`cairn standby ls` lists the problem of each standby"}
}

func (w *Protection) standbyFindings() (out []Finding) {
	for _, t := range append(slices.Clip(standbyTroubles), w.otherProblems()) {
		var labels []string
		var first Standby
		for _, s := range w.Standbys {
			if !t.has(s) {
				continue
			}
			if labels = append(labels, s.Label()); len(labels) == 1 {
				first = s
			}
		}
		if len(labels) == 0 {
			continue
		}
		successor := "--force"
		if first.Successor != "" {
			successor = "--to " + ids.ShellWord(first.Successor)
		}
		f := Finding{Code: t.code, Affected: labels, Severity: t.severity, What: t.what + " " + units.Some(labels), Means: t.means,
			Next: strings.NewReplacer("NAME", first.Name, "SUCCESSOR", successor, "FOLLOWER", first.Policy).Replace(t.next)}
		if t.why != nil {
			f.What += reasonOfFirst(labels, t.why(first))
		}
		out = append(out, f)
	}
	return about("standbys", out...)
}
