// This file creates the files to which volumes and backups are exported.

package volumeops

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// ImageFile describes the file that an export writes.
type ImageFile struct {
	Path   string `json:"-"`
	Format string `json:"format,omitempty" flag:"format" doc:"format of the image; only raw is supported (default: the one that the file's name stands for, or raw)"`
}

// Validate refuses a format that cannot be written.
func (r ImageFile) Validate() error { return image.CheckOutput(r.Path, r.Format) }

// Write calls fill with an empty file, which gets its name once it is complete and durable. It never
// replaces a file. An error after the naming leaves the image in place.
func (r ImageFile) Write(fill func(*os.File) error) error {
	if err := r.Validate(); err != nil {
		return err
	}
	if st, err := os.Lstat(r.Path); err == nil && st.IsDir() {
		return status.Errorf(status.Exists, "%s is a directory: specify a new file in it", r.Path)
	} else if err == nil {
		return status.Errorf(status.Exists, "%s already exists: specify a new file", r.Path)
	}
	var err error
	if f := createUnnamed(r.Path); f != nil {
		err = fillAndLink(f, r.Path, fill)
	} else {
		err = fillAndRename(r.Path, fill)
	}
	if err != nil {
		return err
	}
	if err := linux.SyncName(r.Path); err != nil {
		return fmt.Errorf("the image %s is complete, but its name may not be durable: %w", r.Path, err)
	}
	return nil
}

// createUnnamed creates a file next to path that vanishes if the process is killed. It returns nil
// where that is impossible, as on NFS and FAT.
func createUnnamed(path string) *os.File {
	dir, _ := filepath.Split(path) // not cleaned: it may lead through a symbolic link
	fd, err := unix.Open(dir+".", unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil
	}
	f := os.NewFile(uintptr(fd), path)
	if _, err := os.Stat(descriptorPath(f)); err != nil {
		_ = f.Close() // nothing was written
		return nil
	}
	return f
}

func descriptorPath(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }

func fillAndLink(f *os.File, path string, fill func(*os.File) error) (err error) {
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := fill(f); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	err = unix.Linkat(unix.AT_FDCWD, descriptorPath(f), unix.AT_FDCWD, path, unix.AT_SYMLINK_FOLLOW)
	if errors.Is(err, os.ErrExist) {
		return errCreatedMeanwhile(path)
	}
	if err != nil {
		return fmt.Errorf("cannot create %s: %w", path, err)
	}
	return nil
}

// fillAndRename is fillAndLink with a temporary name.
func fillAndRename(path string, fill func(*os.File) error) error {
	part := path + partSuffix
	f, err := os.OpenFile(part, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, os.ErrExist) {
		return status.Errorf(status.Exists, "%s already exists: another export is writing it, or was killed; in that case, remove the file", part)
	}
	if err != nil {
		return fmt.Errorf("cannot create the image: %w", err)
	}
	defer removeIfKilled(part)()
	if err = fill(f); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = renameNoReplace(part, path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(part))
	}
	return nil
}

// removeIfKilled starts a process that removes a file if this one dies before it calls dismiss. On a machine
// without a shell, the file stays.
func removeIfKilled(path string) (dismiss func()) {
	watcher := exec.Command("/bin/sh", "-c", `read -r _; exec rm -f -- "$0"`, path)
	watcher.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a signal to the process group must spare it
	alive, err := watcher.StdinPipe()
	if err != nil || watcher.Start() != nil {
		return func() {}
	}
	return func() {
		_, _, _ = watcher.Process.Kill(), watcher.Wait(), alive.Close() // they can only report the kill
	}
}

func errCreatedMeanwhile(path string) error {
	return status.Errorf(status.Exists, "another process has created %s in the meantime", path)
}

// renameNoReplace renames a file, and fails if the new name exists.
func renameNoReplace(old, name string) error {
	err := unix.Renameat2(unix.AT_FDCWD, old, unix.AT_FDCWD, name, unix.RENAME_NOREPLACE)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.ENOTSUP) {
		err = renameViaPlaceholder(old, name)
	}
	if errors.Is(err, os.ErrExist) {
		return errCreatedMeanwhile(name)
	}
	return err
}

// renameViaPlaceholder is renameNoReplace for file systems without RENAME_NOREPLACE. It reserves
// the name with an empty file and then replaces that file. A hard link would also work, but FAT has
// none.
func renameViaPlaceholder(old, name string) error {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err = errors.Join(f.Close(), os.Rename(old, name)); err != nil {
		return errors.Join(err, os.Remove(name))
	}
	return nil
}
