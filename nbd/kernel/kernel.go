// Package kernel attaches NBD exports as local block devices (/dev/nbdN) through generic netlink,
// and keeps them connected.
//
// It attaches and detaches devices with several connections each, replaces dead connections,
// propagates size changes and lists the attached devices. The kernel holds all state
// except a device's binding (binding.go). The package moves no data: the kernel does, over the
// sockets that it is given.
//
// # How a device survives a server restart
//
// The kernel keeps the requests of a dead connection and resends them on another. If none is left,
// it waits up to DeadTimeout for Keep to supply new ones (NBD_CMD_RECONFIGURE). A request is resent
// once it has been unanswered for Timeout, whether or not its connection died. The server closes a
// connection that it could not read for a third of that time and discards the unread bytes
// (Config.Unread in nbd/server). On this side, a TCP connection that cannot reach the server also
// dies before Timeout. A request still queued on an abandoned connection therefore never overwrites
// newer data.
package kernel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Config specifies the export to attach and the kernel's timeouts.
type Config struct {
	URI         string
	Index       int           // the N of /dev/nbdN; negative selects the first free device
	Connections int           // default 4; 1 if the server does not allow several
	Timeout     time.Duration // until an unanswered request is resent (default 12 s)
	DeadTimeout time.Duration // how long requests wait when no connection is left (default 10 min)
	RecordDir   string        // where Attach leaves the device's binding for Keep (default /run/cairn)
	Log         *slog.Logger  // nil disables logging
	Faults      *retry.Set    // lists what Keep works around; optional
}

const (
	maxConnections = 16
	dialWait       = 10 * time.Second
	// peerTimeout closes a TCP connection whose server is unreachable. It is half the default
	// Timeout, so that its queued requests are gone before they are resent.
	peerTimeout = 6 * time.Second
	followEvery = 2 * time.Second // Keep polls for size changes and missed notifications
)

func (c *Config) defaults() error {
	c.Connections = cmp.Or(c.Connections, 4)
	c.Timeout = cmp.Or(c.Timeout, 12*time.Second)
	c.DeadTimeout = cmp.Or(c.DeadTimeout, 10*time.Minute)
	c.RecordDir = cmp.Or(c.RecordDir, recordDir)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	switch {
	case c.Connections < 0 || c.Connections > maxConnections:
		return status.Errorf(status.Invalid, "%d connections: the valid range is 1 to %d", c.Connections, maxConnections)
	case c.Timeout < 3*time.Second || c.DeadTimeout < time.Second:
		return status.Errorf(status.Invalid, "invalid timeouts %v and %v: the request timeout must be at least 3 s, and the dead connection timeout at least 1 s", c.Timeout, c.DeadTimeout)
	}
	return nil
}

// Device is an attached block device.
type Device struct {
	Index     int
	Path      string // /dev/nbdN
	URI       string // "" if attached by another program, or on kernels before 5.14
	SizeBytes uint64
}

func path(index int) string { return fmt.Sprintf("/dev/nbd%d", index) }

// sys returns the path of one of the device's sysfs files.
func sys(index int, name string) string {
	return filepath.Join("/sys/block", fmt.Sprintf("nbd%d", index), name)
}

// Attach connects a device and returns it. The caller must arrange for Keep to run.
func Attach(ctx context.Context, cfg Config) (Device, error) {
	if err := cfg.defaults(); err != nil {
		return Device{}, err
	}
	f, err := family()
	if err != nil {
		return Device{}, err
	}
	files, x, err := dialAll(ctx, cfg, ids.Binding{})
	defer closeAll(files)
	if err != nil {
		return Device{}, err
	}
	m := message{family: f, cmd: cmdConnect}
	if cfg.Index >= 0 {
		m.u32(attrIndex, uint32(cfg.Index))
	}
	m.u64(attrSize, x.Size)
	m.u64(attrBlockSize, blockSize(x.Size))
	m.u64(attrServer, uint64(x.Flags))
	m.u64(attrClient, 0)
	m.seconds(attrTimeout, cfg.Timeout)
	m.seconds(attrDeadConn, cfg.DeadTimeout)
	m.sockets(files)
	m.identifier(cfg.URI)
	as, err := m.do()
	if errors.Is(err, status.Held) {
		return Device{}, status.Errorf(status.Held, "%s is in use: choose another device, or omit it", path(cfg.Index))
	}
	if err != nil {
		return Device{}, err
	}
	index, ok := find(as, attrIndex, 4)
	if !ok {
		return Device{}, status.Errorf(status.Internal, "the kernel attached an NBD device but did not report its index")
	}
	cfg.Index = int(int32(native.Uint32(index)))
	r := recordOf(cfg.URI, cfg.Index)
	if err := r.bind(cfg, x.Binding); err != nil {
		return Device{}, errors.Join(err, Detach(ctx, cfg.Index))
	}
	return Device{Index: cfg.Index, Path: path(cfg.Index), URI: cfg.URI, SizeBytes: x.Size}, nil
}

// blockSize returns the device's logical block size: cairn's own, if it divides the size.
func blockSize(size uint64) uint64 {
	if size%nbd.PreferBlock == 0 {
		return nbd.PreferBlock
	}
	return 512
}

// dialAll opens the configured number of connections, or one if the server does not allow several.
func dialAll(ctx context.Context, cfg Config, was ids.Binding) (files []*os.File, x nbd.Export, err error) {
	for n := 0; n < cfg.Connections; n++ {
		f, got, err := dial(ctx, cfg.URI, cmp.Or(x.Binding, was))
		if err != nil {
			return files, x, err
		}
		files = append(files, f)
		if x = got; x.Flags&nbd.CanMultiConn == 0 {
			break
		}
	}
	return files, x, nil
}

// dial opens the export for the kernel.
func dial(ctx context.Context, uri string, was ids.Binding) (*os.File, nbd.Export, error) {
	ctx, cancel := context.WithTimeout(ctx, dialWait)
	defer cancel()
	nc, x, err := client.Handover(ctx, uri, was)
	if err != nil {
		return nil, x, err
	}
	f, err := fileOf(nc)
	if err = errors.Join(err, nc.Close()); err != nil { // f is a duplicate of the connection's descriptor
		return nil, x, fmt.Errorf("hand %s over to the kernel: %w", uri, err)
	}
	return f, x, nil
}

// fileOf returns the connection's socket. A TCP socket is configured to time out before its
// requests are resent on another.
func fileOf(nc net.Conn) (*os.File, error) {
	switch c := nc.(type) {
	case *net.UnixConn:
		return c.File()
	case *net.TCPConn:
		if err := c.SetNoDelay(true); err != nil {
			return nil, err
		}
		if err := c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 4}); err != nil {
			return nil, err
		}
		f, err := c.File()
		if err != nil {
			return nil, err
		}
		if err := unix.SetsockoptInt(int(f.Fd()), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(peerTimeout.Milliseconds())); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		return f, nil
	}
	return nil, status.Errorf(status.Unsupported, "a %T cannot be given to the kernel", nc)
}

// closeAll closes the sockets. The kernel holds its own references.
func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close() // nothing was written through it
	}
}

// Devices lists the connected devices.
func Devices() ([]Device, error) {
	f, err := netlink.GenlFamilyGet(familyName)
	if err != nil {
		return nil, nil // the kernel has no NBD driver loaded, so nothing is attached
	}
	up, err := connections(f)
	if err != nil {
		return nil, err
	}
	var out []Device
	for index, connected := range up {
		if !connected {
			continue
		}
		d := Device{Index: index, Path: path(index)}
		if b, err := os.ReadFile(sys(index, "backend")); err == nil {
			d.URI = strings.TrimSpace(string(b))
		}
		if d.SizeBytes, err = sizeOf(index); err != nil {
			return nil, err
		}
		out = append(out, d)
	}
	sort.Slice(out, func(i, j int) bool { return out[i].Index < out[j].Index })
	return out, nil
}

// sizeOf returns the size of the block device.
func sizeOf(index int) (uint64, error) {
	b, err := os.ReadFile(sys(index, "size"))
	if err != nil {
		return 0, fmt.Errorf("read the size of %s: %w", path(index), err)
	}
	sectors, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64)
	return sectors * 512, err
}

// ParseDevice parses /dev/nbdN, nbdN or N.
func ParseDevice(s string) (int, error) {
	n := strings.TrimPrefix(strings.TrimPrefix(s, "/dev/"), "nbd")
	i, err := strconv.ParseUint(n, 10, 20)
	if err != nil {
		return 0, status.Errorf(status.Invalid, "%q is not a valid NBD device: use a name such as /dev/nbd0", s)
	}
	return int(i), nil
}

// Detach disconnects a device and waits until the kernel has released it. Requests in flight fail,
// so the device must no longer be in use.
func Detach(ctx context.Context, index int) error {
	f, err := family()
	if err != nil {
		return err
	}
	m := message{family: f, cmd: cmdDisconnect}
	m.u32(attrIndex, uint32(index))
	if _, err := m.do(); err != nil {
		if k := status.Of(err); k == status.NotFound || k == status.Invalid {
			return status.Errorf(status.NotFound, "%s is not attached", path(index))
		}
		return err
	}
	for {
		up, err := connections(f)
		if err != nil || !up[index] {
			return err
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return status.Errorf(status.Timeout, "%s is still being disconnected: %w", path(index), ctx.Err())
		}
	}
}
