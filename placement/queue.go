// This file implements the queue of VMs that wait for a host, preemption and time slicing.

package placement

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// QueueMax is the maximum length of a queue.
const QueueMax = 100_000

// Order is the policy by which pending jobs are ordered.
type Order string

// The dynamic policies.
const (
	FIFO       Order = "fifo"        // arrival order
	SJF        Order = "sjf"         // shortest declared duration first, with ageing
	RoundRobin Order = "round-robin" // the tenant that was served least relative to its weight
	Priority   Order = "priority"    // highest class first; bounded preemption
)

// Orders lists all orders.
var Orders = []Order{FIFO, SJF, RoundRobin, Priority}

// Pending is a job in the queue.
type Pending struct {
	Job     *Job
	SinceMs int64
	seq     uint64 // arrival order, to break ties
}

// Queue holds jobs that wait for a host. It reads no clock; the time is passed as an argument.
type Queue struct {
	Order Order
	// AgeMs is the ageing limit for SJF. Jobs that have waited this long go before all others,
	// oldest first, so that a stream of short jobs cannot starve them. 0 means an hour.
	AgeMs int64
	// Weights holds the tenants' weights for RoundRobin; 0 means 1.
	Weights map[string]float64

	items  []Pending
	seq    uint64
	served map[string]float64 // by tenant: cost served ÷ weight (virtual time)
	clock  float64            // virtual time of the last job served; newly active tenants start here
}

// Push adds a job.
func (q *Queue) Push(j *Job, nowMs int64) error {
	if len(q.items) >= QueueMax {
		return status.Errorf(status.NoSpace, "%d VMs are already waiting for a host, so VM %s was not queued; retry later", QueueMax, j.Name)
	}
	q.wake(j.Tenant)
	q.seq++
	q.items = append(q.items, Pending{Job: j, SinceMs: nowMs, seq: q.seq})
	return nil
}

// wake advances a tenant that had no waiting jobs to the current virtual time. Idle time earns no
// credit, or a returning tenant could starve the others.
func (q *Queue) wake(tenant string) {
	if q.served == nil {
		q.served = map[string]float64{}
	}
	waits := slices.ContainsFunc(q.items, func(p Pending) bool { return p.Job.Tenant == tenant })
	if !waits {
		q.served[tenant] = max(q.served[tenant], q.clock)
	}
}

// Pop removes and returns the first job for which fits returns true; the jobs before it keep their
// positions. With strict, only the first job is considered, so that nothing overtakes it. An aged
// job is always treated as strict, or ageing would have no effect.
func (q *Queue) Pop(nowMs int64, strict bool, fits func(*Job) bool) (*Job, int64) {
	slices.SortFunc(q.items, func(a, b Pending) int { return q.less(a, b, nowMs) })
	for i, p := range q.items {
		if fits(p.Job) {
			q.items = slices.Delete(q.items, i, i+1)
			q.serve(p.Job)
			return p.Job, nowMs - p.SinceMs
		}
		if strict || q.aged(p, nowMs) {
			break
		}
	}
	return nil, 0
}

func (q *Queue) aged(p Pending, nowMs int64) bool {
	limit := cmp.Or(q.AgeMs, 3600_000)
	return q.Order == SJF && nowMs-p.SinceMs >= limit
}

func (q *Queue) less(a, b Pending, nowMs int64) int {
	order := 0
	switch q.Order {
	case SJF:
		aged := q.aged(a, nowMs)
		if order = b2i(q.aged(b, nowMs)) - b2i(aged); !aged {
			order = cmp.Or(order, cmp.Compare(declared(a.Job), declared(b.Job)))
		}
	case RoundRobin:
		order = cmp.Or(cmp.Compare(q.served[a.Job.Tenant], q.served[b.Job.Tenant]), cmp.Compare(a.Job.Tenant, b.Job.Tenant))
	case Priority:
		order = cmp.Compare(b.Job.Class, a.Job.Class)
	}
	return cmp.Or(order, cmp.Compare(a.seq, b.seq))
}

// declared returns a job's declared duration. A job without one counts as the longest.
func declared(j *Job) int64 {
	if j.DurationMs <= 0 {
		return 1 << 62
	}
	return j.DurationMs
}

// serve charges a tenant by CPU (start-time fair queueing: Goyal, Vin, Cheng 1996), so that a
// tenant with large VMs gets no more than one with small VMs.
func (q *Queue) serve(j *Job) {
	q.clock = q.served[j.Tenant]
	q.Charge(j.Tenant, max(j.Need[CPU], 1))
}

// PreemptMax bounds how many VMs one job may evict.
const PreemptMax = 4

// Eviction lists the jobs to evict from a host to make room for another.
type Eviction struct {
	Host    int
	Victims []*Job
}

// Preempt finds the host on which a job fits after the smallest eviction: lowest classes first,
// then fewest VMs, then least CPU. It evicts only jobs of a lower class, and at most PreemptMax of
// them.
func Preempt(f *Fleet, j *Job) (Eviction, bool) {
	best, bestClass, bestCPU, found := Eviction{}, 0, uint64(0), false
	for i, h := range f.hosts {
		if !h.Up || h.Drained || h.refuseOther(j) != "" || f.apart(j, h) != "" {
			continue
		}
		victims, ok := h.victims(j, f.Jobs(i))
		if !ok {
			continue
		}
		top, cpu := -1<<62, uint64(0)
		for _, v := range victims {
			top, cpu = max(top, v.Class), cpu+v.Need[CPU]
		}
		better := !found || top < bestClass || top == bestClass && (len(victims) < len(best.Victims) ||
			len(victims) == len(best.Victims) && cpu < bestCPU)
		if better {
			best, bestClass, bestCPU, found = Eviction{Host: i, Victims: victims}, top, cpu, true
		}
	}
	return best, found
}

// refuseOther is like refuse but ignores the job's resource needs.
func (h *node) refuseOther(j *Job) string {
	other := *j
	other.Need = Amounts{}
	return h.refuse(&other)
}

// victims selects the jobs to evict from a host, and then spares those that turn out not to be
// needed.
func (h *node) victims(j *Job, jobs []*Job) ([]*Job, bool) {
	jobs = slices.DeleteFunc(jobs, func(v *Job) bool { return v.Class >= j.Class || v.Stays })
	slices.SortStableFunc(jobs, func(a, b *Job) int {
		return cmp.Or(cmp.Compare(a.Class, b.Class), cmp.Compare(b.Need[CPU], a.Need[CPU]))
	})
	used := h.load()
	fits := func(u Amounts) bool { u.add(j.Need); return u.within(h.limit) }
	var out []*Job
	for _, v := range jobs {
		if fits(used) {
			break
		}
		if len(out) == PreemptMax {
			return nil, false
		}
		out = append(out, v)
		used.sub(v.Need)
	}
	if !fits(used) {
		return nil, false
	}
	for i, o := range slices.Backward(out) { // the highest class is spared first
		again := used
		again.add(o.Need)
		if fits(again) {
			used, out = again, slices.Delete(out, i, i+1)
		}
	}
	return out, true
}

// Slices time-slices a host's CPU among batch VMs. As many run as fit into cpu (in thousandths),
// and the rest are paused. Each quantum of quantumMs starts with the next VM by name, so that VMs
// of equal size get equal run time. Other VMs are never paused. The function is pure, so a host
// process computes the same result after a restart.
func Slices(batch []*Job, cpu uint64, quantumMs, nowMs int64) (run, pause []*Job) {
	turn := slices.DeleteFunc(slices.Clone(batch), func(j *Job) bool { return !j.Batch })
	slices.SortFunc(turn, func(a, b *Job) int { return cmp.Compare(a.Name, b.Name) })
	if len(turn) == 0 {
		return nil, nil
	}
	first := int((nowMs / max(quantumMs, 1)) % int64(len(turn)))
	for i := range turn {
		j := turn[(first+i)%len(turn)]
		if j.Need[CPU] <= cpu {
			cpu -= j.Need[CPU]
			run = append(run, j)
		} else {
			pause = append(pause, j)
		}
	}
	return run, pause
}

// SharesMax limits how many batch VMs share the same CPUs: each runs at least 1/SharesMax of the
// time.
const SharesMax = 4

// ShareHost finds a host on which a batch job that fits nowhere can be time-sliced. The host must
// have everything free except CPU and disk bandwidth, and its CPU must be held by batch VMs. The
// host with the least sharing wins.
func ShareHost(f *Fleet, j *Job) (host int, ok bool) {
	if !j.Batch {
		return 0, false
	}
	lean := *j
	lean.Need[CPU], lean.Need[Bandwidth] = 0, 0
	best, fewest := -1, 0.0
	for i, h := range f.hosts {
		if h.refuse(&lean) != "" || f.apart(&lean, h) != "" {
			continue
		}
		var running, all uint64
		for _, o := range f.Jobs(i) {
			if o.Batch {
				running, all = running+o.Need[CPU], all+o.Wants()
			}
		}
		shares := float64(all+j.Wants()) / float64(max(running, 1))
		if running < j.Need[CPU] || shares > SharesMax {
			continue
		}
		if best < 0 || shares < fewest {
			best, fewest = i, shares
		}
	}
	return best, best >= 0
}

// Charge adds CPU to a tenant's usage. RoundRobin first serves the tenant with the least usage
// relative to its weight.
func (q *Queue) Charge(tenant string, cpu uint64) {
	if q.served == nil {
		q.served = map[string]float64{}
	}
	w := q.Weights[tenant]
	if w <= 0 {
		w = 1
	}
	q.served[tenant] += float64(cpu) / w
}

// ParseOrder parses an order's name. The empty string selects FIFO.
func ParseOrder(name string) (Order, error) {
	if name == "" {
		return FIFO, nil
	}
	if o := Order(name); slices.Contains(Orders, o) {
		return o, nil
	}
	return "", status.Errorf(status.Invalid, "unknown queue order %q: use fifo, sjf, round-robin or priority", name)
}
