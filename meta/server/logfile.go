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

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// logFile is bbolt's file with raft's log and vote, kept without holes.
//
// bbolt makes its file longer and leaves the new part a hole. Every sync behind a
// write there waits for the file system's journal, which has to note the new
// blocks, and the journal for what others on the same file system have just
// written: 3.6 ms at the mean on ext4, where a sync of blocks that are there takes
// 1.1. So holes are filled with zeros before bbolt comes to them, in the
// background. It changes no byte that can be read: a crash at any point leaves
// the same file, with fewer holes.
//
// After a failed sync the page cache may show a transaction that is not on the disk, and bbolt
// reads through that cache. Raft would then acknowledge entries, or repeat a vote, that a
// reboot takes back. So a failed sync stops the node, and every opening drops the file's pages.
type logFile struct {
	*raftboltdb.BoltStore
	log *slog.Logger

	write sync.Mutex // held while bbolt writes, or a hole is filled: what was a hole a moment ago still is
	file  *os.File   // the same file
	size  int64      // when last looked at; guarded by write

	sync   func() error          // of file, which hears of every failed write-back, bbolt's too
	failed atomic.Pointer[error] // the sync that failed; nothing is written from then on
	fatal  func(error)           // stops the node; set before the first write

	grown chan struct{} // it is longer; room for one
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
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: name, BoltOptions: &bbolt.Options{Timeout: time.Second}})
	if err != nil {
		return nil, err
	}
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return nil, errors.Join(err, bolt.Close())
	}
	f := &logFile{BoltStore: bolt, log: log, file: file, grown: make(chan struct{}, 1), stop: make(chan struct{})}
	f.sync, f.fatal = func() error { return unix.Fdatasync(int(file.Fd())) }, func(error) {}
	f.grown <- struct{}{}
	f.wg.Go(f.keepFull)
	return f, nil
}

// Close ends the filling and closes the file.
func (f *logFile) Close() error {
	close(f.stop)
	f.wg.Wait()
	return errors.Join(f.file.Close(), f.BoltStore.Close())
}

// writing lets bbolt write, and sees whether the file has grown by that.
func (f *logFile) writing(do func() error) error {
	f.write.Lock()
	defer f.write.Unlock()
	var err error
	if f.err() == nil {
		if err = do(); err != nil { // most errors leave the file as it was: a full file system, for example
			f.checkSync()
		}
	}
	if failed := f.err(); failed != nil {
		f.fatal(failed)
		return failed
	}
	if st, e := f.file.Stat(); e == nil && st.Size() != f.size {
		f.size = st.Size()
		select {
		case f.grown <- struct{}{}:
		default:
		}
	}
	return err
}

// checkSync syncs the file, and remembers a failure.
func (f *logFile) checkSync() {
	if err := f.sync(); err != nil {
		err = status.Errorf(status.IO, "the metadata log %s could not be synced (%w): check its disk, then start the node again", f.file.Name(), err)
		f.failed.Store(&err)
	}
}

// err is the failed sync, if there was one.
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
	return f.BoltStore.Get(key)
}

// StoreLog implements raft.LogStore.
func (f *logFile) StoreLog(l *raft.Log) error { return f.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (f *logFile) StoreLogs(logs []*raft.Log) error {
	return f.writing(func() error { return f.BoltStore.StoreLogs(logs) })
}

// DeleteRange implements raft.LogStore.
func (f *logFile) DeleteRange(lo, hi uint64) error {
	return f.writing(func() error { return f.BoltStore.DeleteRange(lo, hi) })
}

// Set implements raft.StableStore.
func (f *logFile) Set(key, val []byte) error {
	return f.writing(func() error { return f.BoltStore.Set(key, val) })
}

// SetUint64 implements raft.StableStore.
func (f *logFile) SetUint64(key []byte, val uint64) error {
	return f.writing(func() error { return f.BoltStore.SetUint64(key, val) })
}

// holePiece is filled at once, and synced: a commit's sync waits for it at most.
const holePiece = 256 << 10

// keepFull fills the holes whenever the file has grown, and rests after each
// piece as long as that took.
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
			if full, err = f.fill(zeros); err != nil { // commits say it if it matters: of a full disk, say
				f.log.Warn("the metadata log's file keeps its holes, and commits are slower for it", "err", err)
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

// fill fills the first hole, or the beginning of it; full: there is none.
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
	if err != nil || from >= st.Size() { // every file ends with one
		return true, err
	}
	to, err := f.file.Seek(from, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) { // nothing behind it
		to, err = st.Size(), nil
	}
	if err != nil {
		return false, err
	}
	_, err = f.file.WriteAt(zeros[:min(to-from, int64(len(zeros)))], from)
	return false, err
}
