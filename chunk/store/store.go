// Package store keeps the chunks of one disk in a log of segments. Nothing is overwritten in place,
// every block carries the checksum that its gateway computed, and the index can be rebuilt from the
// log.
//
// A [Store] implements the requests of proto/wire on a disk.Disk: fencing by epoch, the rule that
// the highest version of a block wins, flushes, recovery, compaction and compression. It has no goroutines,
// sockets or clock of its own. The caller drives it with [Store.Submit] and [Store.Step]. It knows
// nothing about other replicas, and never retries a write or a sync.
//
// layout.go describes the on-disk format, and submit.go the path of a request. An "opening" is the
// period from one call of [Open] to the end of that process's use of the store. A "mark" in the
// index is an entry without data: a tombstone, a hole or poison.
package store

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Format holds the parameters of a new store.
type Format struct {
	ID           ids.StoreID
	Incarnation  ids.Incarnation
	Cluster      string // name of its cluster, ≤ 128 bytes
	SegmentBytes int64  // 0 selects 64 MiB, or less on a small disk

	Fill Fill // the level that the store will be used at
	Eras bool // selects format 7; see ExcludeOldReleases
}

// Config holds the parameters of Open. The caller owns the disk and closes it after Close.
type Config struct {
	Disk       disk.Disk
	Stage      *disk.Stage // Disk, or the part of it that stages the log; nil if there is none
	BootID     string      // the system's boot ID; a change means that power may have been lost
	Cluster    string      // if not empty, reject a store of another cluster
	IndexBytes int64       // memory limit for the index, without its directory; 0 selects 64 MiB
	Migrate    bool        // lets Open migrate a store of an old format (migrate.go)
	Run        uint64      // random name for a new run; 0 if this opening is not registered in the metadata
	Clock      Clock       // if nil, there is no fair queuing, and background work does not rest
	KnownBad   []byte      // a result of EncodeBad from an earlier opening, if any
	Reached    Position    // a result of Position from an earlier opening, if any; Open looks again for a log that ends before it

	// Cache, if set, holds hot blocks, and reads bypass the page cache. Stores may share one.
	Cache *blockcache.Cache

	// SyncFailed, if set, is called when a sync of the log fails, before any request sees the
	// error. The disk may have lost the end of the log, and only an external record can tell the
	// next Open how long the log was.
	SyncFailed func(Position) error

	// Unreadable, if set, is called when Open cannot read blocks that may hold records it needs, on a disk
	// that otherwise works. It gets the byte offsets of all unreadable blocks found so far, in ascending
	// order. If it returns an error, Open fails with it and has given up nothing. Otherwise the blocks
	// count as damaged, which is permanent.
	Unreadable func(offsets []int64) error

	// Rebuilding, if set, is called before each step while Open has to replay the whole log.
	Rebuilding func(done, of int)

	CheckpointBytes int64 // bytes of log between checkpoints; 0 selects 128 MiB
}

// NoRoom is the prefix of Usage.State for a store that accepts no new blocks because the underlying
// file system is full.
const NoRoom = "no room"

// Usage reports a store's space usage and health.
type Usage struct {
	RawBytes      uint64 // all segments
	UsableBytes   uint64 // RoomBytes of the empty store
	CapacityBytes uint64 // available for guest data
	UsedBytes     uint64 // disk space of the log's segments in use
	LiveBytes     uint64 // live guest data
	OccupiedBytes uint64 // what that counts against the capacity; see occupied.go
	BacklogBytes  uint64 // the part of LiveBytes that the compressor has not tried yet
	HeldBytes     uint64 // see HoldBack
	SpareBytes    uint64 // room that a thin store has gained by compression, and has allocated already
	Overcommitted bool   // the data might not fit uncompressed, so that overwrites can need room
	RoomBytes     uint64 // available for new blocks that do not compress
	RoomByMemory  bool   // RoomBytes is what LimitMemory allows
	TableFull     bool   // volumes that are new to the store are refused
	NoSpace       bool   // an underlying file system is full
	Failed        bool   // the store has stopped after an error
	State         string // for users: "ok", "no room: why" or "failed: why"
	Note          string // damage found by the last Open, if any

	Segments, FreeSegments int
	DebtBytes              uint64 // dead data in closed segments, which compaction could free
	LogBytes               uint64 // written to the log since Open: data, copies and records
	CopiedBytes            uint64 // the part of LogBytes written by compaction, defragmentation and compression; see WriteAmplification
	ChecksumErrors         uint64 // blocks that failed verification since Open
	IndexBytes             uint64 // index pages and deltas in memory
	DirectoryBytes         uint64 // the part of the index that cannot leave memory
	IndexMisses            uint64 // index pages fetched since Open
	ReplayedBytes          uint64 // log replayed by Open after its checkpoint
	CheckpointLag          uint64 // bytes of log since the last checkpoint began

	IndexDiskBytes    uint64 // disk space of the index, which CapacityBytes excludes
	IndexWrittenBytes uint64 // written for it to the store's disk since Open
}

// WriteAmplification returns (LogBytes + IndexWrittenBytes) / (LogBytes - CopiedBytes), or 1 if nothing was written.
func (u *Usage) WriteAmplification() float64 {
	if u.LogBytes <= u.CopiedBytes {
		return 1
	}
	return float64(u.LogBytes+u.IndexWrittenBytes) / float64(u.LogBytes-u.CopiedBytes)
}

// Reserves of free segments. Compaction leaves one, because the Open after any crash starts a new
// segment. Tombstones, drops and seals leave two, and guest writes leave four.
const (
	reserveCopies = 1
	reserveSystem = 2
	reserveWrites = 4
	minSegments   = 12
	minSegBlocks  = 64
)

// Store is an open store. It is safe for concurrent use.
type Store struct {
	cfg         Config
	disk        disk.Disk
	now         disk.Immediate // the disk, if it can read from memory
	super       super
	incarnation ids.Incarnation
	opening     uint32
	recovered   uint64 // highest LSN found by Open
	headed      uint64 // last LSN of the head that Open wrote
	note        string
	stageLost   bool   // see StageLost
	boot        string // see Boot
	previous    Runs   // the runs as Open found them, with the last one ended

	segTable   atomic.Pointer[[]*segment] // segs, for use without the lock
	lastCaller atomic.Pointer[caller]
	hasEras    atomic.Bool // see ExcludeOldReleases

	volumesAdded atomic.Uint64

	mu                storeLock // guards everything below; never held while calling the disk or a sink
	run               Runs
	runSeq            uint64 // sequence number of the newer copy of the runs
	progress          runProgress
	cond              *sync.Cond    // signaled when a disk operation completes
	generationCounter uint64        // generations issued since Open
	failed            error         // the store has stopped permanently
	halted            atomic.Bool   // failed is set
	lastRoom          atomic.Uint32 // result of room when mu was last released
	closed            bool          // no more requests are accepted
	recovering        bool          // Open is waiting for disk operations
	serving           bool          // Open has returned

	vols        map[ids.VolumeID]*vol
	listed      listedLayers
	idx         index
	resolved    resolvedPages
	live        uint64 // data blocks
	saved       uint64 // bytes, by the compressed blocks that count
	held, below uint64 // blocks; see HoldBack and SetRoomBelow
	capacity    uint64 // blocks; see capacity.go
	level       Fill
	limit       knownLimit
	segs        []*segment
	free        []*segment // free and allocated on the disk; see free_space.go
	unallocated []*segment // free but not yet allocated
	open        *segment   // receives appends
	drops       map[dropKey]uint64
	back        map[dropKey]bool // dropped chunks that have been readmitted
	gaps        []gap            // known damage
	roots       []root           // kept checkpoints, newest first; only the oldest is known to be durable
	ckpt        checkpoint
	area        area
	journal     journal
	replayTo    func(c *chunk, page uint32, w pageChange) error // if set, it gets the changes instead of the index

	// The log. durable ≤ written ≤ lsn.
	lsn        uint64 // last LSN assigned to a batch
	written    uint64
	durable    uint64
	marked     uint64 // highest durable LSN recorded in the log itself
	markAt     time.Duration
	syncedFrom int64  // value of logged when the last sync began
	logged     int64  // bytes of log written since Open
	copied     uint64 // blocks copied by compaction since Open
	replayed   int64  // bytes of log that Open replayed after its checkpoint
	badSums    atomic.Uint64
	group      *group // open for records; the last of queue, or nil
	batch      batchHead
	inHead     bool
	queue      []*group // ≤ maxStaged bytes plus one request
	writing    *group
	spares     []*group // written, for reuse; ≤ keptSpares
	unlogged   []*vol   // volumes whose durable version is not logged yet

	syncing   bool
	syncBegan time.Duration
	syncBytes int // of log that the running sync covers
	syncs     []syncWait
	habit     flushPredictor

	waiting      []*held                    // writes waiting for space or for the disk
	waitingBytes int64                      // of waiting and parked requests
	parked       map[ids.VolumeID][]*parked // requests waiting for index pages, oldest first
	scanning     *layerScan                 // of the parked request that is running, if any

	dead         []*segment // segments that may have no live content
	pinned       []*segment // freed segments waiting to be discarded
	discards     int        // in flight
	starved      bool       // the disk could not allocate
	probe        bool       // retry an allocation
	untried      int        // leading entries of unallocated that an earlier opening may have allocated
	ample        int        // free segments that stocked has found enough since the last tick and the last new segment, or 0
	allocating   bool       // a restock is in flight
	leaving      []*chunk   // dropped, but still counted in the index
	forgetting   bool       // forget is waiting for index pages
	merges       []*merge   // ≤ maxMerges; the first is in progress
	reading      int        // scattered reads and the compressor's, in flight
	compact      compaction
	compressor   compressor
	scrub        scrubber
	checkAt      time.Duration // when CheckDisk reads next
	checking     bool          // its read is in flight
	bad          badList
	writingSuper bool // only one writer at a time may update the superblocks
	defrag       defragmenter

	stepped    time.Duration // the time of the last Step
	time       timing
	fair       fairQueue
	committing deadline // see guestsCommit
	merging    pacer
}

// DefaultIndexBytes holds the index of 15 GiB of data.
const DefaultIndexBytes = 64 << 20

// Make formats d as an empty store. It returns status.Exists if d already holds a store, so
// formatting twice loses nothing.
func Make(d disk.Disk, f Format) error {
	p, err := f.super(d)
	if err != nil {
		return err
	}
	if old, _, err := readSuper(d); err == nil {
		return status.Errorf(status.Exists, "the disk already holds store %s: erase it first if you no longer need its data", old.ID)
	} else if k := status.Of(err); k != status.NotFound {
		return err
	}
	s := newStore(Config{Disk: d, BootID: "format"}, *p)
	s.incarnation, s.opening = f.Incarnation, 1
	if err := s.allocateFree(1); err != nil {
		return err
	}
	if err := s.firstHead(); err != nil {
		return err
	}
	if err := disk.WriteAt(d, slices.Concat(p.encode(), p.encode(), zeros[:2*blockBytes]), 0); err != nil { // also clears the runs
		return status.Errorf(status.IO, "write the superblock: %w", err)
	}
	if err := disk.SyncAll(d); err != nil {
		return status.Errorf(status.IO, "sync the superblock: %w", err)
	}
	return nil
}

// readSuper returns an intact superblock, and the copy (0 or 1) that must be rewritten, or -1. If
// both are intact but differ, a Grow or a format upgrade was interrupted, and the larger or newer
// one applies.
func readSuper(d disk.Disk) (p *super, bad int64, err error) {
	if d.Size() < 2*blockBytes {
		return nil, -1, status.Errorf(status.NotFound, "the disk of %d bytes is too small to hold a store", d.Size())
	}
	b := make([]byte, 2*blockBytes)
	if err := readSupers(b, readerOf(d)); err != nil {
		return nil, -1, err
	}
	p, err = decodeSuper(b[:blockBytes])
	q, err2 := decodeSuper(b[blockBytes:])
	switch {
	case err == nil && err2 == nil && *p == *q:
		return p, -1, nil
	case err == nil && (err2 != nil || p.segments > q.segments || p.format > q.format):
		return p, 1, nil
	case err2 == nil:
		return q, 0, nil
	case status.Of(err2) != status.NotFound:
		return nil, -1, err2
	}
	return nil, -1, err
}

func newStore(cfg Config, p super) *Store {
	s := &Store{cfg: cfg, disk: cfg.Disk, super: p, vols: map[ids.VolumeID]*vol{}, drops: map[dropKey]uint64{}, back: map[dropKey]bool{}}
	s.mu.s, s.cond = s, sync.NewCond(&s.mu)
	s.now, _ = cfg.Disk.(disk.Immediate)
	s.nameBoot()
	s.parked = map[ids.VolumeID][]*parked{}
	s.idx = index{s: s, limit: cfg.IndexBytes, fetching: map[*page][]*pageWait{}}
	s.batch.used = batchRoom
	for n := range p.segments {
		g := &segment{n: n}
		s.segs = append(s.segs, g)
		s.unallocated = append(s.unallocated, g)
	}
	s.setSegments(s.segs)
	s.compact.s, s.compressor.s, s.below = s, s, unknownRoom
	s.setCapacity()
	return s
}

// Open opens the store on cfg.Disk and recovers it from any kind of shutdown.
func Open(cfg Config) (*Store, error) {
	most := maxBootBytes
	if cfg.Stage != nil {
		most -= stageNameBytes
	}
	if cfg.BootID == "" || len(cfg.BootID) > most {
		return nil, status.Errorf(status.Invalid, "a store cannot tell a kill from a power loss without the boot id of the system (1 to %d bytes)", most)
	}
	cfg.IndexBytes = cmp.Or(cfg.IndexBytes, DefaultIndexBytes)
	p, bad, err := readSuper(cfg.Disk)
	if err != nil {
		return nil, err
	}
	if cfg.Cluster != "" && cfg.Cluster != p.Cluster {
		return nil, status.Errorf(status.Invalid, "store %s belongs to cluster %q, not to %q: give this cluster a disk of its own", p.ID, p.Cluster, cfg.Cluster)
	}
	if err := p.fits(cfg.Disk); err != nil {
		return nil, err
	}
	if p.old() {
		err = p.migrate(cfg, bad)
	} else if bad >= 0 {
		err = p.write(cfg.Disk, bad)
	}
	if err != nil {
		return nil, err
	}
	s := newStore(cfg, *p)
	if err = s.recover(&recovery{}); err == errCheckpoint {
		s = newStore(cfg, *p)
		err = s.recover(&recovery{rebuild: true})
	}
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recallBad(cfg.KnownBad)
	s.cfg.KnownBad = nil
	s.serving = true
	return s, nil
}

// ID returns the store's identity.
func (s *Store) ID() ids.StoreID { return s.super.ID }

// Incarnation returns the store's incarnation. It increases automatically when recovery finds
// damage in durable data. The store is then no longer in sync and must be compared with its peers.
func (s *Store) Incarnation() ids.Incarnation { return s.incarnation }

// Usage returns the store's space usage and health.
func (s *Store) Usage() Usage {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := Usage{CapacityBytes: s.capacity * blockBytes, LiveBytes: s.live * blockBytes, State: "ok", Note: s.note}
	u.TableFull = !s.tableMayGrow(headForVolumes)
	s.reservePages()
	u.OccupiedBytes, u.HeldBytes, u.SpareBytes, u.Overcommitted = s.occupied()*blockBytes, s.held*blockBytes, s.spare()*blockBytes, s.overcommitted()
	if s.room() == wire.RoomNew {
		u.RoomBytes = s.unoccupied() * blockBytes
	}
	if left := s.idx.directoryRoom(); left == 0 || left < u.RoomBytes {
		u.RoomBytes, u.RoomByMemory = left, true
	}
	u.RawBytes, u.UsableBytes = (s.super.blocks()-logStart)*blockBytes, (s.dataLimit()-s.overwriteReserve())*blockBytes
	if most := uint64(s.idx.maxExisting) * pageBlocks * blockBytes; most > 0 {
		u.UsableBytes = min(u.UsableBytes, most)
	}
	u.DirectoryBytes = uint64(s.idx.charged()) * directoryEntryBytes
	u.Segments, u.FreeSegments = len(s.segs), len(s.free)+len(s.unallocated)
	for _, g := range s.segs {
		if g.state != segFree && g.state != segIndex {
			u.UsedBytes += uint64(g.tail) * blockBytes
			u.BacklogBytes += uint64(min(g.untried, g.live)) * blockBytes
		}
		if g.state == segClosed {
			u.DebtBytes += uint64(g.tail-min(g.tail, g.weight())) * blockBytes
		}
	}
	u.LogBytes, u.CopiedBytes, u.ChecksumErrors = uint64(s.logged), s.copied*blockBytes, s.badSums.Load()
	u.IndexBytes, u.IndexMisses = uint64(s.idx.memory()), s.idx.misses
	u.IndexDiskBytes, u.IndexWrittenBytes = s.areaBytes(), s.area.bytes
	u.ReplayedBytes, u.CheckpointLag = uint64(s.replayed), uint64(max(s.checkpointLag(), 0))
	u.NoSpace, u.Failed = s.starved && (u.SpareBytes == 0 || u.RoomBytes == 0), s.failed != nil
	if u.NoSpace {
		u.State = NoRoom + ": the file system under the store is full"
	}
	if s.failed != nil {
		u.State = "failed: " + s.failed.Error()
	}
	return u
}

// ChecksumErrors returns Usage.ChecksumErrors without the cost of Usage.
func (s *Store) ChecksumErrors() uint64 { return s.badSums.Load() }

// Volumes returns the live bytes of each volume in the store.
func (s *Store) Volumes() map[ids.VolumeID]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[ids.VolumeID]uint64, len(s.vols))
	for id, v := range s.vols {
		out[id] = v.live * blockBytes
	}
	return out
}

// Holds reports whether the store knows a volume.
func (s *Store) Holds(id ids.VolumeID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.vols[id] != nil
}

// markEvery is how long an idle store may wait before it logs its durable LSN.
const markEvery = time.Second

// Step does a small amount of background work: it logs the durable LSN, frees dead segments and
// compacts. now may come from any monotonic clock.
func (s *Store) Step(now time.Duration) {
	var out outbox
	s.mu.Lock()
	if s.failed == nil && !s.closed {
		s.readClock()
		if err := s.step(now, &out); err != nil {
			s.fail(err, &out)
		}
		s.proceed(&out)
	}
	s.unlock(&out)
	s.writeOutStage()
}

// Resting reports whether Step has no pending work, other than work that shows as growth of the
// log.
func (s *Store) Resting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue) == 0 && len(s.leaving) == 0 && len(s.pinned) == 0 && len(s.waiting) == 0 && !s.ckpt.on && !s.scrub.Running && s.compressor.victim == nil &&
		s.idx.unsettled == 0 && len(s.idx.rewrites) == 0 && len(s.idx.retries) == 0 && s.journal.dump == nil && !s.journal.renewing
}

func (s *Store) step(now time.Duration, out *outbox) error {
	s.stepped = now
	if err := s.forget(2000); err != nil {
		return err
	}
	s.probe, s.ample = true, 0
	pinned := s.pinned
	s.pinned = nil
	s.discard(pinned, out)
	if err := s.releaseDead(); err != nil {
		return err
	}
	if now-s.markAt >= markEvery && (s.durable > s.marked || len(s.unlogged) > 0) && s.roomFor(0, reserveSystem) {
		s.markAt = now
		announced := len(s.unlogged) > 0
		if err := s.makeRoom(batchRoom, 0); err != nil { // a new batch records the durable LSN
			return err
		}
		if announced { // no flush may follow
			s.whenDurable(func(*outbox) {})
		}
	}
	s.stepProgress(now, out)
	s.tickIndex()
	s.raiseFormat(out)
	if err := s.scrub.step(s, now, out); err != nil {
		return err
	}
	if err := s.defrag.tick(s, out); err != nil {
		return err
	}
	s.compressor.tick(out)
	return s.compact.step(out, true)
}

// Close finishes pending work, syncs, and logs a clean shutdown. It does not close the disk.
func (s *Store) Close() error {
	var out outbox
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	for _, w := range s.waiting {
		out.fail(w.c, w.q.Kind, w.q.ID, errShutdown)
	}
	s.waiting, s.waitingBytes = nil, 0
	s.abortMerges(func(*merge) bool { return true }, status.Shutdown, errShutdown.Error(), &out)
	s.unlock(&out)

	s.mu.Lock()
	for s.failed == nil && (s.compact.reading || s.scrub.busy || s.checking) || s.discards > 0 || s.area.writing || len(s.idx.fetching) > 0 || s.reading > 0 || s.writingSuper {
		s.cond.Wait()
	}
	defer s.mu.Unlock()
	// Sync first, so that the durable mark of the last batch covers all data. Recovery would otherwise
	// take a bit that flips in the most recent writes for a torn write, and cut the log there.
	s.syncForClose(&outbox{})
	if s.failed == nil {
		var last outbox
		s.recordProgress(&last)
		if _, err := s.append(&record{kind: kindClean}, 0); err != nil {
			s.fail(err, &last)
		}
		s.syncForClose(&last)
	}
	return s.failed
}

// syncForClose waits until everything staged is durable, or the store has failed, and until no write,
// sync or fetch is in flight. The caller holds the lock.
func (s *Store) syncForClose(out *outbox) {
	staged := s.lsn
	if s.failed == nil && s.durable < staged {
		s.syncs = append(s.syncs, syncWait{lsn: staged, then: func(*outbox) {}})
		s.pump(out)
	}
	s.unlock(out)
	s.mu.Lock()
	for s.failed == nil && s.durable < staged || s.writing != nil || s.syncing || s.progress.writing || len(s.idx.fetching) > 0 {
		s.cond.Wait()
	}
}

var errShutdown = status.Errorf(status.Shutdown, "the store is closing")

// stopped reports whether the store takes no more requests.
func (s *Store) stopped() bool { return s.failed != nil || s.closed }

// refusal returns why the store takes no more requests, or nil if it does.
func (s *Store) refusal() error {
	if s.failed == nil && s.closed {
		return errShutdown
	}
	return s.failed
}

var _ interface {
	Submit([]*wire.Request, wire.Sink)
} = (*Store)(nil)
