package mount

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/options"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	memTableBytes   = 8 << 20
	memTables       = 2
	tableBlockBytes = 16 << 10
	// freeReserve is what a batch leaves of the file system below: the database
	// maps its files, and a full file system is a signal there, not an error.
	freeReserve = 256 << 20
	// openReserve is what an empty database and its log may need.
	openReserve = 64 << 20
	// ownerFile marks a directory as ours to empty. It has a byte for each opening since the
	// last one that read the pages to their end.
	ownerFile = "CAIRN-INDEX-PAGES"
	// openTries of them, and the pages are given up: Badger panics over some damage, in
	// goroutines of its own, and the host would never start again.
	openTries = 3
)

// Pages is one store's saved index pages, in a Badger database: what does not fit into
// memory, and checkpoints. Nothing it holds is needed: the store proves every checkpoint
// by its root in the log, and reads the whole log if there is none that holds. A version of Pages is Badger's.
type Pages struct {
	dir     string
	reserve uint64        // bytes to leave free
	poor    bool          // the database is in memory: there was no room to open it
	keep    atomic.Uint64 // what Keep has named
	wg      sync.WaitGroup
	saves   chan save

	using    sync.RWMutex // is held to read while db is used, and to write while it is exchanged
	db       *badger.DB   // nil: it could not be opened again, and why says why
	why      error
	compacts bool // it has compactors

	mu     sync.Mutex // guards closed, and sends on saves
	closed bool
}

// save is a batch for the goroutine that writes.
type save struct {
	at    uint64
	batch []store.SavedPage
	done  func(error)
}

var _ store.Pages = (*Pages)(nil)

// OpenPages takes dir for the pages of one store; it is made if it is missing. A
// directory with something else in it is refused (status.Exists). A database
// that does not open is emptied: the log knows all of it. It is opened while the
// store reads its log, and the first call waits for that.
func OpenPages(dir string) (*Pages, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("make the directory of index pages: %w", err)
	}
	names, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("read the directory of index pages: %w", err)
	}
	mark := filepath.Join(dir, ownerFile)
	if _, err := os.Stat(mark); err != nil {
		if len(names) > 0 {
			return nil, status.Errorf(status.Exists, "directory %s holds something else than index pages: name an empty one", dir)
		}
		if err := os.WriteFile(mark, nil, 0o600); err != nil {
			return nil, fmt.Errorf("mark the directory of index pages: %w", err)
		}
	}
	p := &Pages{dir: dir, reserve: freeReserve, saves: make(chan save, 1)}
	p.using.Lock()
	p.wg.Go(func() {
		p.first()
		p.using.Unlock()
		p.work()
	})
	return p, nil
}

// first opens the database. If not even an empty one opens, every call says why.
func (p *Pages) first() {
	if p.compacts = p.large(); !p.compacts {
		p.readAhead()
	}
	if p.countTry() <= openTries {
		p.db, _ = p.open() // why not is of no use: there will be another
	}
	if p.db == nil {
		p.why = p.wipe()
	}
}

// countTry counts an opening, if it can.
func (p *Pages) countTry() int64 {
	mark := filepath.Join(p.dir, ownerFile)
	st, err := os.Stat(mark)
	if err != nil || os.Truncate(mark, st.Size()+1) != nil {
		return 0
	}
	return st.Size() + 1
}

// forgetTries begins that count anew.
func (p *Pages) forgetTries() error { return os.Truncate(filepath.Join(p.dir, ownerFile), 0) }

func (p *Pages) options() badger.Options {
	o := badger.DefaultOptions(filepath.Join(p.dir, "db")).
		WithLogger(nil).
		WithSyncWrites(true). // a batch that was answered stays
		WithMetricsEnabled(false).
		WithDetectConflicts(false).
		WithNumVersionsToKeep(1).      // above what Keep named, all
		WithCompression(options.None). // versions and checksums do not compress
		WithMemTableSize(memTableBytes).
		WithNumMemtables(memTables).
		WithBlockSize(tableBlockBytes).
		WithBlockCacheSize(0).                         // tables are mapped
		WithValueThreshold(store.TaggedPageBytes + 1). // in the tables: no value log to collect
		WithValueLogFileSize(16 << 20).
		WithChecksumVerificationMode(options.OnBlockRead)
	if p.compacts {
		return o.WithNumCompactors(2) // the fewest
	}
	return o.WithNumCompactors(0).WithNumLevelZeroTablesStall(math.MaxInt32)
}

// Wipe forgets every page. The files are deleted rather than emptied by the
// database: whatever state a crash left them in, it is gone.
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
	if err := errors.Join(os.RemoveAll(o.Dir), p.forgetTries()); err != nil {
		return fmt.Errorf("empty the index pages: %w", err)
	}
	var err error
	if p.db, err = p.open(); err != nil {
		p.why = fmt.Errorf("open the index pages: %w", err)
		return p.why
	}
	return nil
}

// open opens the database; in memory and without what is on the disk when the
// file system is so full that Badger's mapped files would find no blocks, which
// ends the process (SIGBUS). Nothing is saved then until the next opening.
func (p *Pages) open() (*badger.DB, error) {
	free, err := p.free()
	if err != nil {
		return nil, err
	}
	o := p.options()
	if p.poor = free < openReserve; p.poor {
		o = o.WithInMemory(true).WithDir("").WithValueDir("")
	}
	return badger.OpenManaged(o)
}

// free is how many bytes the file system has left for us.
func (p *Pages) free() (uint64, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(p.dir, &fs); err != nil {
		return 0, status.Errorf(status.IO, "free space below the index pages: %w", err)
	}
	return fs.Bavail * uint64(fs.Bsize), nil
}

// Save hands a batch to the goroutine that writes. The store has one in flight
// at a time, so this waits for nothing.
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
	if p.poor || free < p.reserve {
		return status.Errorf(status.NoSpace, "the file system of the index pages has %d MiB left, %d MiB are kept free: make room below %s%s", free>>20, p.reserve>>20, p.dir,
			map[bool]string{true: ", and start the host again"}[p.poor])
	}
	if p.crowded() {
		p.reopen(true)
	}
	p.using.RLock()
	defer p.using.RUnlock()
	if p.db == nil {
		return p.why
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

// Get returns the newest version of a page.
func (p *Pages) Get(key []byte) ([]byte, error) {
	p.using.RLock()
	defer p.using.RUnlock()
	if p.db == nil {
		return nil, p.why
	}
	tx := p.db.NewTransactionAt(math.MaxUint64, false)
	defer tx.Discard()
	it, err := tx.Get(key)
	if err != nil {
		return nil, err
	}
	return it.ValueCopy(nil)
}

// Load calls f for every page as of a version.
func (p *Pages) Load(at uint64, f func(s store.SavedPage, newer bool) error) (top uint64, err error) {
	p.using.RLock()
	defer p.using.RUnlock()
	if p.db == nil {
		return 0, p.why
	}
	tx := p.db.NewTransactionAt(math.MaxUint64, false)
	defer tx.Discard()
	o := badger.DefaultIteratorOptions
	o.AllVersions = true     // of a key, the newest first
	o.PrefetchValues = false // they are in the tables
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
		case found: // older still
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
	return top, errors.Join(give(), p.forgetTries())
}

// Keep lets Badger drop, from the next batch on, what no version from at on sees.
func (p *Pages) Keep(at uint64) { p.keep.Store(at) }

// Close writes what was begun and closes the database.
func (p *Pages) Close() error {
	p.mu.Lock()
	if !p.closed {
		close(p.saves)
	}
	p.closed = true
	p.mu.Unlock()
	p.wg.Wait()
	p.using.Lock()
	defer p.using.Unlock()
	return errors.Join(p.closeDB(), p.forgetTries())
}

func (p *Pages) closeDB() error {
	if p.db == nil {
		return nil
	}
	err := p.db.Close()
	if p.db, p.why = nil, errClosed; err != nil && !errors.Is(err, badger.ErrDBClosed) {
		return fmt.Errorf("close the index pages: %w", err)
	}
	return nil
}
