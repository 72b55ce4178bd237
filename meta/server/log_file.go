package server

import (
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// logFile is the bbolt file that holds raft's log and vote. It keeps the file free of holes and
// makes sync failures fatal.
//
// bbolt extends its file with a hole. A sync after a write into a hole waits for the file system's
// journal to record the new blocks, and the journal in turn waits for other writers on the same
// file system. On ext4 that takes 3.6 ms on average, compared with 1.1 ms for allocated blocks. A
// background goroutine therefore fills holes with zeros before bbolt reaches them. This changes no
// readable byte, so a crash at any point leaves the same file with fewer holes.
//
// After a failed sync the page cache may show a transaction that is not on the disk, and bbolt
// reads through that cache. Raft would then acknowledge entries, or repeat a vote, that a reboot
// undoes. A failed sync therefore stops the node, and every open drops the file's cached pages.
type logFile struct {
	name string
	log  *slog.Logger

	write sync.Mutex   // held while bbolt writes or a hole is filled, so that a hole stays a hole until it is filled
	size  atomic.Int64 // after the last write

	// Either lock is enough to use bolt and file. Replacing them (log_rewrite.go) takes write, then swap.
	swap sync.RWMutex
	bolt *raftboltdb.BoltStore
	file *os.File // second descriptor of the same file

	sync   func() error          // syncs file, which reports every failed write-back, including bbolt's
	failed atomic.Pointer[error] // the error of a failed sync; nothing is written afterwards
	fatal  func(error)           // stops the node; set before the first write

	grown chan struct{} // signals that the file has grown; capacity 1
	stop  chan struct{}
	wg    sync.WaitGroup
}

var (
	_ raft.LogStore    = (*logFile)(nil)
	_ raft.StableStore = (*logFile)(nil)
)

func openLogFile(name string, log *slog.Logger) (*logFile, error) {
	if err := linux.Reload(name); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	if err := linux.SyncName(name); err != nil { // the previous process may have died just after it replaced the file
		return nil, err
	}
	bolt, file, err := openBolt(name)
	if err != nil {
		return nil, err
	}
	f := &logFile{name: name, log: log, bolt: bolt, file: file, grown: make(chan struct{}, 1), stop: make(chan struct{})}
	f.sync, f.fatal = func() error { return unix.Fdatasync(int(f.file.Fd())) }, func(error) {}
	f.noteSize()
	f.wg.Go(f.keepFull)
	return f, nil
}

func openBolt(name string) (*raftboltdb.BoltStore, *os.File, error) {
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: name, BoltOptions: &bbolt.Options{Timeout: time.Second}})
	if err != nil {
		return nil, nil, err
	}
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return nil, nil, errors.Join(err, bolt.Close())
	}
	return bolt, file, nil
}

// Close stops filling holes and closes the file.
func (f *logFile) Close() error {
	close(f.stop)
	f.wg.Wait()
	return errors.Join(f.file.Close(), f.bolt.Close())
}

// writing runs a bbolt write under the lock.
func (f *logFile) writing(do func() error) error {
	f.write.Lock()
	defer f.write.Unlock()
	var err error
	if f.err() == nil {
		if err = do(); err != nil { // most errors, such as a full file system, leave the file unchanged
			f.checkSync()
		}
	}
	if failed := f.err(); failed != nil {
		f.fatal(failed)
		return failed
	}
	f.noteSize()
	return err
}

// noteSize records the file's size, and wakes the hole filler if it has changed.
func (f *logFile) noteSize() {
	if st, err := f.file.Stat(); err == nil && f.size.Swap(st.Size()) != st.Size() {
		select {
		case f.grown <- struct{}{}:
		default:
		}
	}
}

// checkSync syncs the file, and remembers a failure.
func (f *logFile) checkSync() {
	f.swap.RLock()
	defer f.swap.RUnlock()
	f.noteSync(f.sync())
}

// noteSync remembers the error of a sync, if any.
func (f *logFile) noteSync(err error) {
	if err != nil {
		err = status.Errorf(status.IO, "the metadata log %s could not be synced (%w): check its disk, then start the node again", f.name, err)
		f.failed.Store(&err)
	}
}

// err returns the error of a failed sync, or nil.
func (f *logFile) err() error {
	if err := f.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// Get implements raft.StableStore.
func (f *logFile) Get(key []byte) ([]byte, error) {
	if err := f.err(); err != nil {
		return nil, err
	}
	f.swap.RLock()
	defer f.swap.RUnlock()
	return f.bolt.Get(key)
}

// GetUint64 implements raft.StableStore.
func (f *logFile) GetUint64(key []byte) (uint64, error) {
	f.swap.RLock()
	defer f.swap.RUnlock()
	return f.bolt.GetUint64(key)
}

// FirstIndex implements raft.LogStore.
func (f *logFile) FirstIndex() (uint64, error) {
	f.swap.RLock()
	defer f.swap.RUnlock()
	return f.bolt.FirstIndex()
}

// LastIndex implements raft.LogStore.
func (f *logFile) LastIndex() (uint64, error) {
	f.swap.RLock()
	defer f.swap.RUnlock()
	return f.bolt.LastIndex()
}

// GetLog implements raft.LogStore.
func (f *logFile) GetLog(index uint64, l *raft.Log) error {
	f.swap.RLock()
	defer f.swap.RUnlock()
	return f.bolt.GetLog(index, l)
}

// StoreLog implements raft.LogStore.
func (f *logFile) StoreLog(l *raft.Log) error { return f.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (f *logFile) StoreLogs(logs []*raft.Log) error {
	return f.writing(func() error { return f.bolt.StoreLogs(logs) })
}

// DeleteRange implements raft.LogStore.
func (f *logFile) DeleteRange(lo, hi uint64) error {
	return f.writing(func() error { return f.bolt.DeleteRange(lo, hi) })
}

// Set implements raft.StableStore.
func (f *logFile) Set(key, val []byte) error {
	return f.writing(func() error { return f.bolt.Set(key, val) })
}

// SetUint64 implements raft.StableStore.
func (f *logFile) SetUint64(key []byte, val uint64) error {
	return f.writing(func() error { return f.bolt.SetUint64(key, val) })
}

// holePiece is the amount filled and synced in one step. A commit's sync waits for at most that
// much.
const holePiece = 256 << 10

// keepFull fills the holes whenever the file has grown. After each piece it pauses for as long as
// the piece took.
func (f *logFile) keepFull() {
	zeros := make([]byte, holePiece)
	for {
		select {
		case <-f.grown:
		case <-f.stop:
			return
		}
		for full := false; !full; {
			began := time.Now()
			var err error
			if full, err = f.fill(zeros); err != nil { // if it matters, as with a full disk, commits fail too
				f.log.Warn("cannot fill the holes in the metadata log file; commits will be slower", "err", err)
				break
			}
			select {
			case <-time.After(time.Since(began)):
			case <-f.stop:
				return
			}
		}
	}
}

// fill fills the first hole, or its beginning. full reports that there are no holes.
func (f *logFile) fill(zeros []byte) (full bool, err error) {
	full, err = f.fillUnsynced(zeros)
	if full || err != nil {
		return full, err
	}
	f.checkSync()
	return false, f.err()
}

func (f *logFile) fillUnsynced(zeros []byte) (full bool, err error) {
	f.write.Lock()
	defer f.write.Unlock()
	st, err := f.file.Stat()
	if err != nil {
		return false, err
	}
	from, err := f.file.Seek(0, unix.SEEK_HOLE)
	if err != nil || from >= st.Size() { // every file ends with an implicit hole
		return true, err
	}
	to, err := f.file.Seek(from, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) { // no data follows the hole
		to, err = st.Size(), nil
	}
	if err != nil {
		return false, err
	}
	_, err = f.file.WriteAt(zeros[:min(to-from, int64(len(zeros)))], from)
	return false, err
}
