// This file runs QEMU in a sandbox and passes it its sockets.

package machine

import (
	"bytes"
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/cage"
)

// A guest that compromises its QEMU can access only QEMU's binary, the system's libraries and
// firmware, its own boot files and the sockets of its own disks. QEMU cannot modify the directories
// that the host process uses, so only the contents of files.own must be treated as untrusted.

// Cage describes the sandbox of a machine's QEMU.
type Cage struct {
	UID int `json:"uid"` // its user; 0: the host process's, in a user namespace

	// DiskSocket is the socket on which QEMU's disks are served. QEMU holds it too, so it outlives
	// the host process, and connections made in the meantime wait for the next process (see
	// Machine.DiskSocket).
	DiskSocket *DiskSocket `json:"-"`
}

// DiskSocket is a listening socket that is shared with a QEMU. A compromised QEMU can make Accept
// block, so Close does not wait for it.
type DiskSocket struct{ *net.UnixListener }

// Close implements net.Listener.
func (d *DiskSocket) Close() error {
	go func() { _ = d.UnixListener.Close() }() // no data can be lost
	return nil
}

// The file descriptors that QEMU inherits.
const (
	monitorFD = 3 + iota
	qmpFD
	consoleFD
	diskSocketFD // sandboxed machines only
	agentFD
	nicFD // the first of the NICs' descriptors
)

// QEMU needs memory in addition to the guest's: more for larger guests, for requests in flight, and
// for translated code if it emulates the CPU.
const (
	memoryOwn        = 512 << 20
	memoryTranslated = 1 << 30
	tasksOwn         = 256
)

// limits returns a machine's resource limits. A healthy machine never comes close to them.
func (s *Spec) limits() cage.Limits {
	l := cage.Limits{MemoryBytes: s.MemoryBytes + s.MemoryBytes/4 + memoryOwn, Tasks: s.CPUs + tasksOwn, CPUs: s.CPUs}
	if s.Accel.Name != "kvm" {
		l.MemoryBytes += memoryTranslated
	}
	return l
}

// bootKind maps an error of cage.OpenBoot to a status kind.
func bootKind(err error) status.Kind {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return status.NotFound
	case errors.Is(err, fs.ErrPermission):
		return status.Permission
	case errors.Is(err, fs.ErrInvalid):
		return status.Invalid
	}
	return status.IO
}

// createFiles creates the files and directories that QEMU opens by name.
func (c *Cage) createFiles(f files) error {
	for _, dir := range []string{f.reach, f.own} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	for _, name := range []string{f.pid, f.consoleLog} {
		file, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o600)
		if err == nil {
			err = file.Close()
		}
		if err != nil {
			return err
		}
	}
	for _, name := range []string{f.pid, f.consoleLog, f.own} {
		if err := c.chown(name); err != nil {
			return err
		}
	}
	return nil
}

// chown makes QEMU's user the owner of a file.
func (c *Cage) chown(name string) error {
	if c == nil || c.UID == 0 {
		return nil
	}
	return os.Lchown(name, c.UID, c.UID)
}

// remove deletes what a sandbox leaves outside the machine's directory.
func (c *Cage) remove() error {
	if c == nil || c.UID == 0 {
		return nil
	}
	return cage.Unlimit(c.UID)
}

// command returns the command that starts QEMU, in its sandbox if it has one.
func command(s *Spec, program string, args []string, f files) (*exec.Cmd, error) {
	if s.Cage == nil {
		cmd := exec.Command(program, args...)
		cmd.Env = []string{} // the host process's environment may contain secrets and name sockets that are not QEMU's
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		return cmd, nil
	}
	c, program, err := caged(program)
	if err != nil {
		return nil, err
	}
	c.PublicBoot = s.PublicBoot
	c.UID, c.BootDirs, c.Files = s.Cage.UID, s.BootDirs, nicFD-monitorFD+len(s.nicFiles())+len(s.vhostDisks())
	if s.hasTPM() {
		c.Files++
	}
	c.Read = append(c.Read, f.reach)
	if s.Firmware != "" {
		flash, err := findUEFI(s.Firmware)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(c.Read, func(dir string) bool { return strings.HasPrefix(flash.Code, dir+"/") }) {
			c.Read = append(c.Read, flash.Code)
		}
	}
	c.Write = []string{f.pid, f.consoleLog}
	if s.Incoming || s.Display != "" {
		c.Write = append(c.Write, f.own)
	}
	for _, file := range []string{s.Kernel, s.Initrd} {
		if file != "" {
			c.Boot = append(c.Boot, file)
		}
	}
	return c.Command(program, args...)
}

// caged returns a sandbox that contains a program and the files that it depends on.
func caged(program string) (c cage.Cage, real string, err error) {
	if real, err = filepath.EvalSymlinks(program); err != nil {
		return c, "", status.Errorf(status.NotFound, "QEMU: %w", err)
	}
	home := filepath.Dir(filepath.Dir(real)) // /usr, or its own installation prefix
	for _, p := range []string{real, "/lib", "/lib64", "/usr/lib", "/usr/lib64", "/usr/share", "/etc/ld.so.cache",
		filepath.Join(home, "lib"), filepath.Join(home, "lib64"), filepath.Join(home, "share")} {
		if _, err := os.Stat(p); err == nil && !slices.Contains(c.Read, p) {
			c.Read = append(c.Read, p)
		}
	}
	return c, real, nil
}

// TryCage returns an error if QEMU cannot run in a sandbox on this machine.
func TryCage(program string, uid int) error {
	c, program, err := caged(program)
	if err != nil {
		return err
	}
	c.UID = uid
	cmd, err := c.Command(program, "--version")
	if err != nil {
		return err
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return status.Errorf(status.Unsupported, "%s (%w)", bytes.TrimSpace(out), err)
	}
	return nil
}

// sockets returns the files that QEMU inherits, from descriptor 3 on.
func sockets(s *Spec, f files) (out []*os.File, err error) {
	defer func() {
		if err != nil {
			for _, file := range out {
				if file != nil {
					err = errors.Join(err, file.Close())
				}
			}
			out = nil
		}
	}()
	add := func(l syscall.Conn) error {
		// Do not use the File method, which would put the socket into blocking mode for this
		// process too.
		fd, raw := -1, syscall.RawConn(nil)
		if raw, err = l.SyscallConn(); err == nil {
			cerr := raw.Control(func(s uintptr) { fd, err = unix.FcntlInt(s, unix.F_DUPFD_CLOEXEC, 0) })
			err = errors.Join(err, cerr)
		}
		if err == nil {
			out = append(out, os.NewFile(uintptr(fd), "socket"))
		}
		return err
	}
	for _, path := range []string{f.monitor, f.qmp, f.console, f.disks, f.agent} {
		if path == f.disks {
			if s.Cage == nil || s.Cage.DiskSocket == nil {
				out = append(out, nil) // a gap keeps the descriptor numbers fixed
			} else if err = add(s.Cage.DiskSocket); err != nil {
				return out, err
			}
			continue
		}
		l, lerr := listen(path)
		if err = lerr; err == nil {
			err = errors.Join(add(l), l.Close())
		}
		if err != nil {
			return out, err
		}
	}
	for _, file := range s.nicFiles() {
		if err := add(file); err != nil {
			return out, err
		}
	}
	return out, nil
}

// listen creates a socket in a directory private to this process, replacing any left by an earlier
// run. Closing the socket does not remove its file.
func listen(path string) (*net.UnixListener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, status.Errorf(status.IO, "socket of a VM: %w", err)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, status.Errorf(status.IO, "socket of a VM: %w", err)
	}
	l.SetUnlinkOnClose(false)
	return l, nil
}

// Outlet returns a socket to which QEMU can send its guest's memory.
func (m *Machine) Outlet() (net.Listener, error) {
	if err := os.MkdirAll(m.files.reach, 0o755); err != nil { // older versions did not create it
		return nil, status.Errorf(status.IO, "VM %s: %w", m.spec.Name, err)
	}
	l, err := listen(m.files.out)
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(true)
	if err := m.spec.Cage.chown(m.files.out); err != nil {
		return nil, errors.Join(status.Errorf(status.IO, "VM %s: %w", m.spec.Name, err), l.Close())
	}
	return l, nil
}

// OpenDiskSocket creates the disk socket of a machine that is about to start in dir, and returns
// its path.
func OpenDiskSocket(dir, name string, c *Cage) (path string, err error) {
	f := filesOf(dir, name)
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return "", status.Errorf(status.IO, "VM directory: %w", err)
	}
	if err := os.MkdirAll(f.reach, 0o755); err != nil {
		return "", status.Errorf(status.IO, "VM directory: %w", err)
	}
	l, err := listen(f.disks)
	if err != nil {
		return "", err
	}
	c.DiskSocket = &DiskSocket{l}
	if err := errors.Join(os.Chmod(f.disks, 0o600), c.chown(f.disks)); err != nil {
		return "", errors.Join(status.Errorf(status.IO, "socket of a VM: %w", err), c.DiskSocket.Close())
	}
	return f.disks, nil
}

// RemoveDiskSocket removes the disk socket of a machine that has exited. It derives the path
// itself, because the path that an adopted socket reports comes from QEMU and cannot be trusted.
func RemoveDiskSocket(dir, name string) error {
	if err := os.Remove(filesOf(dir, name).disks); err != nil && !errors.Is(err, os.ErrNotExist) {
		return status.Errorf(status.IO, "socket of a VM: %w", err)
	}
	return nil
}

// fileOf duplicates one of QEMU's file descriptors. It returns status.NotFound if QEMU has exited.
func (m *Machine) fileOf(number int) (*os.File, error) {
	pidfd, err := unix.PidfdOpen(m.proc.pid, 0)
	if err != nil {
		return nil, status.Errorf(status.NotFound, "process %d: %w", m.proc.pid, err)
	}
	fd, err := unix.PidfdGetfd(pidfd, number, 0)
	if err = errors.Join(err, unix.Close(pidfd)); err != nil {
		return nil, status.Errorf(status.IO, "file %d of process %d: %w", number, m.proc.pid, err)
	}
	return os.NewFile(uintptr(fd), "of QEMU"), nil
}

// DiskSocket retrieves an adopted machine's disk socket from QEMU, which kept it open while there
// was no host process. If a compromised QEMU supplies a different socket, only that QEMU can
// connect through it.
func (m *Machine) DiskSocket() (*DiskSocket, error) {
	file, err := m.fileOf(diskSocketFD)
	if errors.Is(err, status.NotFound) {
		return nil, err
	}
	if err == nil {
		l, lerr := net.FileListener(file)
		err = errors.Join(lerr, file.Close())
		if u, ok := l.(*net.UnixListener); ok && err == nil {
			return &DiskSocket{u}, nil
		}
	}
	// Not every kernel allows retrieving it. Create a new one, which QEMU finds when it next
	// reconnects.
	c := *m.spec.Cage
	if _, derr := OpenDiskSocket(m.spec.Dir, m.spec.Name, &c); derr != nil {
		return nil, errors.Join(err, derr)
	}
	return c.DiskSocket, nil
}

// DiskSocketPath returns the path of a sandboxed machine's disk socket.
func DiskSocketPath(dir, name string) string { return filesOf(dir, name).disks }
