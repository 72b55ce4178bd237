// Package notify decides which notifications are due, and words them.
//
// It groups findings into problems, and compares those with the Record of what a target has been told.
// There is no queue: a message that was not delivered is derived again. The package has no clock and
// does no I/O; package notifier observes the cluster and sends.
package notify

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

// maxProblems limits the problems that are tracked singly. The others count as one.
const maxProblems = 100

// Observation is one result of `cairn status`.
type Observation struct {
	findings []health.Finding
	partial  bool            // the metadata was unreadable, so the absence of a finding means nothing
	hidden   map[string]bool // likewise for these objects, which do not respond
	failed   map[string]bool // and for these, apart from their failure
	absorbed map[string]bool // the keys that findings had before a failure or a maintenance was taken for their cause
}

// Observe converts the result of a status call.
func Observe(w *health.Cluster, err error) Observation {
	if err != nil {
		return Observation{findings: []health.Finding{health.NoMetadata(err)}, partial: true}
	}
	o := Observation{findings: w.Evidence, hidden: map[string]bool{}, failed: map[string]bool{}, absorbed: map[string]bool{}}
	for _, h := range w.Hosts {
		if h.Up && !h.Silent {
			continue
		}
		o.hidden["hosts/"+h.Name] = true
		for _, s := range h.Stores {
			o.hidden["stores/"+s.ID] = true
		}
	}
	for _, m := range w.Meta {
		o.hidden["meta/"+m.Name] = m.State == "unreachable"
	}
	o.hidden["volumes"] = slices.ContainsFunc(w.Volumes, func(v health.Volume) bool { return o.hidden["hosts/"+v.Holder] })
	for _, f := range o.findings {
		if f.Code == "meta-node-down" && f.Severity == health.Notice { // maintenance excuses the outage, but does not end it
			key, _ := identify(f)
			o.absorbed[key] = true
		}
		if f.Cause == "" {
			continue
		}
		if f.Object == f.Cause && !slices.Contains(symptoms, f.Code) {
			o.failed[f.Object] = true
		}
		f.Cause = ""
		key, _ := identify(f)
		o.absorbed[key] = true
	}
	return o
}

// symptoms are the codes of a store that is sick, but works.
var symptoms = []string{"store-slow", "drive-failing", "blocks-damaged"}

// warningsBelow counts the warnings that a target does not receive.
func (o Observation) warningsBelow(level string) (n int) {
	for _, f := range o.findings {
		if level == health.Critical && f.Severity == health.Warning {
			n++
		}
	}
	return n
}

// problem is the findings with one cause or, if they name none, of one kind.
type problem struct {
	key, object string
	findings    []health.Finding // the cause first, and then the worst
	level       string           // the worst severity
	weight      int              // rises when it gets worse within its level
	affected    []string         // sorted; a new one makes it worse too
	aftermath   bool             // only replicas that are out of sync, as during the repair of any failure
}

// identify returns the key of a finding's problem, which does not depend on its text, and the object
// that the problem concerns. The two are equal for the failure of a host or store.
func identify(f health.Finding) (key, object string) {
	switch {
	case f.Cause != "":
		return f.Cause, f.Cause
	case f.Code == "host-silent": // a host that has just died
		return f.Object, f.Object
	case strings.HasPrefix(f.Object, "volumes/"):
		f.Object = "volumes"
	case strings.HasPrefix(f.Object, "vms/"): // one that waited and then fails to start has not recovered
		return "state:" + f.Object, f.Object
	}
	parts := []string{cmp.Or(f.Code, f.Severity), f.Object, f.Source, f.Subject}
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ":"), cmp.Or(f.Source, f.Object)
}

// problems groups the findings that concern a target. Those that it knows keep their keys even if there
// are too many.
func (o Observation) problems(target, level string, told Record) (out []*problem) {
	byKey, room := map[string]*problem{}, maxProblems-len(told.open())
	for _, f := range o.findings {
		if health.Rank(f.Severity) < health.Rank(level) || f.Code == "notify-failed" && f.Subject == target {
			continue
		}
		key, object := identify(f)
		if byKey[key] == nil && told.Problems[key].Level == "" {
			if room--; room < 0 {
				key, object = "others", ""
			}
		}
		if byKey[key] == nil {
			byKey[key] = &problem{key: key, object: object}
			out = append(out, byKey[key])
		}
		byKey[key].findings = append(byKey[key].findings, f)
	}
	for _, p := range out {
		p.assess()
	}
	slices.SortStableFunc(out, func(a, b *problem) int { return health.Rank(b.level) - health.Rank(a.level) })
	return out
}

func (p *problem) assess() {
	slices.SortStableFunc(p.findings, func(a, b health.Finding) int { return health.Rank(b.Severity) - health.Rank(a.Severity) })
	p.level = p.findings[0].Severity
	if p.key == p.object {
		p.assessFailure()
	} else {
		for _, f := range p.findings {
			p.weight, p.affected = p.weight+max(1, len(f.Affected)), append(p.affected, affectedBy(f)...)
		}
	}
	slices.Sort(p.affected)
	p.affected = slices.Compact(p.affected)
}

func affectedBy(f health.Finding) []string {
	if volume, is := strings.CutPrefix(f.Object, "volumes/"); is {
		return []string{volume}
	}
	return f.Affected
}

// The weights of the failure of a host or store, however many volumes it degrades.
const (
	sick = 1 + iota
	dead
	outage // is added if volumes have lost data or service
)

func (p *problem) assessFailure() {
	p.weight = sick
	for _, f := range p.findings {
		if slices.Contains(symptoms, f.Code) {
			p.affected = append(p.affected, f.Code)
		} else if f.Severity == health.Critical && f.Code != "last-replica" {
			p.weight, p.affected = sick+outage, append(p.affected, affectedBy(f)...)
		}
	}
	root := slices.IndexFunc(p.findings, func(f health.Finding) bool { return f.Object == p.key })
	if root < 0 {
		p.aftermath = !slices.ContainsFunc(p.findings, func(f health.Finding) bool {
			return !slices.Contains([]string{"replicas-missing", "last-replica", "volumes-lack-replicas", "volumes-lack-origin"}, f.Code)
		})
		return
	}
	cause := p.findings[root]
	p.findings = slices.Insert(slices.Delete(p.findings, root, root+1), 0, cause)
	if !slices.Contains(symptoms, cause.Code) {
		p.weight += dead - sick
		p.affected = append(p.affected, symptoms...) // none of them is worse than this
	}
}
