// This file lists and exports the volumes of stopped stores. It needs no cluster.

package clusterops

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/term"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
	"github.com/cairnstore/cairn/proto/status"
)

// Rescue reads from the files or devices of stopped stores.
type Rescue struct {
	Paths    []string
	Keys     rescue.Keys
	Progress func(what string, total int64) admin.Progress
	Say      func(format string, args ...any)
	volumeops.DecryptOption
}

func (r Rescue) withStores(f func(*rescue.Stores) error) (err error) {
	var disks []rescue.Disk
	defer func() {
		for _, d := range disks {
			err = errors.Join(err, d.Close())
		}
	}()
	for _, path := range r.Paths {
		if st, err := os.Stat(path); errors.Is(err, os.ErrNotExist) || err == nil && !st.Mode().IsRegular() && st.Mode().Type() != os.ModeDevice {
			return status.Errorf(status.NotFound, "%s is not a file or block device: give the path of a store, as in [[store]] of its host.toml", path)
		}
		d, err := disk.OpenReadOnly(path)
		if status.Of(err) == status.Held {
			return status.Errorf(status.Held, "%s is in use: stop its host; a block device also must not be mounted, given twice, or read by another rescue", path)
		}
		if err != nil {
			return err
		}
		disks = append(disks, rescue.Disk{Disk: d, Path: path})
	}
	s, err := rescue.Open(disks)
	if err != nil {
		return err
	}
	return f(s)
}

// List describes the volumes in the stores.
func (r Rescue) List() (all []rescue.Volume, err error) {
	err = r.withStores(func(s *rescue.Stores) error {
		all = s.List()
		for _, damage := range s.Damage() {
			r.Say("%s", damage)
		}
		return nil
	})
	return all, err
}

// copy calls setSize, and then write as rescue.Image.Copy does.
func (r Rescue) copy(ctx context.Context, name string, setSize func(int64) error, write func(off int64, b []byte) error) (rep *rescue.Report, err error) {
	for _, k := range r.Keys {
		if _, err := k.Fingerprint(); err != nil {
			return nil, err
		}
	}
	err = r.withStores(func(s *rescue.Stores) error {
		im, err := s.Image(ctx, name, r.Keys)
		if err == nil && im.Encrypted() {
			err = r.Refuse("volume "+name, "a rescued image", "")
		}
		if err != nil {
			return err
		}
		if err := setSize(int64(im.Size)); err != nil {
			return fmt.Errorf("cannot set the size of the image: %w", err)
		}
		bar, done := r.Progress("reading "+name, int64(im.Size)), uint64(0)
		rep, err = im.Copy(ctx, func(off uint64, b []byte) error {
			bar.Add(int64(off - done))
			done = off
			return write(int64(off), b)
		})
		bar.Finish(err)
		return err
	})
	return rep, err
}

// Export writes a volume or snapshot to a new file, which gets its name once it is complete.
func (r Rescue) Export(ctx context.Context, name string, to volumeops.ImageFile) (rep *rescue.Report, err error) {
	err = to.Write(func(f *os.File) (err error) {
		rep, err = r.copy(ctx, name, f.Truncate, func(off int64, b []byte) error {
			_, err := f.WriteAt(b, off)
			return err
		})
		return err
	})
	return rep, err
}

// ExportStream writes a volume or snapshot sequentially to out.
func (r Rescue) ExportStream(ctx context.Context, name string, out *os.File) (*rescue.Report, error) {
	if term.IsTerminal(int(out.Fd())) {
		return nil, status.Errorf(status.Invalid, "standard output is a terminal: specify a file, or pipe the output to a program")
	}
	zeros, end := make([]byte, volumeops.ImagePiece), int64(0)
	write := func(off int64, b []byte) error {
		for end < off {
			n, err := out.Write(zeros[:min(volumeops.ImagePiece, off-end)])
			if end += int64(n); err != nil || ctx.Err() != nil {
				return errors.Join(err, ctx.Err())
			}
		}
		n, err := out.Write(b)
		end += int64(n)
		return err
	}
	rep, err := r.copy(ctx, name, func(int64) error { return nil }, write)
	if err != nil {
		return nil, err
	}
	return rep, write(int64(rep.Size), nil)
}
