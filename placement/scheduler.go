// This file implements the VM scheduler: score plugins, policies and host selection.

package placement

import (
	"cmp"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"sort"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// Score is a plugin that rates a host for a job. Ratings are in [0, 1], and larger is better.
type Score struct {
	Name string
	Rate func(Look) float64
}

// Look is the input of a Score: the state of a host as if the job were on it.
type Look struct {
	Shares [kinds]float64 // used fraction of each resource's limit, including the job; 0 if the host lacks the resource
	Has    [kinds]bool    // the host has the resource at all
	Gain   float64        // fraction of the job's traffic that the host would serve locally
	Empty  bool           // nothing is bound to the host yet
	Plenty bool           // enough of the hosts in use have ample free capacity
	Tight  bool           // few hosts still have capacity for a large job
	Few    bool           // the fleet has few hosts
}

// fullest returns the largest share.
func (l *Look) fullest() (m float64) {
	for k := range kinds {
		m = max(m, l.Shares[k])
	}
	return m
}

func (l *Look) skew() float64 {
	lo, hi := 1.0, 0.0
	for k := range kinds {
		if l.Has[k] {
			lo, hi = min(lo, l.Shares[k]), max(hi, l.Shares[k])
		}
	}
	return max(0, hi-lo)
}

// The built-in scores.
var (
	GainScore = Score{"gain", func(l Look) float64 { return l.Gain }}
	FitScore  = Score{"fit", func(l Look) float64 { return l.fullest() }}
	// HeadroomScore spreads jobs until few hosts have capacity for a large job, and then packs them
	// to keep the remaining capacity together. A fleet that is evenly 95 % full has no host with an
	// eighth free.
	HeadroomScore = Score{"headroom", func(l Look) float64 {
		if l.Tight {
			return l.fullest() * (1 - l.skew()*l.fullest())
		}
		return 1 - l.fullest()
	}}
	BalanceScore = Score{"balance", func(l Look) float64 { return 1 - l.skew() }}
	// EvenScore penalises skew between resources more as a host fills up: skew on a full host is
	// permanent, whereas a half-empty host can still even out.
	EvenScore = Score{"even", func(l Look) float64 { return 1 - l.skew()*l.fullest() }}
	// RoomScore spreads VMs over the hosts that have their data, so that the next VM with data
	// there finds capacity. It packs the other VMs, so that large VMs find capacity too.
	RoomScore = Score{"room", func(l Look) float64 {
		if l.Gain > 0 {
			return 1 - l.fullest()
		}
		return l.fullest()
	}}
	// OpenScore prefers a host in use to an empty one, strongly so while the hosts in use have
	// plenty of capacity.
	OpenScore = Score{"open", func(l Look) float64 {
		switch {
		case !l.Empty:
			return 1
		case l.Plenty:
			return 0
		}
		return 0.98
	}}
)

// FillScore avoids an empty host while any host in use has capacity. It applies only to small
// fleets, whose administrators count the hosts in use; in a large fleet it would end up needing
// more hosts (see Weights).
var FillScore = Score{"fill", func(l Look) float64 { return float64(b2i(!l.Few || !l.Empty)) }}

// fewHosts is the size up to which a fleet counts as small.
const fewHosts = 32

// Weighted is a score with its weight.
type Weighted struct {
	Score
	Weight float64
}

// Policy determines the ranking of the hosts that fit a VM.
type Policy string

// The static policies. NearData is the default.
const (
	NearData Policy = "local"    // most local traffic first, then the tightest fit
	BestFit  Policy = "min"      // fewest hosts in use: keeps whole hosts free for large VMs
	WorstFit Policy = "max"      // most headroom left: keeps every host lightly loaded
	Balanced Policy = "balanced" // least skew between the shares of the resources in use
)

// words maps the user-facing names of policies and queue orders to their stored names.
var words = map[string]string{
	"near-data": "local", "fewest-hosts": "min", "most-headroom": "max", "even": "balanced",
	"first-come": "fifo", "shortest-first": "sjf", "fair": "round-robin",
}

// Named returns the stored name of a policy or queue order.
func Named(word string) string { return cmp.Or(words[word], word) }

// InWords returns the user-facing name of a policy or queue order.
func InWords(name string) string {
	for word, is := range words {
		if is == name {
			return word
		}
	}
	return name
}

// Policies lists all policies, the default first.
var Policies = []Policy{NearData, BestFit, WorstFit, Balanced}

// ParsePolicy parses a policy's name. The empty string selects the default.
func ParsePolicy(name string) (Policy, error) {
	if name == "" {
		return NearData, nil
	}
	if p := Policy(name); slices.Contains(Policies, p) {
		return p, nil
	}
	return "", status.Errorf(status.Invalid, "unknown placement policy %q: use local, min, max or balanced", name)
}

// Weights returns a policy's scores.
//
// Hosts fill up best with the most even fit rather than the tightest, because a host whose memory
// is exhausted wastes its CPUs. The min and balanced policies therefore prefer an empty host to one
// on which the resources would be used very unevenly. The tightest fit alone needs 4.5 % more hosts
// than the lower bound; these weights need less than 2 % more. They were chosen by replaying traces
// (`cairn place simulate`).
func Weights(p Policy) []Weighted {
	switch p {
	case BestFit:
		return []Weighted{{FillScore, 1000}, {EvenScore, 100}, {OpenScore, 10}, {FitScore, 1}, {GainScore, 0.001}}
	case WorstFit:
		return []Weighted{{HeadroomScore, 1}, {GainScore, 0.001}}
	case Balanced:
		return []Weighted{{EvenScore, 100}, {BalanceScore, 5}, {OpenScore, 10}, {FitScore, 0.5}, {GainScore, 0.001}}
	}
	return []Weighted{{GainScore, 10}, {RoomScore, 1}, {BalanceScore, 1}}
}

// SampleHosts is how many random hosts a sampled decision considers in addition to those that hold
// the job's data, and also how many of the hosts in use.
const SampleHosts = 100

// Scheduler assigns jobs to the hosts of a fleet. It is not safe for concurrent use, but several
// schedulers may share a fleet.
type Scheduler struct {
	Fleet   *Fleet
	Policy  Policy
	Weights []Weighted
	Sample  int // SampleHosts, or 0 to consider every host

	rng   uint64
	among func(host int) bool // the hosts to consider; nil: all
	many  bool                // Look.Plenty of this decision
	tight bool                // Look.Tight
	holds []int               // scratch

}

// NewScheduler returns a scheduler with a policy's scores.
func NewScheduler(f *Fleet, p Policy, sample int, seed uint64) *Scheduler {
	return &Scheduler{Fleet: f, Policy: p, Weights: Weights(p), Sample: sample, rng: seed ^ 0x9e3779b97f4a7c15}
}

// weyl is the increment of splitmix64. Multiplying it skips many steps at once.
const weyl = 0x9e3779b97f4a7c15

// next returns the next splitmix64 random number.
func (s *Scheduler) next() uint64 {
	s.rng += weyl
	x := s.rng
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Decision is the scheduler's choice for a job.
type Decision struct {
	Host  int // -1: none fits
	Score float64
	Gain  float64
}

// Decide returns the best of the hosts that it considers for a job. If no sampled host fits, it
// considers all, so a job is never rejected by chance.
func (s *Scheduler) Decide(j *Job) Decision {
	best := Decision{Host: -1}
	packs := s.packs()
	s.many = packs && s.Fleet.plenty()
	s.tight = !packs && s.Fleet.tight()
	packs = packs || s.tight
	if s.Sample == 0 || s.Sample+len(j.Gains) >= s.Fleet.Len() {
		for i := range s.Fleet.hosts {
			s.try(j, i, &best)
		}
		return best
	}
	s.holds = slices.AppendSeq(s.holds[:0], maps.Keys(j.Gains))
	slices.Sort(s.holds)
	for _, i := range s.holds {
		s.try(j, i, &best)
	}
	if best.Host >= 0 && best.Score > s.withoutGain() {
		s.rng += uint64(s.Sample) * weyl // advance the generator as if the sample had been drawn
		return best
	}
	if packs {
		s.holds = s.Fleet.open(j.Need, s.Sample, s.holds[:0])
		for _, i := range s.holds {
			s.try(j, i, &best)
		}
	}
	n := uint64(s.Fleet.Len())
	for range s.Sample {
		i, _ := bits.Mul64(s.next(), n)
		s.try(j, int(i), &best)
	}
	if best.Host < 0 {
		s.holds = s.Fleet.roomy(j.Need, s.holds[:0])
		for _, i := range s.holds {
			s.try(j, i, &best)
		}
	}
	return best
}

// DecideBut is like Decide but excludes one host.
func (s *Scheduler) DecideBut(j *Job, host int) Decision {
	return s.DecideAmong(j, func(i int) bool { return i != host })
}

// DecideAmong is like Decide but considers only the hosts for which ok returns true.
func (s *Scheduler) DecideAmong(j *Job, ok func(host int) bool) Decision {
	s.among = ok
	defer func() { s.among = nil }()
	return s.Decide(j)
}

// withoutGain returns the highest possible score of a host that has none of a job's data. If a host
// with data scores higher, no other host needs to be considered.
func (s *Scheduler) withoutGain() (sum float64) {
	for _, w := range s.Weights {
		if w.Name != GainScore.Name {
			sum += w.Weight
		}
	}
	return sum
}

// packs reports whether the scores favour full hosts.
func (s *Scheduler) packs() bool {
	return slices.ContainsFunc(s.Weights, func(w Weighted) bool { return w.Name == FitScore.Name || w.Name == RoomScore.Name })
}

// try rates one host and keeps it if it is the best so far. Ties go to the lower index, so that the
// order of evaluation does not matter.
func (s *Scheduler) try(j *Job, i int, best *Decision) {
	h := s.Fleet.hosts[i]
	if !h.passes(j) || s.among != nil && !s.among(i) {
		return
	}
	if (j.Near != "" || j.Apart != "") && s.Fleet.apart(j, h) != "" {
		return
	}
	l := h.look(j, j.Gains[i])
	l.Plenty, l.Tight, l.Few = s.many, s.tight, s.Fleet.Len() <= fewHosts
	sum := 0.0
	for w := range s.Weights {
		sum += s.Weights[w].Weight * s.Weights[w].Rate(l)
	}
	if best.Host < 0 || sum > best.Score || sum == best.Score && i < best.Host {
		*best = Decision{Host: i, Score: sum, Gain: l.Gain}
	}
}

func (f *Fleet) apart(j *Job, h *node) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.groupRefusal(j, h)
}

func (h *node) look(j *Job, gain float64) (l Look) {
	l.Gain, l.Empty = gain, true
	for k := range kinds {
		used := h.used[k].Load()
		l.Empty = l.Empty && used == 0
		if h.limit[k] > 0 {
			l.Has[k] = true
			l.Shares[k] = float64(used+j.Need[k]) / float64(h.limit[k])
		}
	}
	return l
}

// bindTries limits how often Place retries after a conflict.
const bindTries = 16

// ErrNoHost is returned by Place when no host fits. Scheduler.None explains why.
var ErrNoHost = status.Errorf(status.NoSpace, "no host fits: add hosts, stop a VM or request fewer resources")

// Place chooses a host and binds the job to it, retrying after a conflict with another scheduler.
// It also returns the number of conflicts.
func (s *Scheduler) Place(j *Job) (d Decision, conflicts int, err error) {
	for conflicts < bindTries {
		if d = s.Decide(j); d.Host < 0 {
			return d, conflicts, ErrNoHost
		}
		if err = s.Fleet.Bind(j, d.Host); err != ErrConflict {
			return d, conflicts, err
		}
		conflicts++
	}
	return Decision{Host: -1}, conflicts, ErrConflict
}

// None returns the error for a job that no host fits.
func (s *Scheduler) None(j *Job) error {
	return status.Errorf(status.NoSpace, "no host fits VM %s (%s); add hosts, stop a VM or request fewer resources", j.Name, s.Refusals(j))
}

// Refusals summarises why no host fits a job. It examines every host.
func (s *Scheduler) Refusals(j *Job) string {
	count := map[string]int{}
	for _, h := range s.Fleet.hosts {
		why := h.refuseWith(j, func(k Kind, _ uint64) string { return "too little " + kindNames[k] })
		if why == "" {
			why = s.Fleet.apart(j, h)
		}
		count[why]++
	}
	var whys []string
	for w, n := range count {
		whys = append(whys, fmt.Sprintf("%s: %s", plural(n, "host"), w))
	}
	sort.Strings(whys)
	return list(whys)
}

// Reason returns one sentence with the figures behind a decision.
func (s *Scheduler) Reason(j *Job, d Decision) string {
	h := s.Fleet.hosts[d.Host]
	used := h.load()
	left := func(k Kind) uint64 { return h.limit[k] - min(h.limit[k], used[k]) }
	if at, ok := s.Fleet.Where(j.Name); !ok || at != d.Host {
		used.add(j.Need)
	}
	local := "has none of its data"
	if g := j.Gains[d.Host]; g > 0 {
		local = fmt.Sprintf("would serve %.0f %% of its traffic locally", 100*g)
		if best := j.BestGain(); best > g {
			local += fmt.Sprintf(" (the best host, which lacks capacity, would serve %.0f %%)", 100*best)
		}
	}
	return fmt.Sprintf("%s %s; with the VM, %s of %s CPU and %s of %s memory stay free", h.Name, local,
		amount(CPU, left(CPU)), amount(CPU, h.limit[CPU]), amount(Memory, left(Memory)), amount(Memory, h.limit[Memory]))
}

// BestGain returns the largest of a job's gains.
func (j *Job) BestGain() (best float64) {
	for _, g := range j.Gains {
		best = max(best, g)
	}
	return best
}

// HostScore is the score of one host for a job.
type HostScore struct {
	Host     string
	Refused  string    // why the host does not fit; "": it fits
	Obstacle string    // why the job cannot migrate live to it; set by the caller
	Values   []float64 // in the order of the scheduler's weights; 0 if the host does not fit
	Sum      float64   // Σ weight × value
}

// Scores returns the scores of all hosts, best first, with the hosts that do not fit last.
func (s *Scheduler) Scores(j *Job) (out []HostScore) {
	many := s.packs() && s.Fleet.plenty()
	tight := !s.packs() && s.Fleet.tight()
	for i, h := range s.Fleet.hosts {
		r := HostScore{Host: h.Name, Refused: h.refuse(j), Values: make([]float64, len(s.Weights))}
		if r.Refused == "" {
			r.Refused = s.Fleet.apart(j, h)
		}
		if r.Refused == "" {
			l := h.look(j, j.Gains[i])
			l.Plenty, l.Tight, l.Few = many, tight, s.Fleet.Len() <= fewHosts
			for k, w := range s.Weights {
				r.Values[k] = w.Rate(l)
				r.Sum += w.Weight * r.Values[k]
			}
		}
		out = append(out, r)
	}
	slices.SortStableFunc(out, func(a, b HostScore) int { // ties keep the fleet's order, as in Decide
		return cmp.Or(b2i(a.Refused != "")-b2i(b.Refused != ""), cmp.Compare(b.Sum, a.Sum))
	})
	return out
}

// Explain formats scores as a table that shows each host's scores, their weights, the weighted sum
// and whether the host fits, so that a user can verify the result.
func (s *Scheduler) Explain(scores []HostScore) string {
	head := []string{"HOST"}
	for _, w := range s.Weights {
		head = append(head, fmt.Sprintf("%g × %s", w.Weight, strings.ToUpper(w.Name)))
	}
	out := [][]string{append(head, "SUM", "VERDICT")}
	for i, r := range scores {
		cells := []string{r.Host}
		cell := func(v float64) {
			if r.Refused != "" {
				cells = append(cells, "-")
				return
			}
			cells = append(cells, fmt.Sprintf("%.4f", v))
		}
		for _, v := range r.Values {
			cell(v)
		}
		cell(r.Sum)
		switch {
		case r.Refused != "":
			cells = append(cells, r.Refused)
		case r.Obstacle != "":
			cells = append(cells, "fits only with a restart: "+r.Obstacle)
		case i == 0:
			cells = append(cells, "best")
		default:
			cells = append(cells, "fits")
		}
		out = append(out, cells)
	}
	return Table(out)
}
