package fault

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sort"
	"time"
)

// This file implements Scheduler, which chooses the next fault, its time and its target.

// killOut is how long a killed process counts as down for Keep. It covers the restart by its
// supervisor.
const killOut = time.Second

// Scheduler turns a script into actions. It is deterministic: the script, the seed and the names
// determine every action, regardless of how often Next is called.
type Scheduler struct {
	rules []pending
	keep  map[string]int
	names map[string][]string // by kind, sorted
	out   []outage            // of active faults
	ends  []Action            // pending releases, by time
	fired int                 // number of actions so far; the source of IDs
}

// outage records that a fault keeps a process down until a given time.
type outage struct {
	kind, name string // name is "meta leader" if the leader is not resolved yet
	until      time.Duration
}

// pending is a rule with its next due time.
type pending struct {
	Rule
	rng  *rand.Rand // per rule, so that rules do not affect each other's draws
	due  time.Duration
	done bool
}

// NewScheduler checks the script against the cluster's process names, given by kind. Errors are of
// kind Invalid.
func NewScheduler(script Script, seed uint64, names map[string][]string) (*Scheduler, error) {
	s := &Scheduler{keep: script.Keep, names: map[string][]string{}}
	for _, kind := range kinds {
		s.names[kind] = slices.Sorted(slices.Values(names[kind]))
	}
	for i, r := range script.Rules {
		if len(s.candidates(r.Target)) == 0 {
			return nil, invalid("the fault %q has no target: the cluster has no %s", string(r.Do)+" "+r.Target, r.Target)
		}
		p := pending{Rule: r, rng: rand.New(rand.NewPCG(seed, uint64(i)))}
		p.due = p.draw(r.When)
		s.rules = append(s.rules, p)
	}
	return s, nil
}

// draw picks a random duration from the span, in steps of a millisecond.
func (p *pending) draw(s Span) time.Duration {
	if s.Min == s.Max {
		return s.Min
	}
	ms := (s.Max - s.Min) / time.Millisecond
	return min(s.Max, s.Min+time.Duration(p.rng.Int64N(int64(ms)+1))*time.Millisecond)
}

// candidates returns the sorted processes that a target can refer to.
func (s *Scheduler) candidates(target string) []string {
	switch target {
	case leader:
		return s.names[KindMeta]
	case gateway:
		return s.names[KindHost]
	case All:
		return slices.Concat(s.names[KindHost], s.names[KindMeta])
	}
	if list, ok := s.names[target]; ok {
		return list
	}
	if s.kindOf(target) != "" {
		return []string{target}
	}
	return nil
}

func (s *Scheduler) kindOf(name string) string {
	switch name {
	case leader:
		return KindMeta
	case gateway:
		return KindHost
	}
	for _, kind := range kinds {
		if slices.Contains(s.names[kind], name) {
			return kind
		}
	}
	return ""
}

// Due returns the time of the next possible action, or false if there are no more.
func (s *Scheduler) Due() (time.Duration, bool) {
	p := s.first()
	switch {
	case p == nil && len(s.ends) == 0:
		return 0, false
	case p == nil:
		return s.ends[0].At, true
	case len(s.ends) == 0:
		return p.due, true
	}
	return min(p.due, s.ends[0].At), true
}

// first returns the rule that is due first. The earlier line wins a tie.
func (s *Scheduler) first() *pending {
	var best *pending
	for i := range s.rules {
		if p := &s.rules[i]; !p.done && (best == nil || p.due < best.due) {
			best = p
		}
	}
	return best
}

// Next returns the actions that are due up to now, in order. A rule yields no action if Keep leaves
// it no target.
func (s *Scheduler) Next(now time.Duration) []Action {
	var out []Action
	for {
		due, any := s.Due()
		if !any || due > now {
			return out
		}
		if len(s.ends) > 0 && s.ends[0].At == due { // releases come first, because they free a target
			out = append(out, s.ends[0])
			s.ends = s.ends[1:]
			continue
		}
		if a, ok := s.fire(s.first()); ok {
			out = append(out, a)
		}
	}
}

// fire creates the action of a due rule and schedules its next occurrence.
func (s *Scheduler) fire(p *pending) (Action, bool) {
	a := Action{At: p.due, Do: p.Do, For: p.draw(p.For), How: p.How}
	pick := p.rng.Uint64() // always drawn, so that a skipped fault does not shift later ones
	skipped := p.Chance > 0 && p.rng.IntN(100) >= p.Chance
	if p.Every {
		p.due += p.draw(p.When)
	} else {
		p.done = true
	}
	if skipped {
		return a, false
	}
	u, _ := usageOf(p.Do)
	a.Target = s.target(p.Target, a.At, pick, u.down)
	if a.Target == "" {
		return a, false
	}
	s.fired++
	a.id = s.fired
	if u.down {
		s.out = append(s.out, outage{s.kindOf(a.Target), a.Target, a.At + max(a.For, killOut)})
	}
	if a.Do == Hold {
		end := Action{At: a.At + a.For, Do: release, Target: a.Target, id: a.id}
		i := sort.Search(len(s.ends), func(i int) bool { return s.ends[i].At > end.At })
		s.ends = slices.Insert(s.ends, i, end)
	}
	return a, true
}

// target returns the process that a rule hits: the one it names, or a random one that is up. It
// returns "" if Keep forbids the fault or no process is up. down tells whether the fault takes its
// target down.
func (s *Scheduler) target(target string, at time.Duration, pick uint64, down bool) string {
	list, isKind := s.names[target]
	if target != leader && target != gateway && !isKind {
		return target
	}
	s.out = slices.DeleteFunc(s.out, func(o outage) bool { return o.until <= at })
	kind, out := cmp.Or(s.kindOf(target), target), 0
	for _, o := range s.out {
		if o.kind == kind {
			out++
		}
	}
	if keep, ok := s.keep[kind]; ok && down && len(s.names[kind])-out-1 < keep {
		return ""
	}
	if target == leader || target == gateway {
		return target
	}
	up := slices.DeleteFunc(slices.Clone(list), func(name string) bool {
		return slices.ContainsFunc(s.out, func(o outage) bool { return o.name == name })
	})
	if len(up) == 0 {
		return ""
	}
	return up[pick%uint64(len(up))]
}
