// This file provides a loop device whose latency can change.

package sick

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/status"
)

// A drive serves an image over NBD to nbdfuse, whose file is under a loop device. If this process is
// killed, nbdfuse dies too and all requests fail, so nothing is left waiting in the kernel.
type drive struct {
	dir     string
	image   *os.File
	size    int64
	latency atomic.Int64 // added to each request, in nanoseconds

	server *server.Server
	fuse   *machines.Process
	loop   *machines.Disk
}

var (
	_ volume.Exports = (*drive)(nil)
	_ volume.Target  = (*drive)(nil)
)

// newDrive attaches the file "image" in dir.
func newDrive(ctx context.Context, dir string, size int64) (_ *drive, err error) {
	d := &drive{dir: dir, size: size}
	if d.image, err = os.OpenFile(filepath.Join(dir, "image"), os.O_RDWR, 0); err != nil {
		return nil, err
	}
	d.server = server.New(server.Config{Exports: d, Unread: 24 * time.Hour})
	if err = d.startFUSE(ctx); err == nil {
		d.loop, err = machines.AttachLoop(filepath.Join(dir, "fuse", "disk"))
	}
	if err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

func (d *drive) startFUSE(ctx context.Context) (err error) {
	if err := os.Mkdir(filepath.Join(d.dir, "fuse"), 0o700); err != nil {
		return err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socketpair", err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "server"), os.NewFile(uintptr(pair[1]), "client")
	defer func() { err = errors.Join(err, ours.Close(), theirs.Close()) }()
	conn, err := net.FileConn(ours)
	if err != nil {
		return err
	}
	d.server.ServeConn(conn, nil)
	// With relative paths, it is not taken for a process of the cluster in whose directory it runs.
	cmd := exec.Command("nbdfuse", "--connections=1", "--pidfile=ready", "fuse/disk", "--fd", "3")
	cmd.Dir, cmd.ExtraFiles = d.dir, []*os.File{theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	log := filepath.Join(d.dir, "nbdfuse.log")
	if d.fuse, err = machines.StartDaemon(cmd, log, nil); err != nil {
		return err
	}
	wait := machines.Wait{Every: 5 * time.Millisecond, While: d.fuse, Logs: func() string { return machines.Tails(log) }}
	return wait.Until(ctx, "nbdfuse is ready", func() error { return unix.Access(filepath.Join(d.dir, "ready"), unix.F_OK) })
}

func (d *drive) close() (err error) {
	if d.loop != nil {
		err = d.loop.Close()
	}
	if d.fuse != nil {
		err = errors.Join(err, d.fuse.Kill())
		if unmounted := unix.Unmount(filepath.Join(d.dir, "fuse"), unix.MNT_DETACH); unmounted != unix.EINVAL { // it did not get that far
			err = errors.Join(err, os.NewSyscallError("umount", unmounted))
		}
	}
	return errors.Join(err, d.server.Close(context.Background()), d.image.Close())
}

// List implements volume.Exports.
func (d *drive) List() []string { return nil }

// Open implements volume.Exports.
func (d *drive) Open(string) (volume.Target, error) { return d, nil }

// Size implements volume.Target.
func (d *drive) Size() uint64 { return uint64(d.size) }

// ReadOnly implements volume.Target.
func (d *drive) ReadOnly() bool { return false }

// Extents implements volume.Target.
func (d *drive) Extents(_, n uint64) []volume.Extent { return []volume.Extent{{Len: n}} }

// Submit implements volume.Target.
func (d *drive) Submit(ops []*volume.Op) {
	for _, op := range ops {
		time.AfterFunc(time.Duration(d.latency.Load()), func() {
			done := volume.Done{Op: op}
			if d.perform(op) != nil {
				done.Status = status.IO
			}
			op.User.(volume.Completer).Complete([]volume.Done{done})
		})
	}
}

// perform ignores flushes, because the drive never loses power.
func (d *drive) perform(op *volume.Op) (err error) {
	switch op.Kind {
	case volume.OpRead:
		if clear(op.States); op.States == nil {
			_, err = d.image.ReadAt(op.Data, int64(op.Off))
		}
	case volume.OpWrite:
		_, err = d.image.WriteAt(op.Data, int64(op.Off))
	case volume.OpZero, volume.OpTrim:
		err = unix.Fallocate(int(d.image.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(op.Off), int64(op.Len))
	}
	return err
}
