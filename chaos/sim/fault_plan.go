// This file defines the fault kinds and draws a run's cluster shape and fault plan from its seed.

package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Kind is a kind of fault or operator action.
//
// Any fault may occur at any time and in combination with any other, with the following fairness
// rules. They exclude cases that no protocol survives or that would only show known limits:
//
//   - The loss of a disk (Amnesia) requires, for every chunk, another in-sync member that has kept
//     its power and its disk. No other store fault may be in progress, or start before that store
//     is in sync again. P2 and P3 cover the loss of all in-sync replicas but one.
//   - The same holds for the loss of all disks but one (Survivor), which happens immediately after
//     a completed flush while no membership change is in progress. If the survivor is in sync and
//     has not lost power since, it holds all flushed data, even if it now loses power too (P2).
//   - Silent corruption (BitFlip, LostWrite, Misdirected) affects one store per run, the victim,
//     and only with at least three replicas. Faults that take another store out then occur one at a
//     time, while all stores are in sync, because a block whose only replica is corrupted is lost.
//     A victim that no longer opens gets an empty disk. So does a victim that restarts and detects
//     no damage: corruption at the end of its log looks like an unacknowledged tail, and only a
//     scrub can tell the two apart.
//   - If all in-sync replicas of a chunk lose power, even one after the other, unflushed writes may
//     be lost (P3). The checker then expects the last durable value or a later one, and the same
//     value on every later read.
//   - Unflushed writes may also be lost if one replica loses power while the exclusion of all
//     others is being committed, because the exclusion was requested while that replica was
//     serving.
//   - After a failed write or sync, a store's disk is unusable until its process restarts.
//   - Clock rates differ by up to 5 %, and clocks never step (CLOCK_BOOTTIME).
//   - Drain leaves at least as many hosts as the volume has replicas; otherwise no chunk could be
//     allocated.
//   - Detached clones are not repaired, so no disk is lost (Amnesia, Survivor) while a clone has
//     blocks of its own, and runs with corruption have no clones. VM disks are not repaired either,
//     so runs with VMs lose no disk.
//   - Only a snapshot that has been read completely is cloned or rolled back to, so that the
//     expected content is known.
//   - Copies leaves a volume at least two replicas, or three in runs with corruption.
//   - A disk restored from an old image (OldCopy) counts as lost once it is detected, so the
//     conditions for Amnesia apply. A store that was killed and is restored to a state after its
//     last mark is not detected, and the simulator does not expect it to be.
//   - The metadata is not restored (MetaRestore) in runs with corruption, VMs or resizes, because
//     the backup has its own VMs and its own volume size. Nor are the system disks reverted (SystemRevert)
//     in runs with corruption or VMs.
//   - Runs with tasks lack the faults in notWithTasks.
//   - In runs with sick disks, a block is corrupted permanently only on one disk, and only while it has
//     another replica in sync, which is not given up for being offline. All other faults of such
//     disks pass.
//   - An index is damaged on purpose only in runs without corruption, because its rebuild needs the log.
type Kind string

// The fault kinds. Their values appear in replay files.
const (
	Reset       Kind = "reset"      // a connection breaks
	Partition   Kind = "partition"  // no traffic passes between a gateway and a store
	MuteStore   Kind = "mute-store" // a store's replies to a gateway do not arrive
	DeafStore   Kind = "deaf-store" // a gateway's requests to a store do not arrive
	SlowNet     Kind = "slow-net"   // added latency in both directions
	KillStore   Kind = "kill-store" // kill -9, restarted after a while
	KillGate    Kind = "kill-gate"
	KillHost    Kind = "kill-host"   // store and gateway of one host
	KillAll     Kind = "kill-all"    // every process of every host
	PowerHost   Kind = "power-host"  // a host loses power
	PowerAll    Kind = "power-all"   // all hosts lose power
	PowerFlush  Kind = "power-flush" // all hosts lose power just as a flush completes
	Survivor    Kind = "survivor"    // after a flush, all in-sync disks but one are lost; that one loses power
	PauseStore  Kind = "pause-store" // SIGSTOP
	PauseGate   Kind = "pause-gate"
	SlowDisk    Kind = "slow-disk"    // every operation takes longer
	HangDisk    Kind = "hang-disk"    // nothing completes
	DiskError   Kind = "disk-error"   // one write or sync fails; the store is restarted later
	FullDisk    Kind = "full-disk"    // other data fills a store, possibly until all other faults end
	LeaderFalls Kind = "leader-falls" // the metadata leader fails; another is elected later
	Isolate     Kind = "isolate"      // a host is cut off from all others; its volume is taken over
	CutMeta     Kind = "cut-meta"     // a gateway cannot reach the metadata service
	Echo        Kind = "echo"         // metadata requests are duplicated for a while
	Takeover    Kind = "takeover"     // the volume is attached elsewhere while the old writer still runs
	Handover    Kind = "handover"     // the volume is detached, then attached elsewhere
	Amnesia     Kind = "amnesia"      // a store comes back empty
	OldCopy     Kind = "old-copy"     // a store's disk and index files are restored from an old image
	BitFlip     Kind = "bit-flip"     // a bit changes on a disk
	LostWrite   Kind = "lost-write"   // the disk acknowledges a write and drops it
	Misdirected Kind = "misdirected"  // the disk writes to the wrong offset
	HandOver    Kind = "hand-over"    // the writer hands the volume to another host in one log entry
	Drain       Kind = "drain"        // a host is drained, and later resumed
	Copies      Kind = "copies"       // the volume's replica count changes
	Snapshot    Kind = "snapshot"     // a snapshot is taken and read
	Look        Kind = "look"         // a snapshot is read
	Remove      Kind = "remove"       // a snapshot is deleted
	Clone       Kind = "clone"        // a snapshot is cloned, and the clone is used
	Use         Kind = "use"          // a clone is attached and used
	Drop        Kind = "drop"         // a clone is deleted
	Hint        Kind = "wish"         // the scheduler suggests moving a replica
	RollBack    Kind = "roll-back"    // the volume is rolled back to a snapshot
	Undelete    Kind = "undelete"     // a clone is deleted and undeleted
	Backup      Kind = "backup"       // the difference between two snapshots is listed
	Resize      Kind = "resize"       // the volume grows or shrinks, or a shrink is undone

	GroupSnapshot Kind = "group-snapshot" // the volume and a clone are snapshotted atomically
	Rotate        Kind = "rotate"         // a snapshot is taken, and the oldest are deleted
	MetaRestore   Kind = "meta-restore"   // the metadata is backed up, and restored after the workload ends
	SystemRevert  Kind = "system-revert"  // the same with a snapshot of the system disks, and nobody says so
)

type weight struct {
	kind Kind
	n    int
}

// weights holds the relative frequency of each fault.
var weights = []weight{
	{Reset, 10}, {Partition, 5}, {MuteStore, 4}, {DeafStore, 4}, {SlowNet, 3}, {KillStore, 10}, {KillGate, 6}, {KillHost, 6}, {KillAll, 2},
	{PowerHost, 8}, {PowerAll, 3}, {PowerFlush, 4}, {Survivor, 4}, {PauseStore, 5}, {PauseGate, 5}, {SlowDisk, 3}, {HangDisk, 4}, {DiskError, 3}, {FullDisk, 2},
	{LeaderFalls, 6}, {Isolate, 6}, {CutMeta, 4}, {Echo, 2}, {Takeover, 6}, {Handover, 3}, {Amnesia, 3}, {OldCopy, 4}, {BitFlip, 4}, {LostWrite, 2}, {Misdirected, 2},
	{Drain, 4}, {Copies, 3}, {HandOver, 4},
}

// operations holds the relative frequency of each snapshot operation. Their number is independent
// of the number of faults.
var operations = []weight{{Snapshot, 8}, {Look, 4}, {Remove, 5}, {RollBack, 2}, {Clone, 3}, {Use, 5}, {Drop, 2}, {Hint, 3}}

// upkeep holds maintenance operations. They are drawn last, so that the rest of a seed's plan does
// not depend on them.
var upkeep = []weight{{Undelete, 2}, {Backup, 3}, {Resize, 5}}

// Kinds lists all fault kinds.
func Kinds() []Kind {
	var ks []Kind
	for _, x := range slices.Concat(weights, operations, upkeep) {
		ks = append(ks, x.kind)
	}
	return append(ks, GroupSnapshot, Rotate, MetaRestore, SystemRevert)
}

// Fault is one planned fault. The meaning of its numbers depends on Kind.
type Fault struct {
	At   int // number of the client operation that triggers the fault
	Kind Kind
	Host int           // index of the store or gateway
	Gate int           // the other end of a connection
	For  time.Duration // duration
	Arg  uint64        // percentage of unsynced data to keep, disk offset, etc.
}

// String formats the fault as a line of a replay file. ParseFault is its inverse.
func (f Fault) String() string {
	return fmt.Sprintf("%6d  %-12s host %d  gate %d  for %-8s arg %d", f.At, f.Kind, f.Host+1, f.Gate+1, f.For, f.Arg)
}

// ParseFault parses the output of Fault.String.
func ParseFault(s string) (Fault, error) {
	var f Fault
	var span string
	if _, err := fmt.Sscanf(s, "%d %s host %d gate %d for %s arg %d", &f.At, &f.Kind, &f.Host, &f.Gate, &span, &f.Arg); err != nil {
		return f, fmt.Errorf("fault %q: %w", s, err)
	}
	if !slices.Contains(Kinds(), f.Kind) {
		return f, fmt.Errorf("fault %q: unknown kind %q", s, f.Kind)
	}
	f.Host, f.Gate = f.Host-1, f.Gate-1
	var err error
	f.For, err = time.ParseDuration(span)
	return f, err
}

// shape describes the cluster and workload that are drawn from the seed.
type shape struct {
	hosts, replicas int
	local           bool // gateway and store of a host are one process
	rot             bool // the victim's disk corrupts data, so a block may have no good replica
	victim          int
	busy            int           // faults per 1,000 operations
	cuts            int           // snapshot operations per 1,000 operations
	flushes         int           // per 100 operations
	zeros           int           // per 100 writes
	grace           time.Duration // a member that is offline for longer is rebuilt elsewhere
	vms             bool          // the run has VMs, which the leader manages
	sealed          bool          // the volume is encrypted
	thick           bool          // the volume's space is reserved; only in runs with compression

	// No seed draws these; only tests set them.
	size       uint64        // of the volume; 0: volumeBytes
	quota      bool          // the volume's tenant has a physical quota
	tasks      bool          // the run has tasks; it cannot have VMs or corruption too
	inPlace    bool          // some of the tasks are restores in place
	sick       bool          // the run has sick disks; it cannot have VMs, tasks or rot too
	healing    *healingPlan  // hosts have several disks, and failures never end; excludes VMs, tasks, sick and rot
	snapshots  int           // at a time; 0: fewSnapshots
	imageCache bool          // clones read through their host's image cache
	largeDisks bool          // twice the usual size
	fewLayers  bool          // one host limits the volume to wire.FewLayers layers
	large      bool          // the run has large requests; it cannot have resizes, rollbacks or power losses too
	leaseless  bool          // the hosts' fencing agents have stopped, so renewals bring no lease
	think      time.Duration // mean pause between a client's operations, of which one is in flight; 0: drawn
}

func (s shape) String() string {
	out := fmt.Sprintf("%d hosts, %d replicas, %d faults per 1,000 operations", s.hosts, s.replicas, s.busy)
	if s.grace < time.Minute {
		out += fmt.Sprintf(", rebuild after %v", s.grace)
	}
	if s.cuts > 0 {
		out += fmt.Sprintf(", %d snapshot operations", s.cuts)
	}
	if s.vms {
		out += ", VMs"
	}
	if s.sealed {
		out += ", encrypted"
	}
	if s.thick {
		out += ", thick"
	}
	if s.local {
		out += ", gateway and store share a process"
	}
	if s.rot {
		out += fmt.Sprintf(", store-%d corrupts data", s.victim+1)
	}
	return out
}

func drawShape(r *rand.Rand) shape {
	s := shape{hosts: 3 + r.IntN(2), replicas: 3, local: r.IntN(2) == 0, busy: []int{2, 8, 20, 40}[r.IntN(4)]}
	switch r.IntN(8) {
	case 0:
		s.replicas = 2
	case 1:
		s.replicas = 1
	case 2:
		s.hosts, s.replicas = 5, 5
	}
	s.flushes = []int{0, 2, 9, 25}[r.IntN(4)]
	s.zeros = []int{2, 10, 40}[r.IntN(3)]
	s.rot = s.replicas >= 3 && r.IntN(5) == 0
	s.victim = r.IntN(s.hosts)
	s.grace = []time.Duration{time.Second, 3 * time.Second, time.Hour}[r.IntN(3)]
	if s.grace < time.Hour && r.IntN(2) == 0 {
		s.hosts++ // a spare host to rebuild on
	}
	s.cuts = []int{0, 4, 10, 20}[r.IntN(4)]
	return s
}

// drawFaults plans a run's faults.
func drawFaults(r *rand.Rand, s shape, steps int) []Fault {
	plan := []Fault{}
	for range steps * s.busy / 1000 {
		kind := drawKind(r, weights)
		at := 1 + r.IntN(steps)
		if len(plan) > 0 && r.IntN(3) == 0 { // cluster some faults in time
			at = min(plan[len(plan)-1].At+r.IntN(3), steps)
		}
		f := Fault{At: at, Kind: kind, Host: r.IntN(s.hosts), Gate: r.IntN(s.hosts), Arg: r.Uint64N(1 << 40)}
		switch r.IntN(4) {
		case 0:
			f.For = time.Duration(1+r.IntN(50)) * time.Millisecond
		case 1, 2:
			f.For = time.Duration(50+r.IntN(1500)) * time.Millisecond
		default:
			f.For = time.Duration(1500+r.IntN(8000)) * time.Millisecond
		}
		if (kind == Amnesia || kind == PowerHost) && r.IntN(2) == 0 {
			f.For = time.Millisecond // too short to be detected in time
		}
		if isRot(kind) {
			if !s.rot {
				continue
			}
			f.Host = s.victim
		}
		plan = append(plan, f)
	}
	for range steps * s.cuts / 1000 {
		plan = append(plan, Fault{At: 1 + r.IntN(steps), Kind: drawKind(r, operations), Host: r.IntN(s.hosts), Arg: r.Uint64N(1 << 40)})
	}
	for range steps * s.cuts / 1500 {
		plan = append(plan, Fault{At: 1 + r.IntN(steps), Kind: drawKind(r, upkeep), For: time.Duration(r.IntN(3000)) * time.Millisecond, Arg: r.Uint64N(1 << 40)})
	}
	for range steps * s.cuts / 5000 {
		plan = append(plan, Fault{At: 1 + r.IntN(steps), Kind: GroupSnapshot, Arg: r.Uint64N(1 << 40)})
	}
	if !s.rot && !s.vms && r.IntN(3) == 0 {
		plan = slices.DeleteFunc(plan, func(f Fault) bool { return f.Kind == Resize })
		first, second := r.IntN(steps), r.IntN(steps)
		kind := []Kind{MetaRestore, SystemRevert}[first%2]
		plan = append(plan, Fault{At: first, Kind: kind}, Fault{At: second, Kind: kind})
	}
	if s.cuts > 0 {
		plan = append(plan, drawRotations(r, s, steps)...)
	}
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return plan
}

func drawKind(r *rand.Rand, ws []weight) Kind {
	total := 0
	for _, x := range ws {
		total += x.n
	}
	k := r.IntN(total)
	for _, x := range ws {
		if k -= x.n; k < 0 {
			return x.kind
		}
	}
	return ""
}

func isRot(k Kind) bool { return k == BitFlip || k == LostWrite || k == Misdirected }

// takesOut reports whether a fault may make a store unresponsive or lose data. A gateway fault also
// hits the store if both share a process.
func (s shape) takesOut(k Kind) bool {
	switch k {
	case KillGate, PauseGate:
		return s.local
	case Reset, SlowNet, LeaderFalls, CutMeta, Echo, Takeover, Handover, FullDisk, Drain, Copies, HandOver, Snapshot, Rotate, Look, Remove, RollBack, Clone, Use, Drop, Hint, Undelete, Backup, Resize, GroupSnapshot, MetaRestore, SystemRevert, startScrub:
		return false
	}
	return !isRot(k)
}
