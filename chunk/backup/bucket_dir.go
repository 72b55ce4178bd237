// This file implements a Bucket in a local directory.

package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// tempDir holds files while they are written, before they are renamed into place. Each file's name
// identifies the process that owns it.
const tempDir = ".tmp"

// tempStale is the age at which a temporary file is considered abandoned, even if its pid is in
// use.
const tempStale = 24 * time.Hour

// Dir is a Bucket in a directory, for example on a mounted disk or network share.
type Dir struct {
	path     string
	device   uint64                  // of the file system that held path when it was opened
	writing  bool                    // opened for writing backups
	syncName func(path string) error // linux.SyncName
	synced   sync.Map                // directories whose existing entries are durable; a few hundred
}

var _ Bucket = (*Dir)(nil)

// OpenDir opens a directory. If create is set, it creates the directory and removes temporary files
// left by killed processes.
func OpenDir(path string, create bool) (*Dir, error) {
	if create {
		if err := os.MkdirAll(path, 0o700); err != nil {
			return nil, fmt.Errorf("cannot create the backup directory: %w", err)
		}
	}
	st, err := os.Stat(path)
	if err != nil {
		return nil, outside(Missing, status.Errorf(status.NotFound, "there is no backup directory %s: %v", path, err))
	}
	if !st.IsDir() {
		return nil, status.Errorf(status.Invalid, "%s is not a directory", path)
	}
	d := &Dir{path: path, device: deviceOf(st), writing: create, syncName: linux.SyncName}
	if create {
		return d, d.removeStaleTemps()
	}
	return d, nil
}

// tempOwner returns the prefix of this machine's temporary file names. A pid follows it.
func tempOwner() string {
	sum := sha256.Sum256([]byte(machine()))
	return fmt.Sprintf("%x-", sum[:4])
}

// removeStaleTemps removes temporary files left by killed processes.
func (d *Dir) removeStaleTemps() error {
	files, err := os.ReadDir(filepath.Join(d.path, tempDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot list temporary files: %w", err)
	}
	for _, f := range files {
		if f.IsDir() { // another program's
			continue
		}
		st, err := f.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue // renamed into place meanwhile
		}
		if err != nil {
			return fmt.Errorf("cannot list temporary files: %w", err)
		}
		old := time.Since(st.ModTime()) > tempStale
		if rest, ours := strings.CutPrefix(f.Name(), tempOwner()); ours {
			pid, _, _ := strings.Cut(rest, "-")
			n, err := strconv.Atoi(pid)
			old = old || err != nil || errors.Is(syscall.Kill(n, 0), syscall.ESRCH)
		}
		if old {
			if err := os.Remove(filepath.Join(d.path, tempDir, f.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("cannot remove a temporary file: %w", err)
			}
		}
	}
	return nil
}

func (d *Dir) String() string { return d.path }

func deviceOf(st fs.FileInfo) uint64 { return st.Sys().(*syscall.Stat_t).Dev }

// checkMounted fails if the directory is no longer on the file system on which it was opened. An
// unmounted share leaves an empty directory, which must neither take objects nor seem to lack them.
func (d *Dir) checkMounted() error {
	if st, err := os.Stat(d.path); err != nil || deviceOf(st) != d.device {
		return errVanished(d)
	}
	return nil
}

// Put implements Bucket. It writes a temporary file, syncs it and renames it.
func (d *Dir) Put(_ context.Context, name string, data []byte) error {
	if err := d.checkMounted(); err != nil {
		return err
	}
	err := d.put(name, data)
	return cmp.Or(d.checkMounted(), fileError(err, Unreachable))
}

func (d *Dir) put(name string, data []byte) error {
	at := filepath.Join(d.path, filepath.FromSlash(name))
	if err := d.makeDirs(filepath.Dir(at)); err != nil {
		return fmt.Errorf("cannot write the backup: %w", err)
	}
	temp := filepath.Join(d.path, tempDir)
	if err := d.makeDirs(temp); err != nil {
		return fmt.Errorf("cannot write the backup: %w", err)
	}
	f, err := os.CreateTemp(temp, fmt.Sprintf("%s%d-*", tempOwner(), os.Getpid()))
	if err != nil {
		return fmt.Errorf("cannot write the backup: %w", err)
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = os.Rename(f.Name(), at)
	}
	if err != nil {
		return fmt.Errorf("cannot write the backup: %w", errors.Join(err, os.Remove(f.Name())))
	}
	if err := d.syncName(at); err != nil {
		d.synced.Delete(filepath.Dir(at))
		return fmt.Errorf("cannot write the backup: %w", err)
	}
	return d.syncPath(filepath.Dir(filepath.FromSlash(name)))
}

// syncPath makes a name in the repository durable, including all its parent directories. A process
// that was killed, or whose sync failed, can leave directory entries that exist only in the
// kernel's cache. Each directory is synced once.
func (d *Dir) syncPath(name string) error {
	for ; name != filepath.Dir(name); name = filepath.Dir(name) {
		at := filepath.Join(d.path, name)
		if _, done := d.synced.Load(filepath.Dir(at)); done {
			continue
		}
		if err := d.syncName(at); err != nil {
			return fmt.Errorf("cannot sync the backups: %w", err)
		}
		d.synced.Store(filepath.Dir(at), true)
	}
	return nil
}

// makeDirs creates a directory and its parents durably.
func (d *Dir) makeDirs(path string) error {
	if _, err := os.Stat(path); err == nil || path == d.path {
		return err
	}
	if err := d.makeDirs(filepath.Dir(path)); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return linux.SyncName(path)
}

// makeEmptyDirs creates directories of the repository.
func (d *Dir) makeEmptyDirs(names ...string) error {
	for _, name := range names {
		if err := d.makeDirs(filepath.Join(d.path, filepath.FromSlash(name))); err != nil {
			return fileError(fmt.Errorf("cannot write to the backup directory: %w", err), Unreachable)
		}
	}
	return nil
}

// Get implements Bucket.
func (d *Dir) Get(_ context.Context, name string) ([]byte, error) { return d.getInto(name, nil) }

func (d *Dir) getInto(name string, buf []byte) ([]byte, error) {
	b, err := readFile(filepath.Join(d.path, filepath.FromSlash(name)), buf)
	return b, d.readError(name, err)
}

func (d *Dir) getRange(name string, off int64, buf []byte) ([]byte, error) {
	f, err := os.Open(filepath.Join(d.path, filepath.FromSlash(name)))
	if err != nil {
		return nil, d.readError(name, err)
	}
	n, err := f.ReadAt(buf, off)
	if err == io.EOF {
		err = nil
	}
	return buf[:n], d.readError(name, cmp.Or(err, f.Close()))
}

func (d *Dir) readError(name string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(d.checkMounted(), status.Errorf(status.NotFound, "there is no %s/%s", d.path, name))
	}
	return fileError(err, "")
}

// readFile reads a file, into buf if that is large enough.
func readFile(path string, buf []byte) ([]byte, error) {
	if buf == nil {
		return os.ReadFile(path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	b := bytes.NewBuffer(buf[:0])
	_, err = b.ReadFrom(f)
	return b.Bytes(), cmp.Or(err, f.Close())
}

// Has implements Bucket. A backup relies on the objects that it finds, so Has makes their directory
// entries durable.
func (d *Dir) Has(_ context.Context, name string) (bool, error) {
	_, err := os.Stat(filepath.Join(d.path, filepath.FromSlash(name)))
	if errors.Is(err, fs.ErrNotExist) {
		return false, d.checkMounted()
	}
	if err == nil && d.writing {
		err = d.syncPath(filepath.FromSlash(name))
	}
	return err == nil, fileError(err, Unreachable)
}

// List implements Bucket. It follows symbolic links, and skips the temporary and system files at the
// top of the directory.
func (d *Dir) List(ctx context.Context, prefix string, each func(string) error) error {
	if err := d.checkMounted(); err != nil {
		return err
	}
	err := d.walk(ctx, prefix[:strings.LastIndex(prefix, "/")+1], prefix, each)
	return cmp.Or(d.checkMounted(), fileError(err, ""))
}

// walk calls each for every file with a prefix below dir, which is empty or ends with a slash.
func (d *Dir) walk(ctx context.Context, dir, prefix string, each func(string) error) error {
	entries, err := os.ReadDir(filepath.Join(d.path, filepath.FromSlash(dir)))
	if errors.Is(err, fs.ErrNotExist) {
		return d.checkNoBrokenLink(dir)
	}
	for _, e := range entries {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			break
		}
		if dir == "" && (e.Name() == tempDir || isSystemFile(e.Name())) { // some, like lost+found, are unreadable
			continue
		}
		name, isDir := dir+e.Name(), e.IsDir()
		if !strings.HasPrefix(name, prefix) {
			continue
		}
		if e.Type()&fs.ModeSymlink != 0 {
			target, err := os.Stat(filepath.Join(d.path, filepath.FromSlash(name)))
			isDir = err == nil && target.IsDir() // a broken link is listed, and Get does not find it
		}
		if isDir {
			err = d.walk(ctx, name+"/", prefix, each)
		} else {
			err = each(name)
		}
	}
	return err
}

// checkNoBrokenLink fails if dir is missing because a symbolic link on its path is broken. It may
// lead to an unmounted disk, and must not pass for an empty directory.
func (d *Dir) checkNoBrokenLink(dir string) error {
	for name := filepath.Clean(filepath.FromSlash(dir)); name != "."; name = filepath.Dir(name) {
		path := filepath.Join(d.path, name)
		if _, err := os.Lstat(path); err == nil {
			if _, err := os.Stat(path); err != nil {
				return fmt.Errorf("cannot follow a symbolic link in the backup directory: %w", err)
			}
		}
	}
	return nil
}

// Remove implements Bucket. The removal of anything but data is durable, so that a power loss cannot
// bring back an index whose objects are gone.
func (d *Dir) Remove(_ context.Context, name string) error {
	at := filepath.Join(d.path, filepath.FromSlash(name))
	err := os.Remove(at)
	if errors.Is(err, fs.ErrNotExist) {
		return d.checkMounted()
	}
	if err == nil && !strings.HasPrefix(name, dataDir) {
		err = d.syncName(at)
	}
	return fileError(err, Unreachable)
}
