// Package readonly serves a disk image that never changes and is slow to read, such as a backup, to
// NBD clients of the same user.
package readonly

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// An image gets at most MaxReads concurrent reads, of at most BlockBytes each.
const (
	MaxReads   = 16
	BlockBytes = 1 << 20
)

const closeWait = 5 * time.Second

// Image is what Serve serves.
type Image struct {
	Data       io.ReaderAt
	Bytes      uint64
	ChunkBytes uint64      // a multiple of BlockBytes
	Chunks     []uint32    // those that are not all zeros, in ascending order
	Failed     func(error) // is told why a client gets an I/O error
}

// Serve serves an image on a Unix socket until ctx ends. If socket is "", it is in a new temporary
// directory. ready is called once clients can connect.
func Serve(ctx context.Context, image Image, socket string, ready func(uri string) error) (err error) {
	if socket == "" {
		var dir string
		if dir, err = os.MkdirTemp("", "cairn-"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
		socket = filepath.Join(dir, "nbd.sock")
	}
	if socket, err = filepath.Abs(socket); err != nil {
		return err
	}
	l, err := server.ListenUnix(server.Socket{Path: socket, Mode: 0o600})
	if err != nil {
		return err
	}
	t := &target{Image: image, cache: cache{from: image.Data, size: int64(image.Bytes)}, turns: make(chan struct{}, MaxReads)}
	s := server.New(server.Config{Exports: t, MaxAllBytes: 256 << 20, Unread: 24 * time.Hour}) // a late read does no harm
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	served := make(chan error, 1)
	go func() { served <- s.Serve(l); stop() }()
	if err = ready(nbd.UnixURI("", socket)); err == nil {
		<-ctx.Done()
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeWait)
	defer cancel()
	err = errors.Join(err, s.Close(closing))
	if why := <-served; !errors.Is(why, server.ErrClosed) {
		err = errors.Join(err, why)
	}
	return err
}

// target is the only export, under any name.
type target struct {
	Image
	cache cache
	turns chan struct{}
}

func (t *target) List() []string                     { return []string{""} }
func (t *target) Open(string) (volume.Target, error) { return t, nil }
func (t *target) Size() uint64                       { return t.Bytes }
func (t *target) ReadOnly() bool                     { return true }

func (t *target) isHole(off uint64) bool {
	_, found := slices.BinarySearch(t.Chunks, uint32(off/t.ChunkBytes))
	return !found
}

func (t *target) Extents(off, n uint64) (out []volume.Extent) {
	for n > 0 {
		step, hole := min(n, t.ChunkBytes-off%t.ChunkBytes), t.isHole(off)
		if len(out) == 0 || out[len(out)-1].Hole != hole {
			out = append(out, volume.Extent{Hole: hole})
		}
		out[len(out)-1].Len += step
		off, n = off+step, n-step
	}
	return out
}

func (t *target) Submit(ops []*volume.Op) {
	for _, op := range ops { // the server limits their number
		go func() { op.User.(volume.Completer).Complete([]volume.Done{{Op: op, Status: t.do(op)}}) }()
	}
}

func (t *target) do(op *volume.Op) status.Kind {
	switch {
	case op.Kind == volume.OpFlush:
	case op.Kind != volume.OpRead:
		return status.Permission
	case op.States != nil:
		for i := range op.States {
			if op.States[i] = volume.BlockData; t.isHole(op.Off + uint64(i)*ids.BlockSize) {
				op.States[i] = volume.BlockHole
			}
		}
	default:
		if err := t.read(op.Data[:op.Len], op.Off); err != nil {
			t.Failed(err)
			return status.IO
		}
	}
	return status.OK
}

func (t *target) read(p []byte, off uint64) error {
	t.turns <- struct{}{}
	defer func() { <-t.turns }()
	for len(p) > 0 {
		n := min(uint64(len(p)), BlockBytes-off%BlockBytes)
		if t.isHole(off) {
			clear(p[:n])
		} else if err := t.cache.read(p[:n], int64(off)); err != nil {
			return err
		}
		p, off = p[n:], off+n
	}
	return nil
}
