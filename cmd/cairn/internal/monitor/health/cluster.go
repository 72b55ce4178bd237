// This file defines the observed state of a cluster, as `cairn status -o json` prints it.

package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Find adds findings to the cluster's evidence and, unless they are informational, to its problems.
func (w *Cluster) Find(fs ...Finding) {
	for _, f := range fs {
		w.Evidence = append(w.Evidence, f)
		if f.Severity != Info {
			w.Problems = append(w.Problems, f.sentence())
		}
	}
}

// CopiesOn returns the names of the volumes that have replicas on a store.
func (w *Cluster) CopiesOn(store string) (out []string) {
	for _, v := range w.Volumes {
		if slices.ContainsFunc(v.Members, func(m Member) bool { return m.Store == store }) {
			out = append(out, v.Name)
		}
	}
	return out
}

// domain returns the host's failure domain for a label, by the same rule as the metadata service.
func (h Host) domain(label string) string {
	switch {
	case label == "" || label == "host":
		return h.Name
	case h.Labels[label] != "":
		return h.Labels[label]
	}
	return "host=" + h.Name
}

// domainsFor counts the failure domains in which replicas of a volume can be placed.
func (w *Cluster) domainsFor(v Volume) (r domainCount) {
	if r, known := w.domainCounts[v.Domain]; known {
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
			if h.Up && !h.Drained && h.Away == "" && s.works() {
				serves[h.domain(v.Domain)] = true
			}
		}
	}
	if r.domains, r.all = len(serves), len(all); w.domainCounts != nil {
		w.domainCounts[v.Domain] = r
	}
	return r
}

// Short returns the volumes that need more failure domains than are in service, and a description
// of the number in service.
func (w *Cluster) Short() (names []string, in string) {
	for _, v := range w.Volumes {
		if r := w.domainsFor(v); r.domains < int(v.Replicas) {
			names, in = append(names, v.Name), r.String()
		}
	}
	return names, in
}

// offlineStores returns the stores that are unreachable, full or slow, by id.
func (w *Cluster) offlineStores(now time.Time) map[string]offlineStore {
	out := map[string]offlineStore{}
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			switch {
			case !h.Up:
				a := offlineStore{why: "host down", expected: h.Away != ""}
				if a.expected {
					a.why = "host in maintenance"
				}
				if h.LastSeenMs >= 0 {
					a.unixNs = now.Add(-time.Duration(h.LastSeenMs) * time.Millisecond).UnixNano()
				}
				out[s.ID] = a
			case !s.works():
				out[s.ID] = offlineStore{why: s.State}
			case s.Room != nil && *s.Room == 0:
				out[s.ID] = offlineStore{full: true}
			case s.slowIO:
				out[s.ID] = offlineStore{slow: true, why: "its disk is slow"}
			case s.stalled:
				out[s.ID] = offlineStore{slow: true, why: "its disk does not respond in time" + s.on()}
			}
		}
	}
	return out
}

func maintenanceHealth(h Host) Finding {
	return Finding{Severity: Notice, What: fmt.Sprintf("host %s is in maintenance until %s: it receives no new data", h.Name, h.Away), Means: "its replicas are not rebuilt elsewhere while it is down",
		Next: "`cairn host maintenance " + h.Name + " --end` ends the maintenance"}
}

// announced lowers a finding about a host to a notice if the host is in maintenance.
func (h Host) announced(f Finding) Finding {
	if h.Away != "" {
		f.Severity = Notice
		f.What += ", in maintenance until " + h.Away
	}
	return f
}

// Recovered describes the data that a volume may have lost in a forced recovery.
type Recovered struct {
	_ struct{} `doc:"a forced recovery whose loss nobody has acknowledged yet"`

	Time  string `json:"time" doc:"when it happened, in RFC 3339"`
	Who   string `json:"who" doc:"the user or machine that asked for it"`
	Token string `json:"token" doc:"token of the report that was accepted"`
	Loss  string `json:"loss" doc:"what may be lost"`
}

// LeftHealth reports data that has no in-sync replica and needs `cairn volume recover`, and the
// possible loss from an earlier recovery. If hopeless is true, no replica of the volume can resync
// automatically.
func LeftHealth(v Volume) (out []Finding, hopeless bool) {
	if r := v.Recovered; r != nil {
		out = append(out, Finding{Code: "volume-recovered", Severity: Warning, What: fmt.Sprintf("volume %s was recovered from out-of-sync replicas by %s", v.Name, r.Who), Since: r.Time, Means: r.Loss,
			Next: fmt.Sprintf("check its contents (fsck, or compare with a backup), then clear this finding with `cairn volume trust %s`", v.Name)})
	}
	hopeless = (v.Allocated > 0 || v.Trimmed) && len(v.Members) > 0 && !slices.ContainsFunc(v.Members, func(m Member) bool { return m.InSync })
	f := Finding{Code: "volume-needs-recovery", Severity: Critical, What: fmt.Sprintf("volume %s has no in-sync replica: all of its stores were damaged or went out of sync", v.Name), Means: "it cannot be read or written, and cannot resync automatically"}
	switch {
	case hopeless:
	case v.lost > 0:
		f.What = fmt.Sprintf("volume %s has %s without an in-sync replica: all their stores were damaged or went out of sync", v.Name, units.Count(int(v.lost), "chunk"))
		f.Means = "that part cannot be read or written, and cannot resync automatically"
	case v.assessed.GetNeedsRecovery():
		f.What = fmt.Sprintf("volume %s has chunks without an in-sync replica: all their stores were damaged or went out of sync", v.Name)
		f.Means = "that part cannot be read or written, and cannot resync automatically"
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
		f.Means += "; " + units.Some(older) + " may have been restored from an older image"
	}
	f.Next = fmt.Sprintf("start every host that has a replica; `cairn volume recover %s` then reports what remains and how to recover it", v.Name)
	if v.Holder != "" {
		f.Next += fmt.Sprintf(" (first stop its VM, or run `cairn volume detach %s --force`)", v.Name)
	}
	return append(out, f), hopeless
}

// noRoom reports whether a store is healthy except that its underlying file system is full.
func (s Store) noRoom() bool { return s.condition == pb.StoreUsage_NO_SPACE }

// works reports whether a store serves requests.
func (s Store) works() bool { return s.condition == pb.StoreUsage_OK || s.noRoom() }

// left returns the space available for new blocks, and the usage in percent, which is 100 when the
// store accepts no new data. A store counts as empty until it has reported to this leader.
func (s Store) left() (bytes, percent uint64) {
	if s.Room == nil {
		return s.Capacity, 0
	}
	if *s.Room == 0 {
		return 0, 100
	}
	return *s.Room, s.occupied() * 100 / (s.occupied() + *s.Room)
}

// occupied returns what the store's data counts against its capacity.
func (s Store) occupied() uint64 { return s.Live - s.Saved }

// noteData takes the amount of data from a report, which may be nil.
func (s *Store) noteData(u *pb.StoreUsage) {
	s.Live, s.Saved, s.Missing, s.spare = u.GetLiveBytes()+u.GetSavedBytes(), u.GetSavedBytes(), u.GetMissingBytes(), u.GetSpareBytes()
}

// RoomText formats the space available for new data, for a table.
func (s Store) RoomText() string {
	if s.Room == nil {
		return "-"
	}
	return ids.FormatSize(*s.Room)
}

// Measured reports whether Used and Live come from the store. A leader has no figures for one that has
// been down since its election.
func (s Store) Measured() bool { return s.Room != nil || s.Used > 0 }

// UsageText formats Used or Live.
func (s Store) UsageText(bytes uint64) string {
	if !s.Measured() {
		return "unknown"
	}
	return ids.FormatSize(bytes)
}

// Origin identifies the snapshot that a clone reads unwritten blocks from.
type Origin struct {
	_ struct{} `doc:"the snapshot from which a clone reads unwritten blocks"`

	VolumeID uint64 `json:"volumeId" doc:"ID of the volume"`
	Layer    uint32 `json:"layer" doc:"ID of the snapshot's layer"`
	Parting  bool   `json:"parting,omitempty" doc:"whether it belongs to another tenant, so that the clone is being flattened"`
}

// Cluster is the cluster as `cairn status -o json` shows it.
type Cluster struct {
	_ struct{} `doc:"the full status of the cluster"`

	Cluster   string     `json:"cluster" doc:"name of the cluster"`
	ClusterID string     `json:"clusterId,omitempty" doc:"random ID of the cluster, from state version 7 on"`
	Problems  []string   `json:"problems" doc:"one sentence for each problem"`
	Evidence  []Finding  `json:"evidence" doc:"the findings, worst first, including informational ones"`
	Meta      []MetaNode `json:"meta" doc:"the metadata nodes"`
	Hosts     []Host     `json:"hosts" doc:"the hosts"`
	Volumes   []Volume   `json:"volumes" doc:"the volumes"`
	Tenants   []Tenant   `json:"tenants" doc:"the tenants"`
	Work      []Work     `json:"work" doc:"running and recent tasks, resyncs and rebuilds"`

	Protection *Protection `json:"protection,omitempty" doc:"the protection policies; absent if there are none"`

	Deleted []Volume `json:"-"` // only while Draining

	VMs       []*pb.VM  `json:"-"`
	DownVMs   []DownVM  `json:"-"`
	Uncounted []Finding `json:"-"` // from VMAccounting

	Stranded []*pb.StrandedVM `json:"-"`

	Repositories, Networks int `json:"-"` // how many there are

	Tasks       []*pb.Task `json:"-"` // oldest first
	TasksPaused bool       `json:"-"` // the metadata was restored, and nobody has resumed them

	Keys *pb.Trust `json:"-"` // the cluster's list of credentials
	Open bool      `json:"-"` // authentication is off

	Unguarded []string   `json:"-"` // hosts that run VMs without a fencing agent
	Witnesses [][]string `json:"-"` // groups of hosts whose fencing agents vote, in addition to the metadata nodes

	Late time.Duration `json:"-"` // how long the oldest purge of a deleted volume is overdue
	Mark *pb.PoolMark  `json:"-"` // the last usage threshold that the event log recorded for the pool

	RebalancingOff bool          `json:"-"` // set only if Crowded
	ComparePeriod  time.Duration `json:"-"` // set only if ComparedLongAgo

	domainCounts map[string]domainCount // cached by label while Findings runs
}

// MetaNode is the observed state of a metadata node.
type MetaNode struct {
	_ struct{} `doc:"a metadata node"`

	ID        string `json:"id" doc:"its name"`
	Name      string `json:"name" doc:"name"`
	Member    string `json:"member" doc:"identifies its membership, which changes when it is added again"`
	Role      string `json:"role" doc:"voter, learner or none"`
	Addr      string `json:"addr" doc:"its API address"`
	State     string `json:"state" doc:"its Raft state, or unreachable"`
	Leader    bool   `json:"leader" doc:"whether it is the leader"`
	Term      uint64 `json:"term" doc:"its Raft term"`
	Applied   uint64 `json:"applied" doc:"index of the last command that it has applied"`
	StateHash string `json:"stateHash" doc:"hash of its state"`
	FreeBytes uint64 `json:"freeBytes" doc:"free space on its disk; 0 if that is unknown"`
	Knows     uint32 `json:"stateVersionKnown" doc:"highest state version that it supports; 0 if it is unreachable"`
	Uses      uint32 `json:"stateVersionInUse" doc:"state version of the cluster"`
	Detail    string `json:"detail,omitempty" doc:"why it is unreachable"`
	Heard     string `json:"lastHeard,omitempty" doc:"last contact of an unreachable node with the leader"`
	ClockMs   int64  `json:"clockMs" doc:"how far its clock is ahead of the answering node's"`
	Program   string `json:"program" doc:"the commit that it was built from; empty if that is unknown"`
	Dir       string `json:"dir,omitempty" doc:"its directory"`
	WriteMs   uint32 `json:"writeLatencyMs" doc:"write latency of its Raft log"` // of its Raft log; 0 if unknown or below a millisecond

	Tiebreaker bool `json:"tiebreaker,omitempty" doc:"whether it is the tiebreaker of a cluster with two hosts"` // unknown while the node is unreachable

	DivergedAt uint64 `json:"-"` // the command after which any node last saw it differ from the majority; 0 if none did

	BackupUnixNs  int64  `json:"-"` // of its newest automatic backup
	BackupProblem string `json:"-"`
	MissingFile   string `json:"-"` // an open file that was deleted or moved

	Retries                []*pb.Retry    `json:"-"`
	Deliveries             []*pb.Delivery `json:"-"`
	CertificateUntilUnixNs int64          `json:"-"`

	AuditTroubles []*pb.AuditTrouble `json:"-"`
	RunsAsRoot    string             `json:"runsAsRoot,omitempty" doc:"why it has not switched to its own user"`

	Version string     `json:"-"` // as in Daemon
	Refused []string   `json:"-"` // names or IP addresses that recently failed to authenticate
	Work    []*pb.Work `json:"-"`
}

// Host is the observed state of a host.
type Host struct {
	_ struct{} `doc:"a host, which stores data, serves volumes and runs VMs"`

	Name       string            `json:"name" doc:"name"`
	Up         bool              `json:"up" doc:"whether its heartbeats arrive"`
	Drained    bool              `json:"drained" doc:"whether it is being emptied"`
	Away       string            `json:"maintenanceUntil,omitempty" doc:"end of its maintenance"` // its replicas are not rebuilt elsewhere before this time
	LastSeenMs int64             `json:"lastSeenMs" doc:"age of its last heartbeat; -1 if the present leader has had none"`
	Data       string            `json:"dataAddr" doc:"address of its chunk server"`
	Control    string            `json:"controlAddr" doc:"address of its control service"`
	CPUs       uint32            `json:"cpus" doc:"number of CPUs for VMs"`
	Memory     uint64            `json:"memoryBytes" doc:"memory for VMs"`
	Stores     []Store           `json:"stores" doc:"its stores"`
	Labels     map[string]string `json:"labels" doc:"its labels, such as rack and zone"`
	Silent     bool              `json:"silent" doc:"whether it sends heartbeats but does not respond to the answering node"`
	ClockMs    int64             `json:"clockMs" doc:"how far its clock is ahead of the answering node's"` // how far its clock is ahead of this machine's; 0 if it does not respond
	Program    string            `json:"program" doc:"the commit that it was built from; empty if that is unknown"`

	AssignedCPUs   uint64 `json:"assignedCpus,omitempty" doc:"vCPUs of its running and paused VMs"`
	AssignedMemory uint64 `json:"assignedMemoryBytes,omitempty" doc:"memory of those VMs, with QEMU's overhead"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`

	DiskProblems []DiskProblem `json:"diskProblems,omitempty" doc:"configured disks that it does not use"`

	VMsOpen     string            `json:"vmsNotIsolated,omitempty" doc:"why its VMs are not isolated from it"`
	KeyTroubles []KeyTrouble      `json:"keyTroubles,omitempty" doc:"encryption keys that it cannot use"`
	VMsTrouble  string            `json:"vmsTrouble,omitempty" doc:"what its VMs cannot do because of the fencing agent"`
	Keys        map[string]string `json:"keys,omitempty" doc:"fingerprints of its encryption keys, by name"`

	WithoutKVM   string `json:"withoutKvm,omitempty" doc:"why it cannot use KVM"`
	platform     *pb.HostPlatform
	VMsRefused   bool   `json:"vmsRefused,omitempty" doc:"whether it starts no VM for that reason"`
	VMsUnlimited string `json:"vmsUnlimited,omitempty" doc:"why its VMs have no memory and process limits"`

	features  []string
	snapshots int         // attached here
	Version   string      `json:"-"` // as in Daemon
	WrongKeys []string    `json:"-"` // names in Keys that are not the cluster's keys
	Retries   []*pb.Retry `json:"-"` // start-up work that still fails

	AuditTroubles []*pb.AuditTrouble `json:"-"`

	Answers    bool  `json:"-"` // it responded to this machine
	GuardAway  bool  `json:"-"` // a majority of the metadata nodes has lost contact with its fencing agent
	downUnixNs int64 `json:"-"` // when the event log recorded that it went down
}

// Store is the observed state of a store.
type Store struct {
	_ struct{} `doc:"a store, which is a disk or file of a host"`

	ID          string  `json:"id" doc:"ID, which is never reused"`
	Host        string  `json:"host" doc:"name of the host"`
	Incarnation uint64  `json:"incarnation" doc:"number that changes when the store may have lost data"`
	Capacity    uint64  `json:"capacityBytes" doc:"space available for data"`
	Used        uint64  `json:"usedBytes" doc:"size of the segments in use"`
	Index       uint64  `json:"indexBytes,omitempty" doc:"disk space of its index, in addition to usedBytes; absent if the index is in the host's directory"`
	Live        uint64  `json:"liveBytes" doc:"size of the blocks that can still be read"`
	Saved       uint64  `json:"savedBytes,omitempty" doc:"the part of liveBytes that compression saves"`
	Missing     uint64  `json:"missingBytes,omitempty" doc:"space that it would lack if nothing compressed"`
	Room        *uint64 `json:"roomBytes,omitempty" doc:"space for new blocks; absent on an older host"`
	Class       string  `json:"class" enum:"fast,slow" doc:"slow is for cold data"`
	State       string  `json:"state" doc:"ok, down, or what is wrong"`
	Retired     bool    `json:"retired" doc:"whether it is being drained"`
	FillRate    int64   `json:"fillBytesPerSecond" doc:"recent growth of its usage"`
	WatchedMs   int64   `json:"watchedMs" doc:"period over which the growth was measured"`

	Disk
	Drives    []Drive `json:"drives,omitempty" doc:"health of the drives below it; absent without smartctl"`
	Successor string  `json:"replacedBy,omitempty" doc:"the store that receives its replicas"`
	ETag      string  `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`

	condition pb.StoreUsage_Condition `json:"-"` // unspecified if it is down

	below       bool   `json:"-"` // Room is limited by the underlying file system
	memory      bool   `json:"-"` // or by the host's memory_limit
	tableFull   bool   `json:"-"` // it takes no further volumes
	slowIO      bool   `json:"-"` // its disk works, but slowly
	stalled     bool   `json:"-"` // its disk has just had an overdue operation
	raw, usable uint64 `json:"-"` // 0 if not reported

	indexMove        string `json:"-"` // these three as in pb.StoreUsage
	indexMoveBlocked bool   `json:"-"`
	sideFilesError   string `json:"-"`

	fs      fileSystem `json:"-"`
	spare   uint64     `json:"-"` // the part of Room that it has allocated there already
	lacking uint64     `json:"-"` // the part of usable that fs does not have; see withinFileSystems
}

// ViewHost converts the metadata's record of a host.
func ViewHost(h *pb.HostState) Host {
	w := Host{Name: h.Host.Name, Up: h.Up, Drained: h.Host.Drained, LastSeenMs: h.LastSeenMs, Data: h.Host.DataAddr, Control: h.Host.ControlAddr,
		CPUs: h.Host.Cpus, Memory: h.Host.MemoryBytes, Labels: h.Host.Labels, Keys: h.Host.Wraps, WrongKeys: h.Host.WrongKeys, features: h.Host.Features, downUnixNs: h.ToldUnixNs, Stores: []Store{}}
	w.platform = h.Host.Platform
	w.ETag, _ = etag.Hash(etag.HostSettings(h)) // records hold nothing that JSON lacks
	w.GuardAway = time.Duration(h.GuardSilentMs)*time.Millisecond >= fence.Over
	if h.Host.AwayUntilUnixNs > 0 {
		w.Away = units.Time(h.Host.AwayUntilUnixNs)
	}
	if w.Labels == nil {
		w.Labels = map[string]string{}
	}
	for _, st := range h.Stores {
		v := Store{ID: fmt.Sprintf("%x", st.Store.Id), Host: st.Store.Host, Incarnation: st.Store.Incarnation, Class: state.ClassOf(st.Store),
			Capacity: st.Store.CapacityBytes, Used: st.Usage.GetUsedBytes(), State: StateOf(st.Usage), slowIO: st.Usage.GetSlowIo(),
			fs: fileSystemOf(st.Usage), below: st.Usage.GetRoomBelow(), tableFull: st.Usage.GetTableFull(), Retired: st.Store.Retired, FillRate: int64(st.FillBytesPerSecond), WatchedMs: st.WatchedMs}
		if v.noteData(st.Usage); st.Usage != nil {
			v.Room, v.memory, v.raw, v.usable = st.Usage.RoomBytes, st.Usage.RoomMemory, st.Usage.RawBytes, st.Usage.UsableBytes
			v.Index, v.indexMove, v.indexMoveBlocked, v.sideFilesError = st.Usage.IndexBytes, st.Usage.IndexMove, st.Usage.IndexMoveBlocked, st.Usage.SideFilesError
		}
		v.Capacity = max(v.Capacity, st.Usage.GetCapacityBytes()) // it may have grown
		v.Disk, v.Drives, v.Successor = DiskOf(st), ViewDrives(st.Usage), fmt.Sprintf("%x", st.Store.Successor)
		v.condition, v.stalled, v.ETag = st.Usage.GetCondition(), st.Usage.GetStalled(), etag.Of(st.Store)
		switch {
		case !st.Up && (!h.Up || v.State == "" || v.condition == pb.StoreUsage_OK):
			v.State, v.condition = "down", pb.StoreUsage_UNSPECIFIED
		case v.State == "":
			v.State, v.condition = "ok", pb.StoreUsage_OK
		}
		w.Stores = append(w.Stores, v)
	}
	return w
}

// Is formats the store's state for a table.
func (s Store) Is() string {
	if s.Retired {
		return s.State + ", retired"
	}
	return s.State
}

// Seen formats a host's state for a table.
func Seen(h Host) string {
	switch {
	case h.Up && h.Drained:
		return "up, drained"
	case h.Up && h.Away != "":
		return "up, in maintenance"
	case h.Up:
		return "up"
	case h.LastSeenMs < 0:
		return "down: no heartbeat since the metadata leader was elected"
	}
	down := "down"
	if h.Away != "" {
		down = "in maintenance, down"
	}
	return fmt.Sprintf("%s for %v", down, (time.Duration(h.LastSeenMs) * time.Millisecond).Round(time.Second))
}

// HostWait is the timeout for one host's status, and HostsAtOnce the number of hosts that are
// queried concurrently.
const (
	HostWait    = 2 * time.Second
	HostsAtOnce = 64
)

// Fresh updates the stores from the host's own reply. The metadata's figures date from the last
// heartbeat, and a new leader has none before the first heartbeat.
func (h *Host) Fresh(st *pb.HostStatusReply) {
	h.snapshots = int(st.GetAttachedSnapshots())
	h.DiskProblems = viewDiskProblems(st.GetDiskProblems())
	for _, u := range st.GetStores() {
		for i := range h.Stores {
			if s := &h.Stores[i]; s.ID == fmt.Sprintf("%x", u.Store) && u.CapacityBytes > 0 {
				s.noteData(u)
				s.Capacity, s.Used, s.Room, s.below = u.CapacityBytes, u.UsedBytes, u.RoomBytes, u.RoomBelow
				s.memory, s.raw, s.usable, s.tableFull, s.fs = u.RoomMemory, u.RawBytes, u.UsableBytes, u.TableFull, fileSystemOf(u)
			}
		}
	}
}

// ExitCode returns the exit status of `cairn status --exit-code`. A nil cluster, whose state could
// not be read, gives 3.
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

// FormatTags formats tags or labels as one line.
func FormatTags(tags map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(tags)) {
		out = append(out, units.Shown(k)+"="+units.Shown(tags[k]))
	}
	return strings.Join(out, " ")
}

// QoS holds a volume's limits and reservations; 0 means none.
type QoS struct {
	_ struct{} `doc:"the limits and reservations of a volume"`

	IOPS         uint64 `json:"iopsMax" doc:"IOPS limit of a volume; 0 for none"`
	Bandwidth    uint64 `json:"bytesPerSecondMax" doc:"throughput limit of a volume; 0 for none"`
	BurstMs      uint32 `json:"burstMs" doc:"time for which I/O may burst above the limit"`
	MinIOPS      uint64 `json:"iopsMin" doc:"IOPS reservation; 0 for none"`
	MinBandwidth uint64 `json:"bytesPerSecondMin" doc:"throughput reservation; 0 for none"`
}

// burstOf returns how long I/O may burst above the limit.
func burstOf(q *QoS) time.Duration {
	if q.BurstMs == 0 {
		return time.Second
	}
	return time.Duration(q.BurstMs) * time.Millisecond
}

// Member is a store that holds replicas of a volume.
type Member struct {
	_ struct{} `doc:"a store with replicas of a volume"`

	Store       string `json:"store" doc:"ID of the store"`
	Host        string `json:"host" doc:"name of the host"`
	InSync      bool   `json:"inSync" doc:"whether the replica has all acknowledged writes"`
	State       string `json:"state" doc:"such as in-sync, out, joining or diverged"`
	JoinedBytes uint64 `json:"joinedBytes" doc:"bytes sent by the current or last resync"`
	LeftMs      int64  `json:"leftMs,omitempty" doc:"estimated time until it is complete; 0 if that is unknown"`
	LeftBytes   uint64 `json:"leftBytes,omitempty" doc:"bytes that remain to be copied"`
	Rate        uint64 `json:"bytesPerSecond,omitempty" doc:"average rate so far"`
	Caught      uint64 `json:"caughtUpPercent,omitempty" doc:"progress of its resync"`
	LiveBytes   uint64 `json:"liveBytes" doc:"size of the blocks that can still be read"`
	BadBlocks   uint64 `json:"badBlocks" doc:"blocks that it cannot read now"` // currently unreadable; set only by `cairn status`
	OutSince    string `json:"outSince,omitempty" doc:"when it went out of sync"`
	OutUnixNs   int64  `json:"-"`
	Older       bool   `json:"-"` // its store may have been restored from an older image
}

// Tenant is a tenant's usage and quotas.
type Tenant struct {
	_ struct{} `doc:"a tenant's usage and quotas; a quota of 0 is none"`

	Name          string `json:"name" doc:"name"`
	Volumes       uint64 `json:"volumes" doc:"number of volumes, including deleted ones"`
	Logical       uint64 `json:"logicalBytes" doc:"sum of the volumes' sizes"` // sum of volume sizes, including deleted volumes
	LogicalQuota  uint64 `json:"logicalQuotaBytes" doc:"quota for the total size of its volumes"`
	CPUQuota      uint32 `json:"cpuQuota" doc:"quota for the vCPUs of running and queued VMs"`
	MemoryQuota   uint64 `json:"memoryQuotaBytes" doc:"quota for the memory of running and queued VMs"`
	Physical      uint64 `json:"physicalBytes" doc:"size of its allocated chunks, counting every replica"`
	PhysicalQuota uint64 `json:"physicalQuotaBytes" doc:"quota for physicalBytes and storedBytes"`
	Deleted       uint64 `json:"deletedBytes" doc:"the part of logicalBytes that deleted volumes use"`

	Stored        *uint64 `json:"storedBytes,omitempty" doc:"its data on the stores, with replicas and snapshots; absent if it is not measured"`
	VolumeQuota   uint64  `json:"volumeQuota" doc:"quota for the number of volumes"`
	Snapshots     uint64  `json:"snapshots" doc:"number of snapshots"`
	SnapshotQuota uint64  `json:"snapshotQuota" doc:"quota for the number of snapshots"`
	VMs           uint64  `json:"vms" doc:"number of VMs, including stopped and deleted ones"`
	VMCountQuota  uint64  `json:"vmQuota" doc:"quota for the number of VMs"`
	MaxIOPS       uint64  `json:"iopsMax" doc:"IOPS limit of a volume; 0 for none"`                 // for each volume
	MaxBandwidth  uint64  `json:"bytesPerSecondMax" doc:"throughput limit of a volume; 0 for none"` // for each volume
	Key           string  `json:"encryptedWith,omitempty" doc:"key that encrypts its new volumes"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// VMQuota formats the tenant's vCPU and memory quotas.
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

// OfQuota formats usage as "used of quota (percent)".
func OfQuota(n, quota uint64) string {
	if quota == 0 {
		return ids.FormatSize(n)
	}
	return fmt.Sprintf("%s of %s (%d %%)", ids.FormatSize(n), ids.FormatSize(quota), n*100/quota)
}
