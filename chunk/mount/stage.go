// This file keeps the memory of each store's staging area in a file on a tmpfs.

package mount

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

// StageDir is where staging areas are kept.
const StageDir = "/dev/shm"

// A file starts with a block that holds the path of the host's state directory, so that the file can be
// removed once that is gone. The memory of a disk.Stage follows.
const (
	stageRingBytes = 8 << 20
	stageFileBytes = 2*disk.Align + stageRingBytes
	stagePrefix    = "cairn-stage-"
)

// StageFile is the open and locked file of a staging area.
type StageFile struct {
	f      *os.File
	mapped []byte
}

// OpenStageFile opens or creates the staging area of a store that belongs to a state directory.
func OpenStageFile(stateDir string, id ids.StoreID) (*StageFile, error) {
	return openStageFile(StageDir, stateDir, id)
}

func openStageFile(dir, stateDir string, id ids.StoreID) (_ *StageFile, err error) {
	if stateDir, err = filepath.Abs(stateDir); err != nil {
		return nil, err
	}
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil || st.Type != unix.TMPFS_MAGIC {
		return nil, errors.Join(fmt.Errorf("%s is not a tmpfs", dir), err)
	}
	removeAbandonedStages(dir)
	owner := sha256.Sum256([]byte(stateDir))
	f, err := lockStageFile(filepath.Join(dir, fmt.Sprintf("%s%x-%x", stagePrefix, id[:], owner[:8])), os.O_CREATE)
	if err != nil {
		return nil, err
	}
	s := &StageFile{f: f}
	err = unix.Fallocate(int(f.Fd()), 0, 0, stageFileBytes) // otherwise a full tmpfs would raise SIGBUS
	if err == nil {
		s.mapped, err = unix.Mmap(int(f.Fd()), 0, stageFileBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot get %d MiB for %s: %w", stageRingBytes>>20, f.Name(), err), s.Close(true))
	}
	_ = unix.Madvise(s.mapped, unix.MADV_DONTDUMP) // only spares a core dump the data of guests
	copy(s.mapped[:disk.Align-1], stateDir)
	return s, nil
}

// lockStageFile opens and locks a file that only this user can have written. Anybody can create files
// in the directory.
func lockStageFile(path string, flags int) (*os.File, error) {
	f, err := os.OpenFile(path, flags|os.O_RDWR|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return nil, err
	}
	var st unix.Stat_t
	err = errors.Join(unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB), unix.Fstat(int(f.Fd()), &st))
	if err == nil && (st.Mode != unix.S_IFREG|0o600 || st.Nlink != 1 || int(st.Uid) != os.Geteuid()) {
		err = errors.New("it is not a private file of this user")
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot use %s: %w", path, err), f.Close())
	}
	return f, nil
}

// removeAbandonedStages frees the memory that killed processes held for state directories that are gone.
// It skips the files that it cannot handle.
func removeAbandonedStages(dir string) {
	paths, _ := filepath.Glob(filepath.Join(dir, stagePrefix+"*"))
	for _, path := range paths {
		if !stageIsAbandoned(path) {
			continue // checked without the lock, which its owner may be about to take
		}
		if f, err := lockStageFile(path, 0); err == nil {
			_ = (&StageFile{f: f}).Close(true)
		}
	}
}

func stageIsAbandoned(path string) bool {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // it was only read
	var st unix.Stat_t
	b := make([]byte, disk.Align)
	if _, err := f.ReadAt(b, 0); err != nil || b[0] == 0 || unix.Fstat(int(f.Fd()), &st) != nil || int(st.Uid) != os.Geteuid() {
		return false
	}
	stateDir, _, _ := bytes.Cut(b, []byte{0})
	_, err = os.Lstat(string(stateDir))
	return errors.Is(err, fs.ErrNotExist)
}

// Stage puts the staging area in front of d. The stage must be closed before the file.
func (s *StageFile) Stage(d disk.Disk) *disk.Stage {
	return disk.NewStage(d, s.mapped[disk.Align:], rand.Uint64())
}

// Close closes the file. Remove it only after a clean close of the store: without the file, the next
// Open treats the end of this process as a power loss.
func (s *StageFile) Close(remove bool) (err error) {
	if s == nil {
		return nil
	}
	if remove {
		if err = os.Remove(s.f.Name()); errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	}
	if s.mapped != nil {
		err = errors.Join(err, unix.Munmap(s.mapped))
		s.mapped = nil
	}
	_ = unix.Flock(int(s.f.Fd()), unix.LOCK_UN) // a child process that is being started would keep the lock
	return errors.Join(err, s.f.Close())
}
