// This file checks and opens the host files that a guest boots from.

package cage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// OpenBoot opens a file that a guest boots from and can therefore read. The file must be beneath
// one of dirs, even after following symlinks, unless dirs is empty. It must be world-readable, so
// that no secret of the host leaks. Errors match fs.ErrNotExist, fs.ErrPermission or fs.ErrInvalid
// and have their own messages.
func OpenBoot(path string, dirs []string) (*os.File, error) {
	f, err := beneath(path, dirs)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, refuse(fs.ErrNotExist, "boot file %s does not exist on this host", path)
	}
	if err != nil {
		return nil, err
	}
	st, err := f.Stat()
	switch {
	case err != nil:
		err = fmt.Errorf("boot file %s: %w", path, err)
	case !st.Mode().IsRegular():
		err = refuse(fs.ErrInvalid, "boot file %s is not a regular file", path)
	case st.Mode()&0o004 == 0:
		err = refuse(fs.ErrPermission, "boot file %s is not world-readable, and a guest that boots from it can read it: run `chmod a+r` on it if it contains no secrets", path)
	default:
		return f, nil
	}
	return nil, errors.Join(err, f.Close())
}

// DefaultBootDir is the only boot directory of OpenPublicBoot on a host that names none.
const DefaultBootDir = "/var/lib/cairn/boot"

// OpenPublicBoot is OpenBoot for a file that was chosen by somebody who may not read everything on
// the host. Every user must also be able to enter the directories that lead to it from one of dirs,
// which default to DefaultBootDir.
func OpenPublicBoot(path string, dirs []string) (*os.File, error) {
	if len(dirs) == 0 {
		dirs = []string{DefaultBootDir}
	}
	if err := checkPassable(path, path, dirs); err != nil { // first, so as not to reveal what exists there
		return nil, err
	}
	f, err := OpenBoot(path, dirs)
	if err != nil {
		return nil, err
	}
	link := "/proc/self/fd/" + strconv.Itoa(int(f.Fd()))
	target, err := os.Readlink(link)
	if err == nil && !sameFile(link, target) {
		err = refuse(fs.ErrPermission, "boot file %s has no name in this host's file system: copy it to a directory that every user can enter", path)
	}
	if err == nil {
		err = checkPassable(path, target, dirs)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// checkPassable refuses the boot file name if a directory above path is closed to other users.
func checkPassable(name, path string, dirs []string) error {
	for dir := filepath.Dir(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if slices.ContainsFunc(dirs, func(allowed string) bool { return sameFile(allowed, dir) }) {
			break
		}
		if st, err := os.Stat(dir); err == nil && st.Mode()&0o001 == 0 {
			return refuse(fs.ErrPermission, "boot file %s is in a directory that not every user of this host can enter: move it, or have an administrator choose it", name)
		}
	}
	return nil
}

func sameFile(a, b string) bool {
	x, errX := os.Stat(a)
	y, errY := os.Stat(b)
	return errX == nil && errY == nil && os.SameFile(x, y)
}

// OpenBoot opens one of the cage's boot files.
func (c *Cage) OpenBoot(path string) (*os.File, error) {
	if c.PublicBoot {
		return OpenPublicBoot(path, c.BootDirs)
	}
	return OpenBoot(path, c.BootDirs)
}

func beneath(path string, dirs []string) (*os.File, error) {
	if len(dirs) == 0 {
		return os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	}
	for _, dir := range dirs {
		rel, err := filepath.Rel(dir, path)
		if err != nil || rel == ".." || strings.HasPrefix(rel, "../") {
			continue
		}
		d, err := os.Open(dir)
		if err != nil {
			return nil, err
		}
		fd, err := unix.Openat2(int(d.Fd()), rel, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_CLOEXEC | unix.O_NONBLOCK, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_MAGICLINKS})
		if cerr := d.Close(); err == nil && cerr != nil {
			return nil, errors.Join(cerr, unix.Close(fd))
		}
		switch {
		case errors.Is(err, unix.EXDEV):
			return nil, refuse(fs.ErrPermission, "boot file %s is a symlink that leads out of %s: put the file itself there", path, dir)
		case err != nil:
			return nil, &fs.PathError{Op: "open", Path: path, Err: err}
		}
		return os.NewFile(uintptr(fd), path), nil
	}
	return nil, refuse(fs.ErrPermission, "boot file %s is outside this host's boot directories (%s)", path, strings.Join(dirs, ", "))
}

// refusal wraps an error of package fs with a more specific message.
type refusal struct {
	error
	kind error
}

func (r refusal) Unwrap() error { return r.kind }

func refuse(kind error, format string, args ...any) error {
	return refusal{fmt.Errorf(format, args...), kind}
}
