// Package sim is a deterministic simulator. It runs a whole cairn cluster on one goroutine in
// virtual time, from one event queue and one seed.
//
// It drives the production cores: the chunk/volume engine, chunk/store on a crashable disk, the
// meta/state machine, the leader's decisions and the placer. It injects faults around them ([Kind]
// lists the faults and the fair combinations), checks guarantees P1 to P8 after every step, then
// heals the cluster and checks that it converges. It reimplements nothing that it tests, opens no
// socket and reads no clock. Tests with real processes are in chaos/cluster.
//
// The same [Config] gives the same Result.Hash on every machine and in every run; a test enforces
// this.
//
// # Files
//
//	world.go           the event queue and the state hash
//	disk.go            a disk: chunk/disk.Mem with latency, hangs, errors and corruption
//	disk_image.go      disks restored from old images
//	sick_disk.go       disks that fail reads, hang or are slow for a while
//	system_disk.go     system disks that are full, read-only or slow for a while
//	sick_run.go        injecting those faults
//	sick_checks.go     the invariants of runs with sick disks
//	healing_run.go     runs with failures that never end
//	healing_faults.go  those failures
//	healing_checks.go  the invariant that the cluster heals itself
//	healing_host.go    whole heartbeats, maintenance sessions and the leader's repairs
//	full_disk.go       stores without free space
//	store_node.go      a chunk server process with its connections and its store
//	store_index.go     where a store's index is; moving, damaging and rebuilding it
//	store_growth.go    stores that grow while they serve
//	compression.go     stores that compress, and their invariants
//	rescue.go          what can be read from the disk of a stopped store
//	gc.go              the stores' garbage collection
//	link.go            a connection: ordered, cut at any request, stalled in one direction
//	gateway.go         the gateway process, as chunk/gateway in virtual time
//	meta_service.go    the metadata service: one log and changing leaders
//	meta_client.go     its client: sequence numbers, retries, unknown outcomes
//	meta_restore.go    restoring the metadata from a backup
//	controller.go      the operator, who keeps the volume attached
//	snapshot.go        snapshots and rollbacks
//	group_snapshot.go  atomic snapshots of two volumes
//	rotation.go        rotating snapshots, and merges
//	clone.go           clones
//	image_cache.go     a host's cache of what clones read from their origins
//	backup.go          the block lists that backups copy
//	resize.go          growing and shrinking the volume
//	quota.go           the accounting of trimmed chunks
//	encryption.go      encrypted volumes; no nonce is reused with a key
//	rekey.go           key rotation, including interrupted rotations
//	vms.go             VMs and their invariants
//	vm_host.go         a host's VM supervisor and simulated machines
//	tasks.go           tasks, their faults and their invariants
//	task_worker.go     the worker that runs one attempt of a task
//	protection.go      policies, retention, backups and sweeps, which are in package protection
//	coroutine.go       blocking production code
//	workload.go        the clients, which write unique values
//	values.go          the bytes of those values
//	large_requests.go  requests up to the protocol's limits, and the bound on what is in flight
//	register.go        checks of ordering and durability (P1, P2, P3) per block
//	checker.go         the other guarantees, and convergence
//	fault_plan.go      fault kinds, fairness rules and plans
//	injector.go        injecting and healing faults
package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Config describes a run.
type Config struct {
	Seed   uint64
	Steps  int     // client operations; 0: 2,000
	Faults []Fault // nil: drawn from the seed; empty: none
	Trace  bool    // record events in Result.Trace
	// Compress lets some of the stores compress, and varies how well the clients' blocks do.
	Compress bool
	shape    *shape // nil: drawn from the seed
	unfair   bool   // also inject unfair faults, for a run that must fail
}

// Result is the outcome of a run.
type Result struct {
	Config  Config
	Shape   string  // description of the cluster
	Faults  []Fault // the planned faults
	Hash    uint64
	Stats   Stats
	Failure *Failure // nil if all guarantees held
	Trace   []Line

	reached map[string]int // see world.reached
}

// Failure is a violated guarantee.
type Failure struct {
	Guarantee string // P1 to P8, "converge", "heal", "bound", "space", "quota", "task", "backup" or "retention"
	At        time.Duration
	Text      string
}

// Stats counts what a run did.
type Stats struct {
	Events                                uint64
	Begun                                 int // client operations
	Ops                                   int // client operations that succeeded
	Unknown                               int // never completed, or failed because the session ended
	Refused                               int // failed with a permitted error
	Confirmed                             int // reads that succeeded without a lease
	Attaches                              int
	Moves                                 int // completed moves of chunk replicas to another store
	Shakes                                int // power losses that may lose unflushed writes
	Snapshots, Deleted, Rollbacks, Merged int
	MergedDown, MergedAway                int // merges downward; merges while a member was out of sync
	Clones, Flat, CloneOps                int // clones created; clones flattened; successful operations on clones
	Shown                                 int // successful snapshot reads
	Backups, Resized, TailOps             int // diff listings; size changes; operations on the added range
	Sealed, Rekeyed                       int // encrypted blocks sent, including resends; key rotations
	RekeysCut                             int // deliberately interrupted key rotations
	Groups, Restores                      int // group snapshots; metadata restores
	Virtual                               time.Duration
	Faults                                map[Kind]int
	Pairs                                 map[[2]Kind]int // the second fault started while the first was active
}

// Run runs one seed.
func Run(cfg Config) *Result {
	cfg.Steps = cmp.Or(cfg.Steps, 2000)
	w := newWorld(cfg)
	w.play()
	w.stats.Virtual, w.stats.Begun = w.now, w.load.begun
	shape := w.shape.String()
	if cfg.Compress {
		shape += ", compression"
	}
	if w.protects() {
		shape += ", backup policies"
		w.protect()
	}
	r := &Result{Config: cfg, Shape: shape, Faults: w.faults.plan, Hash: w.hash, Stats: w.stats, Failure: w.failed, Trace: w.traces, reached: w.reached}
	w.endProcesses()
	for _, n := range w.nodes {
		if n.disk.mem.Size() == diskBytes+growthBytes {
			mems.Put(n.disk.mem)
		}
	}
	return r
}

// healWithin is the virtual time in which a healed cluster must complete every operation and resync
// every member.
const healWithin = 90 * time.Second

// play runs the phases: workload under faults, healing, and a final power cut.
func (w *world) play() {
	w.boot()
	w.faults.begun(0)
	if w.healing != nil {
		w.healing.play()
		return
	}
	if !w.runUntil(time.Hour, w.load.over) {
		w.violate("P7", "the workload has not finished after %v of virtual time: %d of %d operations started; %s", w.now, w.load.begun, w.cfg.Steps, w.picture())
		return
	}
	w.faults.heal()
	for _, n := range w.nodes {
		n.exposeIndexDamage()
	}
	if w.sick != nil {
		w.sick.checkOverwrites()
	}
	w.withoutRoom()
	for _, n := range w.nodes {
		w.operator.drain(n, false)
	}
	w.tasks.finish()
	if w.sick != nil {
		w.sick.awaitRepairs()
	}
	w.converge("healed")
	w.faults.over = true
	w.everythingRead()
	if w.shape.imageCache {
		w.recoverUnderCaches()
	}
	if w.vms != nil {
		w.vms.loseHost()
	}
	if w.restoreMetadata(); !w.awaitsRecovery() {
		w.lastCut()
		w.compression.checkAtRest()
	}
	w.finish()
}

// converge waits until the cluster is healthy.
func (w *world) converge(when string) {
	if w.failed != nil {
		return
	}
	if !w.runUntil(w.now+healWithin, w.healthy) {
		w.violate("converge", "%s: the cluster is not healthy after %v: %s", when, healWithin, w.picture())
	}
}

// lastCut cuts all power right after a flush and reads every block again, which checks durability
// (P2) for the whole volume.
func (w *world) lastCut() {
	if w.failed != nil || !w.load.flushed() {
		return
	}
	for _, n := range w.nodes {
		n.powerLoss(w.rng.IntN(101))
	}
	for _, g := range w.gates {
		g.kill()
	}
	for _, n := range w.nodes {
		n.start()
	}
	for _, g := range w.gates {
		g.start()
	}
	w.converge("after the last power cut")
	w.everythingRead()
}

// everythingRead reads the volume, its snapshots, its clones, its added range and the results of
// tasks once more.
func (w *world) everythingRead() {
	w.check.allRead()
	w.check.equal()
	w.check.allShown()
	w.clonesRead()
	w.tail.read()
	w.large.read()
	w.tasks.readResults()
	w.check.chargesSettle()
}

// finish mixes the final state into the hash.
func (w *world) finish() {
	if w.failed == nil {
		w.check.followers()
	}
	w.mix(w.meta.hash())
	for _, n := range w.nodes {
		w.mix(n.digest())
	}
}

// healthy reports whether the volume is being served, every member is in sync, no operation is
// pending, and no process is about to restart because of a disk failure.
func (w *world) healthy() bool {
	if w.now <= w.faults.failedUntil || slices.ContainsFunc(w.gates, func(g *gateway) bool { return g.attaching }) { // the volume is about to move
		return false
	}
	a := w.operator.serving()
	if a != nil && w.faults.healed && (a.rekeying || a.doomed || a.e.Info().InFlight > 0) { // a rekey has its own writes and faults
		return false
	}
	return a != nil && a.allInSync() && w.load.idle() && w.tail.idle() && w.large.idle() && w.meta.idle() && w.settled(a) && (w.vms == nil || w.vms.well)
}

// picture describes the state of the cluster for a failure message.
func (w *world) picture() string {
	out := w.meta.picture()
	for _, n := range w.nodes {
		out += "\n  " + n.picture()
	}
	for _, g := range w.gates {
		out += "\n  " + g.picture()
	}
	if w.vms != nil {
		out += w.vms.picture()
	}
	return out + fmt.Sprintf("\n  load: %d started, %d outstanding", w.load.begun, w.load.outstanding())
}

// FaultCount returns the number of injected faults.
func (s *Stats) FaultCount() int {
	n := 0
	for _, k := range s.Faults {
		n += k
	}
	return n
}

// canRepair reports whether there are enough hosts to give every chunk all its replicas, assuming
// that no host is drained.
func (w *world) canRepair() bool {
	return int(w.meta.volume().GetReplicas()) <= len(w.gates)
}

// settled reports whether all snapshot work has finished. In runs with corruption it ignores
// merges, because a corrupt block keeps its layer from being merged until it is repaired.
func (w *world) settled(a *attachment) bool {
	if slices.ContainsFunc(w.gates, func(g *gateway) bool { return len(g.views)+len(g.sides) > 0 }) {
		return false
	}
	return (w.shape.rot || !a.e.Info().Merging) && !w.operator.rolling && !w.operator.busy()
}
