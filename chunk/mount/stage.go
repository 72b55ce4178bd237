// This file keeps the memory of each store's staging area in a file on a tmpfs.

package mount

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

// StageDir is where staging areas are kept.
const StageDir = "/dev/shm"

// A file starts with a block that holds the device and the path of the host's state directory, so that the
// file can be removed once that is gone. The memory of a disk.Stage follows.
const (
	stageRingBytes = 8 << 20
	stageFileBytes = 2*disk.Align + stageRingBytes
	stagePrefix    = "cairn-stage-"
	// After stageGrace, a state directory that cannot be found is taken to be gone, and not just unmounted.
	stageGrace = 24 * time.Hour
)

// StageFile is the open and locked file of a staging area.
type StageFile struct {
	f        *os.File
	mapped   []byte
	reserved []byte // the addresses around mapped
}

// OpenStageFile opens or creates the staging area of a store that belongs to a state directory.
func OpenStageFile(stateDir string, id ids.StoreID) (*StageFile, error) {
	return openStageFile(StageDir, stateDir, id)
}

// stagePath names a staging area by the store, and by its state directory under whatever path.
func stagePath(dir, stateDir string, id ids.StoreID) (path string, device uint64, err error) {
	var st unix.Stat_t
	if err := unix.Stat(stateDir, &st); err != nil {
		return "", 0, &fs.PathError{Op: "stat", Path: stateDir, Err: err}
	}
	return filepath.Join(dir, fmt.Sprintf("%s%x-%x-%x", stagePrefix, id[:], st.Dev, st.Ino)), st.Dev, nil
}

func openStageFile(dir, stateDir string, id ids.StoreID) (_ *StageFile, err error) {
	if stateDir, err = filepath.Abs(stateDir); err != nil {
		return nil, err
	}
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil || st.Type != unix.TMPFS_MAGIC {
		return nil, fmt.Errorf("cannot use %s: %w", dir, cmp.Or(err, errors.New("it is not a tmpfs")))
	}
	path, device, err := stagePath(dir, stateDir, id)
	if err != nil {
		return nil, err
	}
	f, err := lockStageFile(path, os.O_CREATE)
	if err != nil {
		return nil, err
	}
	removeAbandonedStages(dir)
	s := &StageFile{f: f}
	if err := s.mapFile(); err != nil {
		info, statErr := f.Stat()
		unused := statErr == nil && info.Size() < stageFileBytes
		return nil, errors.Join(fmt.Errorf("cannot get %d MiB for %s: %w", stageRingBytes>>20, path, err), s.Close(unused))
	}
	clear(s.mapped[:disk.Align])
	copy(s.mapped[:disk.Align-1], fmt.Sprintf("%d %s", device, stateDir))
	return s, nil
}

func (s *StageFile) mapFile() (err error) {
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Fallocate(int(s.f.Fd()), 0, 0, stageFileBytes) // otherwise a full tmpfs would raise SIGBUS
	}
	if err != nil {
		return err
	}
	// A mapping of s.f would keep its lock for as long as another disk keeps a dead process from ending.
	unlocked, err := os.OpenFile(fmt.Sprint("/proc/self/fd/", s.f.Fd()), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(s.mapHuge(int(unlocked.Fd())), unlocked.Close())
}

// mapHuge maps the file with huge pages if the kernel has some. A direct write then pins one page and not hundreds.
// They need an aligned address, which the kernel does not choose for a tmpfs.
func (s *StageFile) mapHuge(fd int) (err error) {
	const hugePage = 2 << 20
	if s.reserved, err = unix.Mmap(-1, 0, stageFileBytes+hugePage, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS); err != nil {
		return err
	}
	aligned := s.reserved[-uintptr(unsafe.Pointer(&s.reserved[0]))%hugePage:][:stageFileBytes:stageFileBytes]
	if _, err = unix.MmapPtr(fd, 0, unsafe.Pointer(&aligned[0]), stageFileBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_FIXED); err != nil {
		return err
	}
	s.mapped = aligned
	_ = unix.Madvise(s.mapped, unix.MADV_DONTDUMP) // only spares a core dump the data of guests
	_ = unix.Madvise(s.mapped, unix.MADV_COLLAPSE) // only saves time; Linux has it since 6.1
	return nil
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

// removeStageFile removes the staging area that a failed or killed store has left.
func removeStageFile(stateDir string, id ids.StoreID) error {
	path, _, err := stagePath(StageDir, stateDir, id)
	if err == nil {
		removeUnlocked(path)
	}
	return err
}

// removeUnlocked removes a file if it is this user's and not in use. Failing that only wastes memory.
func removeUnlocked(path string) {
	if f, err := lockStageFile(path, 0); err == nil {
		_ = (&StageFile{f: f}).Close(true)
	}
}

// removeAbandonedStages frees the memory that killed processes held for state directories that are gone.
func removeAbandonedStages(dir string) {
	paths, _ := filepath.Glob(filepath.Join(dir, stagePrefix+"*")) // the pattern is valid
	for _, path := range paths {
		if stageIsAbandoned(path) { // checked without the lock, which its owner may be about to take
			removeUnlocked(path)
		}
	}
}

func stageIsAbandoned(path string) bool {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // it was only read
	var file, parent unix.Stat_t
	b := make([]byte, disk.Align)
	if _, err := f.ReadAt(b, 0); err != nil || unix.Fstat(int(f.Fd()), &file) != nil || int(file.Uid) != os.Geteuid() {
		return false
	}
	device, dir, _ := strings.Cut(strings.TrimRight(string(b), "\x00"), " ")
	if !filepath.IsAbs(dir) || unix.Stat(dir, &parent) != unix.ENOENT {
		return false
	}
	for unix.Stat(dir, &parent) != nil && dir != "/" {
		dir = filepath.Dir(dir)
	}
	return device == fmt.Sprint(parent.Dev) || time.Since(time.Unix(file.Mtim.Unix())) > stageGrace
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
	if s.reserved != nil {
		err = errors.Join(err, unix.Munmap(s.reserved))
		s.mapped, s.reserved = nil, nil
	}
	_ = unix.Flock(int(s.f.Fd()), unix.LOCK_UN) // a child process that is being started would keep the lock
	return errors.Join(err, s.f.Close())
}
