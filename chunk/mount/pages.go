// This file implements store.Pages, the on-disk copy of a store's index, with Badger.

package mount

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/options"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/badgercheck"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	memTableBytes   = 8 << 20
	memTables       = 2
	tableBlockBytes = 16 << 10
	// freeReserve is the free space that a batch requires on the file system. The database maps its
	// files, so a full file system causes a signal instead of an error.
	freeReserve = 256 << 20
	// openReserve is the space that an empty database and its log may need.
	openReserve = 64 << 20
	// ownerFile marks a directory as safe to empty. Its length is the number of times the database
	// has been opened since its pages were last read completely.
	ownerFile = "CAIRN-INDEX-PAGES"
	// openTries is the number of such opens after which the pages are discarded. Some damage makes
	// Badger end the process, and the host would otherwise never start again.
	openTries = 3
)

// Pages stores one store's index pages in a Badger database: checkpoints, and pages that do not fit
// in memory. It is only a cache. The store validates each checkpoint against its root in the log,
// and replays the whole log if none is valid. The versions of Pages are Badger's versions.
type Pages struct {
	dir      string
	reserve  uint64        // bytes to leave free
	inMemory bool          // too little free space at open; the database is in memory
	keep     atomic.Uint64 // the argument of the last Keep
	wg       sync.WaitGroup
	saves    chan save
	fetcher
	trust

	using    sync.RWMutex // read-locked to use db, write-locked to replace it
	db       *badger.DB   // nil if it could not be reopened; openErr has the reason
	openErr  error
	compacts bool // compactors are running

	mu     sync.Mutex // guards closed, and sends on saves and on the fetcher's queues
	closed bool
}

// save is a batch queued for the writer goroutine.
type save struct {
	at    uint64
	batch []store.SavedPage
	done  func(error)
}

var _ store.Pages = (*Pages)(nil)

// OpenPages uses dir, which it creates if necessary, for the pages of one store. It fails with
// status.Exists if the directory holds anything else. A database that cannot be opened is emptied,
// since the log has all of its information. The database opens in the background while the store
// reads its log, and the first call waits for it. The caller must keep other processes out of dir:
// a host does so by locking its data directory.
func OpenPages(dir string) (*Pages, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the directory of index pages: %w", err)
	}
	names, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("read the directory of index pages: %w", err)
	}
	mark := filepath.Join(dir, ownerFile)
	if _, err := os.Stat(mark); err != nil {
		if len(names) > 0 {
			return nil, status.Errorf(status.Exists, "directory %s holds something other than index pages: use an empty directory", dir)
		}
		if err := os.WriteFile(mark, nil, 0o600); err != nil {
			return nil, fmt.Errorf("mark the directory of index pages: %w", err)
		}
	}
	p := &Pages{dir: dir, reserve: freeReserve, saves: make(chan save, 1)}
	p.using.Lock()
	p.wg.Go(func() {
		p.openOrWipe()
		p.using.Unlock()
		p.work()
	})
	p.startReaders()
	return p, nil
}

// openOrWipe opens the database, or else an empty one. If that fails too, every later call returns
// the error.
func (p *Pages) openOrWipe() {
	if p.compacts = p.large(); !p.compacts {
		p.readAhead()
	}
	if p.count(ownerFile) <= openTries {
		p.db, _ = p.open() // on any error the database is wiped below
	}
	if p.db == nil {
		p.openErr = p.wipe()
	}
}

func (p *Pages) options() badger.Options {
	o := badger.DefaultOptions(filepath.Join(p.dir, "db")).
		WithLogger(nil).
		WithSyncWrites(true). // an acknowledged batch is durable
		WithMetricsEnabled(false).
		WithBypassLockGuard(true). // see OpenPages; Badger's lock would outlive a close in a forked child
		WithDetectConflicts(false).
		WithNumVersionsToKeep(1).      // plus all versions above Keep
		WithCompression(options.None). // versions and checksums do not compress
		WithMemTableSize(memTableBytes).
		WithNumMemtables(memTables).
		WithBlockSize(tableBlockBytes).
		WithBlockCacheSize(0).                         // tables are mapped
		WithValueThreshold(store.TaggedPageBytes + 1). // keep values in the tables, so there is no value log GC
		WithValueLogFileSize(16 << 20).
		WithChecksumVerificationMode(options.OnBlockRead)
	if p.compacts {
		return o.WithNumCompactors(2) // the minimum
	}
	return o.WithNumCompactors(0).WithNumLevelZeroTablesStall(math.MaxInt32)
}

// Wipe discards all pages. It deletes the files instead of asking the database to, so that no state
// left by a crash survives.
func (p *Pages) Wipe() error {
	p.using.Lock()
	defer p.using.Unlock()
	return p.wipe()
}

func (p *Pages) wipe() error {
	if err := p.closeDB(); err != nil {
		return err
	}
	o := p.options()
	if err := errors.Join(os.RemoveAll(o.Dir), p.resetMarks()); err != nil {
		return fmt.Errorf("empty the index pages: %w", err)
	}
	var err error
	if p.db, err = p.open(); err != nil {
		p.openErr = fmt.Errorf("open the index pages: %w", err)
		return p.openErr
	}
	return nil
}

// open opens the database. If the file system is so full that Badger's mapped files could not get
// blocks, which would kill the process with SIGBUS, it opens an empty in-memory database instead.
// Nothing is then saved until the next open.
func (p *Pages) open() (*badger.DB, error) {
	free, err := p.free()
	if err != nil {
		return nil, err
	}
	o := p.options()
	if p.inMemory = free < openReserve; p.inMemory {
		o = o.WithInMemory(true).WithDir("").WithValueDir("")
	}
	return openChecked(o)
}

// openChecked opens the database unless one of its tables is damaged.
func openChecked(o badger.Options) (*badger.DB, error) {
	if err := badgercheck.Tables(o); err != nil {
		return nil, err
	}
	return badger.OpenManaged(o)
}

// free returns the bytes available on the file system.
func (p *Pages) free() (uint64, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(p.dir, &fs); err != nil {
		return 0, status.Errorf(status.IO, "get the free space for the index pages: %w", err)
	}
	return fs.Bavail * uint64(fs.Bsize), nil
}

// Save queues a batch for the writer goroutine. It does not block, because the store has only one
// batch in flight.
func (p *Pages) Save(at uint64, batch []store.SavedPage, done func(error)) {
	p.mu.Lock()
	closed := p.closed
	if !closed {
		p.saves <- save{at, batch, done}
	}
	p.mu.Unlock()
	if closed {
		done(errClosed)
	}
}

var errClosed = status.Errorf(status.Shutdown, "the index pages are closed")

func (p *Pages) save(at uint64, batch []store.SavedPage) error {
	free, err := p.free()
	if err != nil {
		return err
	}
	if p.inMemory || free < p.reserve {
		return status.Errorf(status.NoSpace, "the file system of the index pages has %d MiB left, and %d MiB must stay free: free some space in %s%s", free>>20, p.reserve>>20, p.dir,
			map[bool]string{true: ", and restart the host"}[p.inMemory])
	}
	if p.crowded() {
		p.reopen(true)
	}
	p.using.RLock()
	defer p.using.RUnlock()
	if p.db == nil {
		return p.openErr
	}
	p.db.SetDiscardTs(p.keep.Load())
	b := p.db.NewWriteBatchAt(at)
	defer b.Cancel()
	for _, s := range batch {
		var err error
		if s.Page == nil {
			err = b.Delete(s.Key)
		} else {
			err = b.Set(s.Key, s.Page)
		}
		if err != nil {
			return status.Errorf(status.IO, "save index pages: %w", err)
		}
	}
	if err := b.Flush(); err != nil {
		return status.Errorf(status.IO, "save index pages: %w", err)
	}
	return nil
}

// Get returns a page as of a version.
func (p *Pages) Get(key []byte, at uint64) (_ []byte, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // an unreadable sector causes SIGBUS
	defer func() {
		if r := recover(); r != nil {
			err = status.Errorf(status.Corrupt, "a table of the index pages is damaged: %.200s", fmt.Sprint(r))
		}
	}()
	p.using.RLock()
	defer p.using.RUnlock()
	if p.db == nil {
		return nil, p.openErr
	}
	tx := p.db.NewTransactionAt(at, false)
	defer tx.Discard()
	it, err := tx.Get(key)
	if err != nil {
		return nil, err
	}
	return it.ValueCopy(nil)
}

// Load calls f for every page with a prefix, as of a version.
func (p *Pages) Load(at uint64, prefix string, f func(s store.SavedPage, newer bool) error) (top uint64, err error) {
	p.using.RLock()
	defer p.using.RUnlock()
	if p.db == nil {
		return 0, p.openErr
	}
	if prefix != "" && p.distrusted() {
		return 0, errDistrusted
	}
	tx := p.db.NewTransactionAt(math.MaxUint64, false)
	defer tx.Discard()
	o := badger.DefaultIteratorOptions
	o.AllVersions = true     // newest version of each key first
	o.PrefetchValues = false // values are in the tables
	o.Prefix = []byte(prefix)
	it := tx.NewIterator(o)
	defer it.Close()
	var key, page, buf []byte
	var have, found, newer bool
	give := func() error {
		if !have || !newer && page == nil {
			return nil
		}
		return f(store.SavedPage{Key: key, Page: page}, newer)
	}
	for it.Rewind(); it.Valid(); it.Next() {
		item := it.Item()
		if !have || !bytes.Equal(item.Key(), key) {
			if err := give(); err != nil {
				return 0, err
			}
			key, page, have, found, newer = item.KeyCopy(nil), nil, true, false, false
		}
		top = max(top, item.Version())
		switch {
		case item.Version() > at:
			newer = true
		case found: // an older version
		default:
			found = true
			if !item.IsDeletedOrExpired() {
				if buf, err = item.ValueCopy(buf); err != nil {
					return 0, err
				}
				page = buf
			}
		}
	}
	if err := give(); err != nil {
		return 0, err
	}
	if prefix != "" {
		return top, p.loadedPart()
	}
	return top, p.resetMarks()
}

// Keep allows Badger, from the next batch on, to drop data that is not visible at version at or
// later.
func (p *Pages) Keep(at uint64) { p.keep.Store(at) }

// Close finishes pending saves and fetches, and closes the database.
func (p *Pages) Close() error {
	p.mu.Lock()
	if !p.closed {
		close(p.saves)
		close(p.urgent)
		close(p.bulk)
	}
	p.closed = true
	p.mu.Unlock()
	p.wg.Wait()
	p.using.Lock()
	defer p.using.Unlock()
	return errors.Join(p.closeDB(), p.resetTries(), p.survived())
}

func (p *Pages) closeDB() error {
	if p.db == nil {
		return nil
	}
	err := p.db.Close()
	if p.db, p.openErr = nil, errClosed; err != nil && !errors.Is(err, badger.ErrDBClosed) {
		return fmt.Errorf("close the index pages: %w", err)
	}
	return nil
}
