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

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// The kinds of store.
const (
	plainFile = "file" // its whole space is reserved
	thinFile  = "thin file"
	device    = "device"
)

// recordDurably is the time between the records that survive a power loss.
const recordDurably = time.Minute

// Config says where a store is, and where what is kept beside it.
type Config struct {
	Path      string
	SizeBytes uint64 // of a file, for Create
	Thin      bool   // a file takes up what is written only
	Cluster   string
	Boot      string     // of the system
	ScrubPace int64      // bytes per second, once a week; 0: only when asked
	Dir       string     // of pages-N, seen-N and scrub-N.json
	Number    int        // N: its position in the configuration (sidefiles.go)
	Rules     disk.Rules // nil: the disk does right

	NextRules func() (disk.Rules, bool) // see disk.Faulty.Follow; nil: they stay
}

func (c *Config) beside(name string) string {
	return filepath.Join(c.Dir, fmt.Sprintf("%s-%d", name, c.Number))
}

// Store is an open store with its disk, its index pages, and what was last seen of it.
type Store struct {
	*store.Store
	disk.Corker // its file
	cfg         Config
	kind        string
	disk        disk.Disk
	pages       *Pages
	record      *record
	older       string // why it may be an older copy and is not served; "": it is none
	saved       time.Time
	moved       time.Duration         // the last Step at which the log had grown
	below       atomic.Pointer[Below] // nil: its space is its own

	mu       sync.Mutex // guards the fields below
	scrub    ScrubState
	scrubbed time.Time // when that was last written
}

// Open opens the store that Probe has found, and compares it with its record. Two calls for
// one Dir must not overlap.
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
	s.disk, s.Corker = f, f
	undo = append(undo, func() error { return s.disk.Close() })
	label, err := store.ReadLabel(f)
	if err != nil {
		return nil, err
	}
	if label.ID != id {
		return nil, status.Errorf(status.Unavailable, "the disk changed from store %s to store %s while it was opened", id.Short(), label.ID.Short())
	}
	switch {
	case f.Device():
		s.kind = device
	case cfg.Thin:
		s.kind = thinFile
		f.Leave(leftBy(cfg.Path))
	default:
		s.kind, err = plainFile, reserve(f)
	}
	if err != nil {
		return nil, err
	}
	if cfg.Rules != nil {
		faulty := disk.NewFaulty(f, cfg.Rules, uint64(cfg.Number))
		if s.disk = faulty; cfg.NextRules != nil {
			faulty.Follow(cfg.NextRules)
		}
	}
	if err := takeSideFiles(cfg.Dir, id, cfg.Number); err != nil {
		return nil, err
	}
	if s.pages, err = OpenPages(cfg.beside("pages")); err != nil {
		return nil, err
	}
	undo = append(undo, s.pages.Close)
	if s.record, err = openRecord(cfg.beside("seen")); err != nil {
		return nil, err
	}
	undo = append(undo, s.record.close)
	if err := s.loadScrub(); err != nil {
		return nil, err
	}
	open := func() { // what is there must be readable, if that takes the last segment of the file system
		s.Store, err = store.Open(store.Config{Disk: s.disk, Cluster: cfg.Cluster, BootID: cfg.Boot, Pages: s.pages, Run: rand.Uint64() | 1,
			SyncFailed: s.record.advance})
	}
	if open(); s.kind == thinFile && status.Of(err) == status.NoSpace {
		f.Leave(0)
		open()
		f.Leave(leftBy(cfg.Path))
	}
	if err != nil {
		return nil, err
	}
	if why := s.record.judge(s.seen()); why != "" {
		err = s.Doubt(why)
	} else {
		err = s.Trust()
	}
	if err != nil {
		return nil, errors.Join(err, s.Store.Close())
	}
	return s, nil
}

// Path is where the store is.
func (s *Store) Path() string { return s.cfg.Path }

// Kind is file, thin file or device.
func (s *Store) Kind() string { return s.kind }

// Size is the disk's, in bytes.
func (s *Store) Size() int64 { return s.disk.Size() }

// Older says why the store may be an older copy of itself; "": it is none.
func (s *Store) Older() string { return s.older }

// Doubt says that the store may be an older copy. Until it is trusted the next opening
// doubts it as well, although it finds a longer log.
func (s *Store) Doubt(why string) error {
	s.older = why
	return s.record.save(sighting{store: s.ID(), incarnation: doubted}, true)
}

// Trust says that the store is what it says, or has taken another incarnation.
func (s *Store) Trust() error {
	s.older = ""
	return s.record.save(s.seen(), true)
}

func (s *Store) seen() sighting {
	return sighting{store: s.ID(), incarnation: s.Incarnation(), boot: s.cfg.Boot, Position: s.Position()}
}

// Step drives the store's background work and records how far it is.
func (s *Store) Step(now time.Duration) error {
	s.Store.Step(now)
	s.lookBelow(now)
	durable := time.Since(s.saved) >= recordDurably
	if durable {
		s.saved = time.Now()
	}
	seen := s.seen()
	if seen != s.record.last() {
		s.moved = now
	}
	return errors.Join(s.record.save(seen, durable), s.stepScrub())
}

// restsAfter is for how long the log of a store has not grown whose steps may come seldom.
const restsAfter = 2 * time.Second

// Rests reports that, to who does the steps.
func (s *Store) Rests(now time.Duration) bool { return now-s.moved >= restsAfter && s.Resting() }

// Prepare makes Close and the next Open short, while requests go on: the log gets a
// checkpoint at its end, if that is done before ctx is.
func (s *Store) Prepare(ctx context.Context) {
	for s.Checkpoint(); s.Checkpointing(); {
		if linux.Sleep(ctx, 2*time.Millisecond) != nil {
			return
		}
	}
	s.pages.flush()
}

// Close closes the store, and all that was opened with it.
func (s *Store) Close() error {
	err := s.Store.Close()
	if err == nil && s.older == "" { // or the next start would believe what this one does not
		err = s.record.save(s.seen(), true)
	}
	return errors.Join(err, s.saveScrub(), s.disk.Close(), s.pages.Close(), s.record.close())
}
