// This file sets up the mounts and drops the privileges inside a new sandbox.

package cage

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// root is the mount point at which the program's file system is assembled. Every machine has this
// directory, and the sandbox does not need its contents.
const root = "/sys"

// devices lists what the program finds in /dev, if the host has it.
var devices = []string{"/dev/null", "/dev/zero", "/dev/urandom", "/dev/kvm"}

// enter confines the process as c describes. Only the calling thread matters, because exec ends the
// others.
func (c *Cage) enter() error {
	if err := unix.CloseRange(uint(3+c.Files), math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return err
	}
	unix.Umask(0)
	// From here on, mounts do not propagate in either direction.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	if err := unix.Mount("tmpfs", root, "tmpfs", unix.MS_NOSUID|unix.MS_NOEXEC, "size=64k,mode=755"); err != nil {
		return fmt.Errorf("mount the new root file system: %w", err)
	}
	if err := c.populate(); err != nil {
		return err
	}
	if err := pivotRoot(); err != nil {
		return fmt.Errorf("switch to the new root: %w", err)
	}
	if err := unix.Chdir("/" + c.Dir); err != nil {
		return fmt.Errorf("change directory to %s: %w", c.Dir, err)
	}
	unix.Umask(0o022)
	if err := c.drop(); err != nil || !c.Network {
		return err
	}
	return unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) // changing the user cleared this setting
}

// populate fills the new root.
func (c *Cage) populate() error {
	for _, p := range c.Read {
		if err := bind(p, p, unix.MOUNT_ATTR_RDONLY|unix.MOUNT_ATTR_NODEV); err != nil {
			return err
		}
	}
	for _, p := range c.Write {
		if err := bind(p, p, unix.MOUNT_ATTR_NOEXEC|unix.MOUNT_ATTR_NODEV); err != nil {
			return err
		}
	}
	for _, p := range c.Boot {
		f, err := c.OpenBoot(p)
		if err != nil {
			return err
		}
		err = bind("/proc/self/fd/"+strconv.Itoa(int(f.Fd())), p, unix.MOUNT_ATTR_RDONLY|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOEXEC)
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	for _, p := range devices {
		if err := c.device(p); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// bind bind-mounts a file or directory at a path of the new root.
func bind(from, at string, attr uint64) error {
	st, err := os.Stat(from)
	if err != nil {
		return err
	}
	to, err := mountPoint(at, st.IsDir())
	if err == nil {
		err = unix.Mount(from, to, "", unix.MS_BIND|unix.MS_REC, "")
	}
	if err == nil {
		err = unix.MountSetattr(unix.AT_FDCWD, to, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: attr | unix.MOUNT_ATTR_NOSUID})
	}
	if err != nil {
		return fmt.Errorf("bind-mount %s: %w", at, err)
	}
	return nil
}

// mountPoint creates a mount point in the new root.
func mountPoint(at string, dir bool) (string, error) {
	to := filepath.Join(root, at)
	if dir {
		return to, os.MkdirAll(to, 0o755)
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return "", err
	}
	f, err := os.OpenFile(to, os.O_CREATE, 0o444)
	if err != nil {
		return "", err
	}
	return to, f.Close()
}

// device gives the program access to a device regardless of its mode on the host. Only root can
// create device nodes; other users get a bind mount of the host's node with their existing
// permissions.
func (c *Cage) device(path string) error {
	if c.UID == 0 {
		return bind(path, path, 0)
	}
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(root, "dev"), 0o755); err != nil {
		return err
	}
	return unix.Mknod(filepath.Join(root, path), unix.S_IFCHR|0o666, int(st.Rdev))
}

// pivotRoot switches to the new root and detaches the old one.
func pivotRoot() error {
	if err := unix.Chdir(root); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return err
	}
	// The old root is now mounted on top of the new one.
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return err
	}
	if err := unix.Chdir("/"); err != nil {
		return err
	}
	return unix.MountSetattr(unix.AT_FDCWD, "/", 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
}

// drop drops the privileges of this thread, from which the program inherits them.
func (c *Cage) drop() error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	for n := uintptr(0); n <= unix.CAP_LAST_CAP; n++ {
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, n, 0, 0, 0); err != nil && !errors.Is(err, unix.EINVAL) { // older kernels have fewer capabilities
			return fmt.Errorf("drop capability %d: %w", n, err)
		}
	}
	if id := uintptr(c.UID); id != 0 {
		for _, call := range [][4]uintptr{{unix.SYS_SETGROUPS}, {unix.SYS_SETRESGID, id, id, id}, {unix.SYS_SETRESUID, id, id, id}} {
			if _, _, errno := unix.RawSyscall(call[0], call[1], call[2], call[3]); errno != 0 {
				return fmt.Errorf("become user %d: %w", c.UID, errno)
			}
		}
	}
	var none [2]unix.CapUserData
	return unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0])
}
