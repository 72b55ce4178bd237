// This file defines the fleet of hosts, the jobs bound to them and the filters that a host must
// pass.

package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Kind is a resource that hosts provide and VMs request.
type Kind int

// The resources, in the order explanations show them.
const (
	CPU       Kind = iota // thousandths of a CPU
	Memory                // bytes
	Disk                  // bytes of local, reserved disk
	Bandwidth             // disk traffic in bytes per second
	kinds
)

var kindNames = [kinds]string{"CPU", "memory", "disk", "disk bandwidth"}

// Amounts is one number per resource.
type Amounts [kinds]uint64

func (a *Amounts) add(b Amounts) {
	for k := range a {
		a[k] += b[k]
	}
}

func (a *Amounts) sub(b Amounts) {
	for k := range a {
		a[k] -= min(a[k], b[k])
	}
}

func (a Amounts) within(limit Amounts) bool {
	for k := range a {
		if a[k] > limit[k] {
			return false
		}
	}
	return true
}

// Percents is the overcommit limit of each resource, in per cent of its capacity; 0 means 100.
type Percents [kinds]uint32

// Machine is a host of a fleet.
type Machine struct {
	Name       string
	Up         bool
	Drained    bool
	Labels     map[string]string // include the failure domains
	Networks   []string          // storage networks it reaches
	Bridges    []string          // bridges for the VMs' NICs
	Keys       []string          // the encryption keys that it can use
	Capacity   Amounts           // physical capacity
	Overcommit Percents          // how much of the capacity may be allocated

}

// Job is a VM to be scheduled.
type Job struct {
	Name     string
	Need     Amounts
	Labels   map[string]string // the host must have all of these
	Networks []string          // the host must reach all of these
	Bridges  map[string]string // the host must have all of these; each value is the message for a host that lacks the bridge
	Keys     []string          // the host must have all of these encryption keys
	// Unfit returns why a host cannot run the VM with the software that it has, or "". It may be nil.
	Unfit  func(host string) string
	Group  string // the group that other jobs' Near and Apart refer to; "" for none
	Near   string // affinity: only in a domain that has a job of this group, once the group has any
	Apart  string // anti-affinity: never in a domain that has a job of this group
	Domain string // the label that defines domains for Near and Apart; "": the host
	Tenant string
	Class  int // priority: higher goes first and may evict lower
	Batch  bool
	Stays  bool // it cannot be evicted
	// DurationMs is the declared run time; 0 means unknown or unlimited.
	DurationMs int64
	// Sliced is the CPU that a batch VM, paused until its time slice, will use when it runs.
	// Meanwhile its Need has no CPU.
	Sliced uint64
	// Gains is the fraction of the VM's I/O that each host would serve locally; see Gain. Hosts
	// without an entry would serve none.
	Gains map[int]float64
}

// Wants returns the CPU that a job uses now or during its time slice.
func (j *Job) Wants() uint64 { return max(j.Need[CPU], j.Sliced) }

// node is a machine with the jobs bound to it. Decisions read it without the lock, and Bind checks
// again under the lock.
type node struct {
	Machine
	limit Amounts // capacity × overcommit; invariant: 0 ≤ used ≤ limit

	mu   sync.Mutex // guards the fields below
	jobs map[string]*Job

	used [kinds]atomic.Uint64 // written under mu; decisions read it without the lock
}

// percentMax bounds over-commitment.
const percentMax = 10_000

// Fleet is a set of hosts and the jobs bound to them. Binding is safe for concurrent use; adding
// hosts and changing their state is not.
type Fleet struct {
	hosts   []*node
	byName  map[string]int
	largest Amounts // the largest limit of any host, per resource

	mu     sync.Mutex // guards the fields below
	where  map[string]int
	groups map[string]map[string]int // number of jobs by group and then by "label=value"
	levels levels
}

// NewFleet returns a fleet without hosts.
func NewFleet() *Fleet {
	return &Fleet{byName: map[string]int{}, where: map[string]int{}, groups: map[string]map[string]int{}}
}

// Add adds a host and returns its index.
func (f *Fleet) Add(m Machine) (int, error) {
	if _, ok := f.byName[m.Name]; ok || m.Name == "" {
		return 0, status.Errorf(status.Invalid, "host name %q is empty or already in the fleet: give each host a unique name", m.Name)
	}
	h := &node{Machine: m, jobs: map[string]*Job{}}
	for k := range kinds {
		pct := cmp.Or(uint64(m.Overcommit[k]), 100)
		if pct > percentMax {
			return 0, status.Errorf(status.Invalid, "host %s cannot overcommit to %d %% of its %s: the range is 1 to %d", m.Name, pct, kindNames[k], percentMax)
		}
		h.limit[k] = m.Capacity[k]/100*pct + m.Capacity[k]%100*pct/100 // rounds as the metadata service does
		f.largest[k] = max(f.largest[k], h.limit[k])
	}
	i := len(f.hosts)
	f.byName[m.Name] = i
	f.hosts = append(f.hosts, h)
	f.levels.add(i, h.level())
	return i, nil
}

// Len returns the number of hosts.
func (f *Fleet) Len() int { return len(f.hosts) }

// Machine returns the current description of host i.
func (f *Fleet) Machine(i int) Machine { return f.hosts[i].Machine }

// SetUp marks a host as up or down. It must not run concurrently with a decision.
func (f *Fleet) SetUp(i int, up bool) { f.hosts[i].Up = up }

// SetDrained marks a host as accepting no new jobs. It must not run concurrently with a decision.
func (f *Fleet) SetDrained(i int, d bool) { f.hosts[i].Drained = d }

// Used returns the resources allocated on host i.
func (f *Fleet) Used(i int) Amounts { return f.hosts[i].load() }

func (h *node) load() (a Amounts) {
	for k := range a {
		a[k] = h.used[k].Load()
	}
	return a
}

// Jobs returns the jobs bound to host i, sorted by name.
func (f *Fleet) Jobs(i int) []*Job {
	h := f.hosts[i]
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.SortedFunc(maps.Values(h.jobs), func(a, b *Job) int { return cmp.Compare(a.Name, b.Name) })
}

// Number returns the index of the host with the given name.
func (f *Fleet) Number(name string) (int, bool) {
	i, ok := f.byName[name]
	return i, ok
}

// Where returns the host a job is bound to.
func (f *Fleet) Where(name string) (int, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	i, ok := f.where[name]
	return i, ok
}

// ErrConflict is returned by Bind when another scheduler got there first. The caller should decide
// again.
var ErrConflict = status.Errorf(status.Conflict, "the host filled up, or the VM's group changed, after the scheduling decision; retry")

// Bind binds a job to host i if the host still passes every filter. All new placements go through
// Bind, which checks under the host's lock, so capacity is never allocated twice whatever
// concurrent schedulers saw.
func (f *Fleet) Bind(j *Job, i int) error { return f.enter(j, i, true) }

// Hold records a job on the host where it already runs, without applying the filters.
func (f *Fleet) Hold(j *Job, i int) error { return f.enter(j, i, false) }

func (f *Fleet) enter(j *Job, i int, filtered bool) error {
	h := f.hosts[i]
	h.mu.Lock()
	defer h.mu.Unlock()
	if filtered && h.refuse(j) != "" {
		return ErrConflict
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if at, ok := f.where[j.Name]; ok {
		return status.Errorf(status.Exists, "VM %s is already on host %s: release it first", j.Name, f.hosts[at].Name)
	}
	if filtered && f.groupRefusal(j, h) != "" {
		return ErrConflict
	}
	f.where[j.Name] = i
	f.count(j, h, 1)
	h.jobs[j.Name] = j
	for k := range kinds {
		h.used[k].Add(j.Need[k])
	}
	f.levels.move(i, h.level())
	return nil
}

// Expect reserves capacity on host i for a VM that is moving there.
func (f *Fleet) Expect(need Amounts, i int) {
	h := f.hosts[i]
	f.mu.Lock()
	defer f.mu.Unlock()
	for k := range kinds {
		h.used[k].Add(need[k])
	}
	f.levels.move(i, h.level())
}

// Release removes a job from its host.
func (f *Fleet) Release(name string) error {
	i, ok := f.Where(name)
	if !ok {
		return status.Errorf(status.NotFound, "VM %s is not on any host", name)
	}
	h := f.hosts[i]
	h.mu.Lock()
	defer h.mu.Unlock()
	j := h.jobs[name]
	if j == nil {
		return ErrConflict
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.where, name)
	f.count(j, h, -1)
	delete(h.jobs, name)
	for k := range kinds {
		h.used[k].Store(h.used[k].Load() - j.Need[k])
	}
	f.levels.move(i, h.level())
	return nil
}

// count records that a job of a group was added (n = 1) or removed (n = -1). Groups are counted per
// host and per value of each label. The caller must hold f.mu.
func (f *Fleet) count(j *Job, h *node, n int) {
	if j.Group == "" {
		return
	}
	g := f.groups[j.Group]
	if g == nil {
		g = map[string]int{}
		f.groups[j.Group] = g
	}
	g[""] += n
	g["host="+h.Name] += n
	for l, v := range h.Labels {
		if l != "host" {
			g[l+"="+v] += n
		}
	}
}

// groupRefusal applies the affinity filters and returns the reason for rejecting the host, or "".
// The caller must hold f.mu.
func (f *Fleet) groupRefusal(j *Job, h *node) string {
	at := h.domain(j.Domain)
	if j.Apart != "" && f.groups[j.Apart][at] > 0 {
		return fmt.Sprintf("%s has a VM of group %s, which this one must stay apart from", at, j.Apart)
	}
	if g := f.groups[j.Near]; j.Near != "" && g[""] > 0 && g[at] == 0 {
		return fmt.Sprintf("%s has no VM of group %s, which this one must be near", at, j.Near)
	}
	return ""
}

// domain returns a host's failure domain as "label=value".
func (h *node) domain(label string) string {
	if v, ok := h.Labels[label]; ok && label != "host" {
		return label + "=" + v
	}
	return "host=" + h.Name
}

// refuse returns the reason why a host cannot take a job, or "" if it can. It ignores affinity.
// Scheduler.None parses the "has … free" form.
func (h *node) refuse(j *Job) string {
	return h.refuseWith(j, func(k Kind, free uint64) string {
		return "has " + amount(k, free) + " of " + amount(k, h.limit[k]) + " " + kindNames[k] + " free"
	})
}

// refuseWith is refuse with the caller's wording for a shortage of resource k.
func (h *node) refuseWith(j *Job, shortage func(k Kind, free uint64) string) string {
	switch {
	case !h.Up:
		return "is down"
	case h.Drained:
		return "is drained"
	}
	if j.Unfit != nil {
		if why := j.Unfit(h.Name); why != "" {
			return why
		}
	}
	for k := range kinds {
		if used := h.used[k].Load(); j.Need[k] > h.limit[k]-min(h.limit[k], used) {
			return shortage(k, h.limit[k]-min(h.limit[k], used))
		}
	}
	for l, v := range j.Labels {
		if h.Labels[l] != v {
			return fmt.Sprintf("has %s=%q, not %q", l, h.Labels[l], v)
		}
	}
	for _, n := range j.Networks {
		if !slices.Contains(h.Networks, n) {
			return "does not reach storage network " + n
		}
	}
	for b, without := range j.Bridges {
		if !slices.Contains(h.Bridges, b) {
			return without
		}
	}
	for _, k := range j.Keys {
		if !slices.Contains(h.Keys, k) {
			return "does not have encryption key " + k + ", which the VM's disks need"
		}
	}
	return ""
}

// Fits reports whether a host would accept a job now, ignoring affinity.
func (f *Fleet) Fits(j *Job, i int) bool { return f.hosts[i].passes(j) }

// Could reports whether a host would accept a job if it were empty.
func (f *Fleet) Could(j *Job, i int) bool {
	h := f.hosts[i]
	return j.Need.within(h.limit) && h.refuseOther(j) == ""
}

// passes is a faster version of refuse that builds no message.
func (h *node) passes(j *Job) bool {
	if !h.Up || h.Drained {
		return false
	}
	for k := range kinds {
		if j.Need[k] > 0 && h.used[k].Load()+j.Need[k] > h.limit[k] {
			return false
		}
	}
	return j.Unfit == nil && len(j.Labels)+len(j.Networks)+len(j.Bridges)+len(j.Keys) == 0 || h.refuse(j) == ""
}

// amount formats an amount of a resource for humans.
func amount(k Kind, n uint64) string {
	switch k {
	case CPU:
		return fmt.Sprintf("%g", float64(n)/1000)
	case Bandwidth:
		return ids.FormatSize(n) + "/s"
	}
	return ids.FormatSize(n)
}

// Check verifies the fleet's invariants: each host's usage equals the sum of its jobs and is within
// its limit. It takes O(jobs) time and is meant for tests and simulations.
func (f *Fleet) Check() error {
	for i, h := range f.hosts {
		var sum Amounts
		for _, j := range f.Jobs(i) {
			sum.add(j.Need)
		}
		if used := h.load(); used != sum {
			return status.Errorf(status.Internal, "host %s records usage %v, but its VMs request %v", h.Name, used, sum)
		}
		for k := range kinds {
			if sum[k] > h.limit[k] {
				return status.Errorf(status.Internal, "host %s has allocated %d of %d %s", h.Name, sum[k], h.limit[k], kindNames[k])
			}
		}
	}
	return nil
}
