package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

func (w *Cluster) Find(fs ...Finding) {
	for _, f := range fs {
		w.Evidence = append(w.Evidence, f)
		if f.Severity != Info {
			w.Problems = append(w.Problems, f.sentence())
		}
	}
}

// CopiesOn names the volumes that have a store as a member.
func (w *Cluster) CopiesOn(store string) (out []string) {
	for _, v := range w.Volumes {
		if slices.ContainsFunc(v.Members, func(m Member) bool { return m.Store == store }) {
			out = append(out, v.Name)
		}
	}
	return out
}

// domain is the failure domain a host is in, as metadata reckons it.
func (h Host) domain(label string) string {
	switch {
	case label == "" || label == "host":
		return h.Name
	case h.Labels[label] != "":
		return h.Labels[label]
	}
	return "host=" + h.Name
}

// room says where copies of a volume can be made.
func (w *Cluster) room(v Volume) (r room) {
	if r, known := w.rooms[v.Domain]; known {
		return r
	}
	r.label = v.Domain
	serves, all := map[string]bool{}, map[string]bool{}
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			if s.Retired {
				continue
			}
			all[h.domain(v.Domain)] = true
			if h.Up && !h.Drained && h.Away == "" && (s.State == "ok" || s.noRoom()) {
				serves[h.domain(v.Domain)] = true
			}
		}
	}
	if r.domains, r.all = len(serves), len(all); w.rooms != nil {
		w.rooms[v.Domain] = r
	}
	return r
}

// Short names the volumes that want more copies in different places than there are
// places in service, and says how many those are.
func (w *Cluster) Short() (names []string, in string) {
	for _, v := range w.Volumes {
		if r := w.room(v); r.domains < int(v.Replicas) {
			names, in = append(names, v.Name), r.String()
		}
	}
	return names, in
}

// away says of each store that cannot be reached why, and since when.
func (w *Cluster) away(now time.Time) map[string]awayStore {
	out := map[string]awayStore{}
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			switch {
			case !h.Up:
				a := awayStore{why: "host down", expected: h.Away != ""}
				if a.expected {
					a.why = "host in maintenance"
				}
				if h.LastSeenMs >= 0 {
					a.unixNs = now.Add(-time.Duration(h.LastSeenMs) * time.Millisecond).UnixNano()
				}
				out[s.ID] = a
			case s.State != "ok" && !s.noRoom():
				out[s.ID] = awayStore{why: s.State}
			case s.Room != nil && *s.Room == 0:
				out[s.ID] = awayStore{full: true}
			}
		}
	}
	return out
}

func maintenanceHealth(h Host) Finding {
	return Finding{Severity: Notice, What: fmt.Sprintf("host %s is in maintenance until %s: it gets nothing new", h.Name, h.Away), Means: "its copies wait for it when it goes down",
		Next: "`cairn host maintenance " + h.Name + " --end` ends it"}
}

// announced makes less of what is wrong with a host that is in maintenance.
func (h Host) announced(f Finding) Finding {
	if h.Away != "" {
		f.Severity = Notice
		f.What += ", in maintenance until " + h.Away
		f.Next = strings.Replace(f.Next, "for longer than replace_after (10 minutes)", "for longer", 1)
	}
	return f
}

// Recovered says what may be missing of a volume since it was recovered.
type Recovered struct {
	Time  string `json:"time"`
	Who   string `json:"who"`
	Token string `json:"token"`
	Loss  string `json:"loss"`
}

// LeftHealth tells of copies that only a recovery makes count again, and of what a
// recovery may have lost. hopeless: nothing catches up by itself.
func LeftHealth(v Volume) (out []Finding, hopeless bool) {
	if r := v.Recovered; r != nil {
		out = append(out, Finding{Severity: Warning, What: fmt.Sprintf("volume %s was recovered from copies that were not in sync, by %s", v.Name, r.Who), Since: r.Time, Means: r.Loss,
			Next: fmt.Sprintf("check what is on it (fsck, a backup), then `cairn volume trust %s` ends this", v.Name)})
	}
	hopeless = v.Allocated > 0 && len(v.Members) > 0 && !slices.ContainsFunc(v.Members, func(m Member) bool { return m.InSync })
	f := Finding{Severity: Critical, What: fmt.Sprintf("volume %s: no copy is in sync any more: each of its stores was damaged or went out of sync", v.Name), Means: "it cannot be read or written, and no copy catches up by itself"}
	switch {
	case hopeless:
	case v.lost > 0:
		f.What = fmt.Sprintf("volume %s: %s of it without a copy in sync: all stores of these were damaged or went out of sync", v.Name, units.Count(int(v.lost), "chunk"))
		f.Means = "that part cannot be read or written, and no copy of it catches up by itself"
	default:
		return out, false
	}
	var older []string
	for _, m := range v.Members {
		if m.Older {
			older = append(older, fmt.Sprintf("%s on %s", m.Store[:min(8, len(m.Store))], m.Host))
		}
	}
	if len(older) > 0 {
		f.Means += "; " + units.Some(older) + " may be an older copy of itself"
	}
	f.Next = fmt.Sprintf("start every host that has a copy; then `cairn volume recover %s` says what is left and how to make it count", v.Name)
	if v.Holder != "" {
		f.Next += fmt.Sprintf(" (end its VM before, or `cairn volume detach %s --force`)", v.Name)
	}
	return append(out, f), hopeless
}

// noRoom reports whether a store is well but for the file system below it, which is full.
func (s Store) noRoom() bool { return strings.HasPrefix(s.State, store.NoRoom) }

// left is what new blocks may still take, and how much of what a store could hold it
// has: 100 when nothing new is taken any more. An older host tells the segments in use.
func (s Store) left() (bytes, percent uint64) {
	if s.Room == nil {
		return s.Capacity - min(s.Used, s.Capacity), s.Used * 100 / max(s.Capacity, 1)
	}
	if *s.Room == 0 {
		return 0, 100
	}
	return *s.Room, s.Live * 100 / (s.Live + *s.Room)
}

// RoomText is the room for new data, for a table.
func (s Store) RoomText() string {
	if s.Room == nil {
		return "-"
	}
	return ids.FormatSize(*s.Room)
}

// Origin is what a clone reads through, as `-o json` shows it.
type Origin struct {
	VolumeID uint64 `json:"volumeId"`
	Layer    uint32 `json:"layer"`
	Parting  bool   `json:"parting,omitempty"` // it is another tenant's: the clone is being copied, and then lets go of it
}

// Cluster is the cluster as `cairn status -o json` shows it.
type Cluster struct {
	Cluster   string     `json:"cluster"`
	ClusterID string     `json:"clusterId,omitempty"` // random, unlike the name; from state version 7 on
	Problems  []string   `json:"problems"`            // one sentence each
	Evidence  []Finding  `json:"evidence"`            // the same, taken apart, and what is worth knowing
	Meta      []MetaNode `json:"meta"`
	Hosts     []Host     `json:"hosts"`
	Volumes   []Volume   `json:"volumes"`
	Tenants   []Tenant   `json:"tenants"`
	Work      []Work     `json:"work"` // as the nodes see it that serve the console

	DownVMs []DownVM `json:"-"`

	Keys *pb.Trust `json:"-"` // the list of keys
	Open bool      `json:"-"` // the cluster says that it has none

	Unguarded []string   `json:"-"` // hosts with VMs and without a guard
	Witnesses [][]string `json:"-"` // groups of hosts whose guards have a say, beside the metadata nodes

	Late time.Duration `json:"-"` // since the oldest deadline of a deleted volume was over
	Mark *pb.PoolMark  `json:"-"` // the threshold the event log says the pool has passed

	rooms map[string]room // by label, while Findings runs
}

type MetaNode struct {
	ID        string `json:"id"`     // as its configuration has it
	Name      string `json:"name"`   // the same
	Member    string `json:"member"` // this membership: another one when a node of that id is added again
	Role      string `json:"role"`   // voter, learner, none
	Addr      string `json:"addr"`
	State     string `json:"state"`
	Leader    bool   `json:"leader"`
	Term      uint64 `json:"term"`
	Applied   uint64 `json:"applied"`
	StateHash string `json:"stateHash"`
	FreeBytes uint64 `json:"freeBytes"`         // on its disk; 0: not known
	Knows     uint32 `json:"stateVersionKnown"` // 0: it does not answer
	Uses      uint32 `json:"stateVersionInUse"`
	Detail    string `json:"detail,omitempty"`
	Heard     string `json:"lastHeard,omitempty"` // of an unreachable one, by the leader
	ClockMs   int64  `json:"clockMs"`             // ahead of this machine's
	Program   string `json:"program"`             // the commit it was built from; empty: it does not say
	Dir       string `json:"dir,omitempty"`
	WriteMs   uint32 `json:"writeLatencyMs"` // of its log; 0: not known, or below a millisecond

	Refused []string   `json:"-"` // whom it has refused lately: names, or IP addresses
	Work    []*pb.Work `json:"-"`
}

type Host struct {
	Name       string            `json:"name"`
	Up         bool              `json:"up"`
	Drained    bool              `json:"drained"`
	Away       string            `json:"maintenanceUntil,omitempty"` // it comes back by then, and its copies wait
	LastSeenMs int64             `json:"lastSeenMs"`
	Data       string            `json:"dataAddr"`
	Control    string            `json:"controlAddr"`
	CPUs       uint32            `json:"cpus"`
	Memory     uint64            `json:"memoryBytes"`
	Stores     []Store           `json:"stores"`
	Labels     map[string]string `json:"labels"`
	Silent     bool              `json:"silent"`  // no answer to this machine, though its heartbeats arrive
	ClockMs    int64             `json:"clockMs"` // ahead of this machine's; 0 if it does not answer
	Program    string            `json:"program"` // the commit it was built from; empty: it does not say

	DiskProblems []DiskProblem `json:"diskProblems,omitempty"`

	VMsOpen     string            `json:"vmsNotIsolated,omitempty"` // why its VMs are not isolated from it
	KeyTroubles []KeyTrouble      `json:"keyTroubles,omitempty"`
	VMsTrouble  string            `json:"vmsTrouble,omitempty"` // what its guard keeps from its VMs, and why
	Keys        map[string]string `json:"keys,omitempty"`       // for encrypted volumes, by name; the value tells one from another of its name

	WrongKeys []string    `json:"-"` // names in Keys that are not the cluster's keys
	Retries   []*pb.Retry `json:"-"` // start-up work that still fails

	Answers    bool  `json:"-"` // to this machine
	GuardAway  bool  `json:"-"` // most metadata nodes do not hear its guard
	toldUnixNs int64 `json:"-"` // of one that is down: when the event log said so
}

type Store struct {
	ID          string  `json:"id"`
	Host        string  `json:"host"`
	Incarnation uint64  `json:"incarnation"`
	Capacity    uint64  `json:"capacityBytes"`
	Used        uint64  `json:"usedBytes"`           // segments in use
	Live        uint64  `json:"liveBytes"`           // blocks that can still be read
	Room        *uint64 `json:"roomBytes,omitempty"` // for new blocks; nil: an older host does not tell
	Class       string  `json:"class"`               // fast, slow
	State       string  `json:"state"`
	Retired     bool    `json:"retired"`
	FillRate    int64   `json:"fillBytesPerSecond"` // lately
	WatchedMs   int64   `json:"watchedMs"`          // over how long that was seen

	below bool `json:"-"` // it is the file system under it that has no more room
}

func ViewHost(h *pb.HostState) Host {
	w := Host{Name: h.Host.Name, Up: h.Up, Drained: h.Host.Drained, LastSeenMs: h.LastSeenMs, Data: h.Host.DataAddr, Control: h.Host.ControlAddr,
		CPUs: h.Host.Cpus, Memory: h.Host.MemoryBytes, Labels: h.Host.Labels, Keys: h.Host.Wraps, WrongKeys: h.Host.WrongKeys, toldUnixNs: h.ToldUnixNs, Stores: []Store{}}
	w.GuardAway = time.Duration(h.GuardSilentMs)*time.Millisecond >= fence.Over
	if h.Host.AwayUntilUnixNs > 0 {
		w.Away = units.Time(h.Host.AwayUntilUnixNs)
	}
	if w.Labels == nil {
		w.Labels = map[string]string{}
	}
	for _, st := range h.Stores {
		v := Store{ID: fmt.Sprintf("%x", st.Store.Id), Host: st.Store.Host, Incarnation: st.Store.Incarnation, Class: state.ClassOf(st.Store),
			Capacity: st.Store.CapacityBytes, Used: st.Usage.GetUsedBytes(), Live: st.Usage.GetLiveBytes(), State: st.Usage.GetState(),
			below: st.Usage.GetRoomBelow(), Retired: st.Store.Retired, FillRate: int64(st.FillBytesPerSecond), WatchedMs: st.WatchedMs}
		if st.Usage != nil {
			v.Room = st.Usage.RoomBytes
		}
		switch {
		case !st.Up && (!h.Up || v.State == "" || v.State == "ok"):
			v.State = "down"
		case v.State == "":
			v.State = "ok"
		}
		w.Stores = append(w.Stores, v)
	}
	return w
}

// Is says how a store is, for people.
func (s Store) Is() string {
	if s.Retired {
		return s.State + ", retired"
	}
	return s.State
}

func Seen(h Host) string {
	switch {
	case h.Up && h.Drained:
		return "up, drained"
	case h.Up && h.Away != "":
		return "up, in maintenance"
	case h.Up:
		return "up"
	case h.LastSeenMs < 0:
		return "down: not heard of since the metadata leader began"
	}
	down := "down"
	if h.Away != "" {
		down = "in maintenance, down"
	}
	return fmt.Sprintf("%s for %v", down, (time.Duration(h.LastSeenMs) * time.Millisecond).Round(time.Second))
}

// HostWait bounds the wait for one host's word, and hostsAtOnce how many are asked
// at once.
const (
	HostWait    = 2 * time.Second
	HostsAtOnce = 64
)

// Fresh takes what a host says of its stores itself: metadata knows it since the last
// heartbeat, and a new leader not at all before the first.
func (h *Host) Fresh(st *pb.HostStatusReply) {
	h.DiskProblems = viewDiskProblems(st.GetDiskProblems())
	for _, u := range st.GetStores() {
		for i := range h.Stores {
			if s := &h.Stores[i]; s.ID == fmt.Sprintf("%x", u.Store) && u.CapacityBytes > 0 {
				s.Capacity, s.Used, s.Live, s.Room, s.below = u.CapacityBytes, u.UsedBytes, u.LiveBytes, u.RoomBytes, u.RoomBelow
			}
		}
	}
}

// ExitCode is what `cairn status --exit-code` ends with; nil: nothing was seen.
func (w *Cluster) ExitCode() int {
	if w == nil {
		return 3
	}
	worst := 0
	for _, f := range w.Evidence {
		worst = max(worst, Rank(f.Severity))
	}
	return worst
}

// FormatTags writes tags, or labels, in one line.
func FormatTags(tags map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(tags)) {
		out = append(out, units.Shown(k)+"="+units.Shown(tags[k]))
	}
	return strings.Join(out, " ")
}

// QoS is a volume's bounds; 0 is none.
type QoS struct {
	IOPS         uint64 `json:"iopsMax"`
	Bandwidth    uint64 `json:"bytesPerSecondMax"`
	BurstMs      uint32 `json:"burstMs"`
	MinIOPS      uint64 `json:"iopsMin"`
	MinBandwidth uint64 `json:"bytesPerSecondMin"`
}

// burstOf is how much of a bound may come at once.
func burstOf(q *QoS) time.Duration {
	if q.BurstMs == 0 {
		return time.Second
	}
	return time.Duration(q.BurstMs) * time.Millisecond
}

type Member struct {
	Store       string `json:"store"`
	Host        string `json:"host"`
	InSync      bool   `json:"inSync"`
	State       string `json:"state"`
	JoinedBytes uint64 `json:"joinedBytes"`      // sent by the running or last catch-up
	LeftMs      int64  `json:"leftMs,omitempty"` // until it has caught up, by the pace so far
	LeftBytes   uint64 `json:"leftBytes,omitempty"`
	Rate        uint64 `json:"bytesPerSecond,omitempty"`
	Caught      uint64 `json:"caughtUpPercent,omitempty"`
	LiveBytes   uint64 `json:"liveBytes"`
	BadBlocks   uint64 `json:"badBlocks"` // that cannot be read now; of `status` only
	OutSince    string `json:"outSince,omitempty"`
	OutUnixNs   int64  `json:"-"`
	Older       bool   `json:"-"` // its store may be an older copy of itself
}

// ---- tenants

type Tenant struct {
	Name          string `json:"name"`
	Volumes       uint64 `json:"volumes"`
	Logical       uint64 `json:"logicalBytes"` // sizes, deleted volumes included
	LogicalQuota  uint64 `json:"logicalQuotaBytes"`
	CPUQuota      uint32 `json:"cpuQuota"`
	MemoryQuota   uint64 `json:"memoryQuotaBytes"`
	Physical      uint64 `json:"physicalBytes"` // chunks × copies
	PhysicalQuota uint64 `json:"physicalQuotaBytes"`
	Deleted       uint64 `json:"deletedBytes"` // part of logical
}

// VMQuota is what a tenant's VMs may have together: processors and memory.
func (t *Tenant) VMQuota() (out [2]string) {
	out = [2]string{"-", "-"}
	if t.CPUQuota > 0 {
		out[0] = fmt.Sprint(t.CPUQuota)
	}
	if t.MemoryQuota > 0 {
		out[1] = ids.FormatSize(t.MemoryQuota)
	}
	return out
}

// OfQuota is "used of quota".
func OfQuota(n, quota uint64) string {
	if quota == 0 {
		return ids.FormatSize(n)
	}
	return fmt.Sprintf("%s of %s (%d %%)", ids.FormatSize(n), ids.FormatSize(quota), n*100/quota)
}
