// This file reports failed and overdue runs and drills of policies, and volumes without a policy.

package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// protectionTrouble is one thing that can be wrong with a subject.
type protectionTrouble struct {
	code     string
	state    string // for tables
	severity string
	has      func(Subject) bool
	what     string // the subjects follow
	means    string
	why      func(Subject) string
	next     string // POLICY stands for the policy's name
}

// protectionTroubles is ordered from the worst to the mildest.
var protectionTroubles = []protectionTrouble{
	{code: "backup-bad", state: "bad backup", severity: Critical, has: func(s Subject) bool { return s.NeedsFull },
		what: "a check found a wrong backup of", means: "the newest backup cannot be restored correctly", why: func(s Subject) string { return cmp.Or(s.Damage, drillReason(s)) },
		next: "the next backup reads and writes everything, and `cairn protect run POLICY` starts it if none is running; then check it with `cairn protect drill POLICY`"},
	{code: "policy-run-failed", state: "failed", severity: Warning, has: func(s Subject) bool { return s.LastRun.failed() },
		what: "the last run failed for", means: "the newest recovery point is older than planned", why: func(s Subject) string { return s.LastRun.Reason },
		next: "fix the cause, then wait for the next run or start it with `cairn protect run POLICY`"},
	{code: "policy-run-waiting", state: "waiting", severity: Warning, has: func(s Subject) bool { return s.Waiting != "" },
		what: "the run makes no progress for", means: "the newest recovery point is older than planned", why: func(s Subject) string { return s.Waiting },
		next: "fix the cause; the run then resumes automatically"},
	{code: "policy-overdue", state: "overdue", severity: Warning, has: func(s Subject) bool { return s.SnapshotOverdue || s.BackupOverdue },
		what: "recovery points are overdue for", means: "a restore would lose more than two intervals of changes", why: overdueReason,
		next: "`cairn protect show POLICY` has the details, and `cairn task ls` the runs that are under way; if there is none, start one with `cairn protect run POLICY`"},
	{code: "drill-failed", state: "drill failed", severity: Warning, has: func(s Subject) bool { return s.LastDrill.failed() && !s.NeedsFull },
		what: "the last restore drill failed for", means: "it is not proven that the backups can be restored", why: drillReason,
		next: "fix the cause, then repeat the drill with `cairn protect drill POLICY`"},
	{code: "drill-overdue", state: "drill overdue", severity: Warning, has: func(s Subject) bool { return s.DrillOverdue && !s.LastDrill.failed() },
		what: "the restore drill is overdue for", means: "it is not proven that the recent backups can be restored", why: func(s Subject) string { return s.DrillBlocked },
		next: "run it with `cairn protect drill POLICY`"},
	{state: "not verified", severity: Notice, has: func(s Subject) bool { return s.LastVerification.failed() },
		what: "the last verification could not be finished for", means: "damage to the backups may go unnoticed", why: func(s Subject) string { return s.LastVerification.Reason },
		next: "fix the cause; the verification is repeated within 12 hours"},
}

func drillReason(s Subject) string {
	if s.LastDrill == nil {
		return ""
	}
	return s.LastDrill.Reason
}

func overdueReason(s Subject) string {
	kind, age := "snapshot", s.Snapshot
	if s.BackupOverdue {
		kind, age = "backup", s.Backup
	}
	if age == nil {
		return "it has no good " + kind
	}
	return fmt.Sprintf("its newest good %s is %v old", kind, age)
}

// Findings returns the problems of the policies and the backups. w may be nil.
func (w *Protection) Findings() (out []Finding) {
	if w == nil {
		return nil
	}
	if out = slices.Concat(w.unreachableFindings(), w.doubtfulFindings(), w.damageFindings(), w.standbyFindings()); len(w.Policies) == 0 {
		return out
	}
	if w.Paused {
		out = append(out, Finding{Code: "policies-paused", Severity: Warning, What: "all policies are paused, because the metadata was restored from a backup",
			Means: "no snapshots or backups are made, and none expire", Next: "if no other copy of this cluster is running, resume them with `cairn task resume`"})
	}
	for _, p := range w.Policies {
		out = append(out, about("policies/"+p.Name, p.findings()...)...)
	}
	if n := w.UnprotectedCount; n > 0 {
		names := strings.Join(w.Unprotected[:min(len(w.Unprotected), 5)], ", ")
		if n > 5 {
			names += fmt.Sprintf(" and %d more", n-5)
		}
		out = append(out, Finding{Severity: Info, What: "volumes without a policy: " + names, Next: "select them with `cairn protect set POLICY --volume VOLUMES`, if they hold data that you need"})
	}
	return out
}

func (p Policy) findings() (out []Finding) {
	for _, t := range protectionTroubles {
		subjects := p.troubled(t)
		if len(subjects) == 0 || p.From != "" && t.code == "policy-overdue" { // see standby-overdue
			continue
		}
		var labels []string
		for _, s := range subjects {
			labels = append(labels, s.Label())
		}
		f := Finding{Code: t.code, Affected: labels, Severity: t.severity, What: fmt.Sprintf("policy %s: %s %s", p.Name, t.what, units.Some(labels)), Means: t.means, Next: strings.ReplaceAll(t.next, "POLICY", p.Name)}
		f.What += reasonOfFirst(labels, t.why(subjects[0]))
		out = append(out, f)
	}
	if len(p.Missing) > 0 {
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("policy %s names what does not exist: %s", p.Name, units.Some(p.Missing)),
			Means: "a volume or VM that was renamed is no longer protected", Next: fmt.Sprintf("correct the names with `cairn protect set %s --volume VOLUMES --vm VMS`", p.Name)})
	}
	if p.Paused {
		means := "it makes no snapshots or backups, and none expire"
		if p.From != "" {
			means = "its standbys are not updated"
		}
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("policy %s is paused", p.Name), Means: means,
			Next: fmt.Sprintf("`cairn protect resume %s` resumes it", p.Name)})
	}
	return out
}

// reasonOfFirst returns the end of a finding that lists the labels.
func reasonOfFirst(labels []string, why string) string {
	switch {
	case why == "":
		return ""
	case len(labels) == 1:
		return ": " + why
	}
	return fmt.Sprintf("; %s: %s", labels[0], why)
}
