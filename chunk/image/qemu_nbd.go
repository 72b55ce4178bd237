// This file reads the disk in an image from qemu-nbd, so that it needs no temporary file.

package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sort"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// exitWait is how long qemu-nbd may take to exit, once its connection has ended.
const exitWait = 10 * time.Second

// Export is an NBD client's connection. A request that the server has not answered fails with
// status.Unavailable.
type Export interface {
	io.ReaderAt
	io.Closer
	Size() uint64
}

// converted is the disk in an image that is not raw.
type converted struct {
	Export
	data    []extent // in order; all other bytes are zeros
	server  *qemuProcess
	explain func(error) error // a failure of the Export
}

// convert checks an image, and returns its disk, which can be read until ctx ends.
func (o *opener) convert(ctx context.Context, f *os.File, format string) (*converted, error) {
	if err := selfContained(f, format, o.name); err != nil {
		return nil, err
	}
	if err := o.qemuImg(ctx, f, nil, "check", "-q", "-f", format); err != nil {
		return nil, err
	}
	c, err := o.serve(ctx, f, format)
	if err != nil {
		return nil, err
	}
	if c.Size() > sizeMax {
		err = o.errTooLarge()
	} else {
		c.data, err = o.mapData(ctx, f, format, int64(c.Size()))
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	o.Say("converting %s from %s", o.name, format)
	return c, nil
}

// serve starts qemu-nbd on an image, and connects to it.
func (o *opener) serve(ctx context.Context, f *os.File, format string) (*converted, error) {
	q, err := o.qemu(ctx, f, "qemu-nbd", "--read-only", "-f", format)
	if err != nil {
		return nil, err
	}
	listener, conn, err := privateListener()
	if err != nil {
		return nil, fmt.Errorf("cannot create a socket for qemu-nbd: %w", err)
	}
	// Socket activation needs the ID of the new process, which only that process knows in time.
	q.Path, q.Args = "/bin/sh", append([]string{"sh", "-c", `LISTEN_FDS=1 LISTEN_PID=$$ exec "$@"`, "sh", q.Path}, q.Args[1:]...)
	q.ExtraFiles = []*os.File{listener}
	if err := q.start(); err != nil {
		return nil, errors.Join(err, ctx.Err(), listener.Close(), conn.Close())
	}
	c := &converted{server: q}
	c.explain = func(err error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if k := status.Of(err); c.Export != nil && k != status.Unavailable && k != status.Shutdown {
			return o.damaged(err)
		}
		q.end(exitWait)
		return o.qemuError(q)
	}
	if err := listener.Close(); err != nil {
		q.end(0)
		return nil, errors.Join(err, conn.Close())
	}
	export, err := o.NBD(ctx, conn)
	if err != nil {
		defer q.end(0)
		return nil, c.explain(err)
	}
	c.Export = export
	return c, nil
}

// privateListener returns a listening socket, and the only connection that it will ever accept. Every
// user can reach its abstract address, but its queue has one place, and it is shut once that is taken.
func privateListener() (*os.File, net.Conn, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	listener := os.NewFile(uintptr(fd), "listener")
	err = errors.Join(unix.Bind(fd, &unix.SockaddrUnix{}), unix.Listen(fd, 0)) // the kernel chooses the address
	addr, aerr := unix.Getsockname(fd)
	if err = errors.Join(err, aerr); err != nil {
		return nil, nil, errors.Join(err, listener.Close())
	}
	conn, err := net.Dial("unix", addr.(*unix.SockaddrUnix).Name)
	if err != nil {
		return nil, nil, errors.Join(err, listener.Close())
	}
	if err := unix.Shutdown(fd, unix.SHUT_RD); err != nil {
		return nil, nil, errors.Join(err, conn.Close(), listener.Close())
	}
	return listener, conn, nil
}

// ReadAt implements io.ReaderAt.
func (c *converted) ReadAt(p []byte, off int64) (int, error) {
	n, err := c.Export.ReadAt(p, off)
	if err != nil && err != io.EOF {
		err = c.explain(err)
	}
	return n, err
}

// Close implements io.Closer.
func (c *converted) Close() error {
	c.server.end(0)
	return c.Export.Close()
}

// next returns the offset of the first data at or after off, or sizeMax.
func (c *converted) next(off int64) int64 {
	if i := sort.Search(len(c.data), func(i int) bool { return c.data[i].offset+c.data[i].length > off }); i < len(c.data) {
		return max(off, c.data[i].offset)
	}
	return sizeMax
}
