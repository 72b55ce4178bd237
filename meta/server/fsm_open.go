// This file opens and verifies the Badger database, and wipes it if it cannot be trusted.

package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"time"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/options"

	"github.com/cairnstore/cairn/meta/internal/badgercheck"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// tableBytes returns a node's memtable size, between 8 and 9 MiB. All nodes write the same data, so
// with equal sizes they would flush at the same moment and leave no fast majority. The size is
// constant per node, because after a crash Badger replays a memtable's log into a table of that
// size.
func tableBytes(id string) int64 {
	return 8<<20 + int64(crc32.ChecksumIEEE([]byte(id))%(1<<20))
}

// blockCacheBytes limits Badger's cache of decompressed blocks. The tables are mapped, so a miss
// costs only the decompression of one block. A scan of the state fills the cache with blocks that
// nothing reads again, and the garbage collector's headroom doubles their cost in resident memory.
const blockCacheBytes = 4 << 20

func (f *fsm) openBadger() (*badger.DB, error) {
	opt := badger.DefaultOptions(f.dir).WithLogger(nil).WithSyncWrites(false).
		WithMemTableSize(f.table).WithNumMemtables(2).WithBlockCacheSize(blockCacheBytes).
		WithChecksumVerificationMode(options.OnTableRead).WithVerifyValueChecksum(true).
		WithValueLogFileSize(64 << 20).WithDetectConflicts(false).WithNumCompactors(2).
		WithBypassLockGuard(true) // openFSM locks; Badger's lock would outlive a close in a forked child
	if f.secret != nil {
		opt = opt.WithEncryptionKey(f.secret).WithIndexCacheSize(4 * blockCacheBytes)
	}
	if err := badgercheck.Tables(opt); err != nil {
		return nil, err
	}
	return badger.Open(opt)
}

// openFSM opens the state in dir if it can be trusted: it must not be older than the newest
// snapshot, and its hash must match a full scan. Otherwise the state starts empty. kept reports which
// happened. A trusted state that is ahead of the log stays, and proves that the log is corrupt.
//
// Some damage makes Badger end the process. A marker file next to dir therefore records that an open
// has begun. A start that finds the marker does not try again, and starts empty.
func openFSM(dir string, tableBytes int64, boot func() time.Duration, snapIndex, logLast uint64) (f *fsm, kept bool, err error) {
	f = &fsm{dir: dir, table: tableBytes, boot: boot, knows: state.Format}
	// Lock first: a state that cannot be opened because another process has it open must not be
	// wiped.
	if f.lock, err = lockFile(dir+".lock", "the metadata in "+dir); err != nil {
		return nil, false, err
	}
	if kept, err = f.open(snapIndex, logLast); err != nil {
		return nil, false, errors.Join(err, unlock(f.lock))
	}
	return f, kept, nil
}

func (f *fsm) open(snapIndex, logLast uint64) (kept bool, err error) {
	begun := f.dir + ".opening"
	mark, err := os.OpenFile(begun, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	switch {
	case errors.Is(err, os.ErrExist):
	case err != nil:
		return false, fmt.Errorf("opening the state in %s: %w", f.dir, err)
	default:
		if err := mark.Close(); err != nil {
			return false, fmt.Errorf("opening the state in %s: %w", f.dir, err)
		}
		if db, err := f.openBadger(); err == nil {
			f.db = db
			kept = f.trusted() && f.applied >= snapIndex
		}
	}
	if end := max(logLast, snapIndex); kept && f.applied > end {
		lost := status.Errorf(status.Corrupt, "the metadata log has lost entries: it ends at %d, and the state in %s has applied %d", end, f.dir, f.applied)
		return false, errors.Join(lost, f.db.Close(), os.Remove(begun))
	}
	if !kept {
		if err := f.wipe(); err != nil {
			return false, err
		}
	}
	f.news.begin(f.applied)
	f.beginClock()
	if err := os.Remove(begun); err != nil {
		return false, errors.Join(fmt.Errorf("opening the state in %s: %w", f.dir, err), f.db.Close())
	}
	return kept, nil
}

// beginClock resumes cluster time from the current state.
func (f *fsm) beginClock() {
	kv := newView(f.db)
	defer kv.close()
	f.clock.begin(state.Clock(kv), state.Offset(kv), f.boot())
}

// close closes the database. Anything that it had not synced is in the log.
func (f *fsm) close() error {
	f.halt()
	defer f.lockAll()()
	f.broken = true
	return errors.Join(f.db.Close(), unlock(f.lock))
}

// trusted reads the mark and compares its hash with a scan of every value.
func (f *fsm) trusted() (ok bool) {
	defer func() { // a corrupt table causes an error or a panic
		if recover() != nil {
			ok = false
		}
	}()
	kv := newView(f.db)
	defer kv.close()
	m := kv.Get(keyMark)
	switch {
	case kv.err != nil:
		return false
	case m == nil:
	case len(m) != 17 || m[16] != 0:
		return false
	default:
		f.applied, f.hash = binary.BigEndian.Uint64(m), binary.BigEndian.Uint64(m[8:])
	}
	sum, words, err := hashAll(f.db, kv.txn)
	f.words, f.format = words, state.FormatOf(kv)
	return err == nil && kv.err == nil && sum == f.hash
}

// wipe replaces the database with an empty one. Its contents can be rebuilt from the log and the
// snapshots.
func (f *fsm) wipe() error {
	if f.db != nil {
		_ = f.db.Close() // an error does not matter: the files are deleted next
	}
	if err := os.RemoveAll(f.dir); err != nil {
		return fmt.Errorf("wiping the state in %s: %w", f.dir, err)
	}
	db, err := f.openBadger()
	if err != nil {
		return fmt.Errorf("opening the state in %s: %w", f.dir, err)
	}
	f.db, f.applied, f.hash, f.words, f.format = db, 0, 0, 0, 1
	return nil
}
