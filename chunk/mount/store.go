// This file opens and closes a store together with its side files, and drives its background work.

package mount

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The kinds of store.
const (
	plainFile = "file" // fully preallocated
	thinFile  = "thin file"
	device    = "device"
)

// recordDurably is the interval between synced writes of the record.
const recordDurably = time.Minute

// Config gives the location of a store and of its side files.
type Config struct {
	Path      string
	SizeBytes uint64 // of a file, for Create
	Thin      bool   // allocate file space on demand
	Cluster   string
	Boot      string // the system's boot ID
	ScrubPace int64  // bytes per second for the periodic scrub; 0 disables it
	// ScrubPeriod is the time in which a scrub reads all data, faster than ScrubPace if necessary.
	// With 0, a scrub starts weekly and keeps its pace.
	ScrubPeriod time.Duration
	Dir         string     // holds seen-N and scrub-N.json
	Number      int        // N: the position in the configuration (side_files.go)
	Rules       disk.Rules // faults to inject; nil for none

	IndexBytes int64      // see store.Config
	Migrate    bool       // likewise
	Fill       store.Fill // see store.Format
	Eras       bool       // likewise

	Cache *blockcache.Cache // see store.Config; used only where direct I/O is asynchronous

	LossAccepted bool // an administrator lets the store open without records that its disk cannot read

	NextRules func() (disk.Rules, bool) // see disk.Faulty.Follow; it also returns unchanged rules; nil if the rules are fixed

	OnDisk     func(*disk.File)   // gets the disk before Open reads it, to see whether it responds; may be nil
	Rebuilding func(done, of int) // see store.Config
}

func (c *Config) sideFile(name string) string {
	return filepath.Join(c.Dir, fmt.Sprintf("%s-%d", name, c.Number))
}

// Store is an open store with its disk and its side files.
type Store struct {
	*store.Store
	cfg      Config
	kind     string
	disk     disk.Disk
	file     *disk.File   // disk, without the staging area and injected faults
	faulty   *disk.Faulty // nil unless faults are injected
	staging  *StageFile   // nil if unstaged is set
	unstaged error
	record   *record
	older    string // why it may be an older copy and is not served; "" if trusted
	saved    time.Time
	stepped  sighting              // at the last Advance
	moved    time.Duration         // time of the last one at which the log had grown
	below    atomic.Pointer[Below] // nil if the store's space is reserved

	mu       sync.Mutex // guards the fields below
	scrub    ScrubState
	scrubbed time.Time     // when scrub was last saved
	scrubErr error         // the result
	badSaved uint64        // BadChanges at that time
	badPause time.Duration // from then until a change is saved; ≤ scrubSaveEvery
}

// Open opens the store that Probe found and checks it against its record. Concurrent calls for the same
// Dir must have different numbers and ids. If the disk cannot read parts of the store, call it again from
// time to time (unreadable.go).
func Open(cfg Config, id ids.StoreID) (_ *Store, err error) {
	s := &Store{cfg: cfg}
	var undo []func() error
	defer func() {
		for i := len(undo) - 1; err != nil && i >= 0; i-- {
			err = errors.Join(err, undo[i]())
		}
	}()
	f, err := disk.Open(cfg.Path)
	if err != nil {
		return nil, err
	}
	s.disk, s.file = f, f
	undo = append(undo, func() error { return errors.Join(s.disk.Close(), s.staging.Close(false)) })
	if cfg.OnDisk != nil {
		cfg.OnDisk(f)
	}
	label, err := store.ReadLabel(f)
	if err != nil {
		return nil, err
	}
	if label.ID != id {
		return nil, status.Errorf(status.Unavailable, "the disk changed from store %s to store %s while it was being opened", id.Short(), label.ID.Short())
	}
	switch {
	case f.Device():
		s.kind = device
	case cfg.Thin:
		s.kind = thinFile
		f.Leave(headroomAt(cfg.Path))
	default:
		s.kind, err = plainFile, reserve(f)
	}
	if err != nil {
		return nil, err
	}
	stage := s.wrapDisk(id)
	if s.record, err = claimSideFiles(&cfg, id); err != nil {
		return nil, err
	}
	undo = append(undo, s.record.close)
	if cfg.Migrate || !label.OldFormat {
		_ = cfg.removeOldIndex() // first, because the new one may need the space; Close tries again and reports the error
	}
	bad, err := s.loadScrub()
	if err != nil {
		return nil, err
	}
	open := func() { // existing data must stay readable, even if that uses up the headroom
		s.Store, err = store.Open(store.Config{Disk: s.disk, Stage: stage, Cluster: cfg.Cluster, BootID: cfg.Boot, Migrate: cfg.Migrate, Run: rand.Uint64() | 1,
			IndexBytes: cfg.IndexBytes, Clock: wallClock{}, SyncFailed: s.record.advance, Unreadable: cfg.onUnreadable(id),
			Cache: s.readCache(), KnownBad: bad, Reached: s.record.last().Position, Rebuilding: cfg.Rebuilding})
	}
	if open(); s.kind == thinFile && status.Of(err) == status.NoSpace {
		f.Leave(0)
		open()
		f.Leave(headroomAt(cfg.Path))
	}
	if err != nil {
		return nil, withRemedy(id, err)
	}
	if s.IndexDamaged() { // the next Open rebuilds it
		return nil, s.Store.Close()
	}
	if s.readCache() != nil { // not earlier, because recovery reads ahead
		f.BypassCache()
	}
	if why := s.record.rollbackReason(s.seen(), s.Keeps); why != "" {
		err = s.Doubt(why)
	} else {
		err = s.Trust()
	}
	if err != nil {
		return nil, errors.Join(err, s.Store.Close())
	}
	return s, nil
}

// withRemedy turns an error of store.Open into a Problem if it has a remedy of its own.
func withRemedy(id ids.StoreID, err error) error {
	if errors.Is(err, store.ErrTruncated) {
		return Refuse(status.Corrupt, err.Error(), "if the part that was cut off is intact, restore the size of the partition or device, or finish copying the file, "+
			"and the host opens the store; otherwise run `cairn store replace "+id.Short()+" PATH` with a new disk")
	}
	return err
}

// readCache returns nil for a file system such as ZFS or tmpfs, whose own cache is the faster way.
func (s *Store) readCache() *blockcache.Cache {
	if !s.file.Asynchronous() {
		return nil
	}
	return s.cfg.Cache
}

// wrapDisk puts the injected faults in front of the file, and the staging area in front of both, so that
// it meets them as it would meet a disk's. It returns nil if the store has to do without a staging area.
func (s *Store) wrapDisk(id ids.StoreID) (stage *disk.Stage) {
	if s.cfg.Rules != nil {
		s.faulty = disk.NewFaulty(s.disk, s.cfg.Rules, uint64(s.cfg.Number))
		if s.disk = s.faulty; s.cfg.NextRules != nil {
			if current, _ := s.cfg.NextRules(); current != nil { // an earlier Open may have taken the change
				s.faulty.SetRules(current)
			}
			s.faulty.Follow(s.cfg.NextRules)
		}
	}
	if s.staging, s.unstaged = OpenStageFile(s.cfg.Dir, id); s.unstaged == nil {
		stage = s.staging.Stage(s.disk)
		s.disk = stage
	}
	return stage
}

// Unstaged returns why the store has no staging area, or nil. Each write then waits for the disk.
func (s *Store) Unstaged() error { return s.unstaged }

// wallClock implements store.Clock.
type wallClock struct{}

func (wallClock) Now() time.Duration              { return time.Duration(time.Now().UnixNano()) }
func (wallClock) After(d time.Duration, f func()) { time.AfterFunc(d, f) }

// Path returns the store's path.
func (s *Store) Path() string { return s.cfg.Path }

// IndexCache returns the Config.IndexBytes that the store was opened with.
func (s *Store) IndexCache() int64 { return s.cfg.IndexBytes }

// Kind returns "file", "thin file" or "device".
func (s *Store) Kind() string { return s.kind }

// Size returns the size of the disk in bytes.
func (s *Store) Size() int64 { return s.disk.Size() }

// Latency returns the latency of the store's file or device since it was opened.
func (s *Store) Latency() disk.Latency { return s.file.Latency() }

// OldestOperation returns how long the store's file or device has been working on its oldest operation.
func (s *Store) OldestOperation() time.Duration {
	if s.faulty != nil {
		return max(s.file.Oldest(), s.faulty.Oldest())
	}
	return s.file.Oldest()
}

// Older returns why the store may be an older copy of itself, or "" if it is trusted.
func (s *Store) Older() string { return s.older }

// Doubt marks the store as a possible older copy. The mark persists until Trust is called, even if
// a later Open finds a longer log.
func (s *Store) Doubt(why string) error {
	s.older = why
	return s.record.save(sighting{store: s.ID(), incarnation: doubted}, true)
}

// Trust clears the mark set by Doubt. Call it once the store is known to be current or has taken a
// new incarnation.
func (s *Store) Trust() error {
	s.older = ""
	return s.record.save(s.seen(), true)
}

func (s *Store) seen() sighting {
	return sighting{store: s.ID(), incarnation: s.Incarnation(), boot: s.Boot(), Position: s.Position()}
}

// Step is Advance and Record.
func (s *Store) Step(now time.Duration) error {
	s.Advance(now)
	return s.Record()
}

// Advance drives the store's background work. It does not touch Config.Dir.
func (s *Store) Advance(now time.Duration) {
	s.Store.Step(now)
	s.CheckDisk(now)
	s.refreshBelow(now)
	if seen := s.seen(); seen != s.stepped {
		s.stepped, s.moved = seen, now
	}
}

// Record updates the side files, and starts a scrub that is due. It waits for the disk under Config.Dir.
// A call may overlap with Advance, but not with another one or with Close.
func (s *Store) Record() error {
	durable := time.Since(s.saved) >= recordDurably
	err := s.record.save(s.seen(), durable)
	if durable && err == nil {
		s.saved = time.Now()
	}
	return errors.Join(err, s.stepScrub())
}

// restsAfter is how long a store's log must stay unchanged before Step may be called less often.
const restsAfter = 2 * time.Second

// Rests reports whether the store is idle, so that Step may be called less often.
func (s *Store) Rests(now time.Duration) bool { return now-s.moved >= restsAfter && s.Resting() }

// Prepare speeds up Close and the next Open by taking a checkpoint at the end of the log, while
// requests continue. It stops waiting when ctx is done.
func (s *Store) Prepare(ctx context.Context) {
	for s.Checkpoint(); s.Checkpointing(); {
		if linux.Sleep(ctx, 2*time.Millisecond) != nil {
			return
		}
	}
}

// Close closes the store, its disk and its side files.
func (s *Store) Close() error {
	err := s.Store.Close()
	clean := err == nil
	if err == nil && s.older == "" { // otherwise the next start would trust a suspect store
		err = s.record.save(s.seen(), true)
	}
	return errors.Join(err, s.saveScrub(), s.disk.Close(), s.staging.Close(clean), s.cfg.removeOldIndex(), s.record.close())
}
