// This file simulates guests: it writes and verifies volumes over NBD.

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// asGuest opens an export on a host, as QEMU does: it connects again if the connection breaks.
func (r *round) asGuest(ctx context.Context, host, export string, use func(*openExport) error) error {
	d := r.named(host)
	if d == nil {
		return violated(settings, "%s is attached on %q, which is not a host of the cluster", export, host)
	}
	defer r.tendMeanwhile(ctx)() // the host may have exited
	var disk *nbdclient.Patient
	opened := r.sick.guestWaits(export)
	err := r.eventually(ctx, func() (err error) {
		if disk, err = nbdclient.DialPatient(ctx, d.uri(export), nil, r.patience); err != nil {
			return violated(progress, "%s is attached on %s, and cannot be opened there: %v", export, host, err)
		}
		return nil
	})
	if opened(); err != nil {
		return err
	}
	open, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		done <- use(&openExport{disk, func(send func() error) error { return r.watched(open, export, send) }})
	}()
	select {
	case err = <-done:
		return errors.Join(err, disk.Close())
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(r.patience + commandWait/3):
		err = violated(progress, "%s on %s does not answer a guest", export, host)
	}
	cancel()
	_ = disk.Close() // fails outstanding requests; err has the cause
	<-done
	return err
}

// probeWait is how long a read may take before its volume counts as not served.
const probeWait = 3 * time.Second

// serves reports whether a host answers a read of a volume now.
func (r *round) serves(ctx context.Context, d *daemon, export string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	disk, err := nbdclient.Dial(ctx, d.uri(export), nil)
	if err != nil {
		return false
	}
	context.AfterFunc(ctx, func() { disk.Cut(ctx.Err()) })
	_, err = disk.ReadAt(make([]byte, blockBytes), 0)
	return err == nil
}

func (d *daemon) uri(export string) string {
	return fmt.Sprintf("nbd+unix:///%s?socket=%s", export, filepath.Join(d.stateDir(), "nbd.sock"))
}

// readAll compares a disk with an image, and settles the blocks that had several possible values.
func readAll(disk io.ReaderAt, size int64, want image, what string) error {
	if size != want.size {
		return violated(data, "%s has %d bytes, and should have %d", what, size, want.size)
	}
	window := make([]byte, windowBytes)
	for _, at := range windows(size) {
		if _, err := disk.ReadAt(window, at); err != nil {
			return violated(data, "%s cannot be read at byte %d: %v", what, at, err)
		}
		for offset := at; offset < at+windowBytes; offset += blockBytes {
			got, written := stampOf(window[offset-at:][:blockBytes], offset)
			switch possible := want.contents.at(offset); {
			case !written:
				return violated(data, "%s has bytes that were never written at byte %d", what, offset)
			case !slices.Contains(possible, got):
				return violated(data, "%s has write %d at byte %d, and should have one of %v (0 is zeros)", what, got, offset, possible)
			case len(possible) > 1:
				want.contents[offset] = []stamp{got}
			}
		}
	}
	return nil
}

// read compares an export on a host with an image.
func (r *round) read(ctx context.Context, host, export string, want image) error {
	return r.asGuest(ctx, host, export, func(disk *openExport) error {
		return readAll(disk, int64(disk.Size()), want, export+" on "+host)
	})
}

// A write is a few blocks of one window that a guest changes.
type write struct {
	offset int64
	blocks int
	value  stamp
}

func (r *round) drawWrite(rng *rand.Rand, size int64) write {
	first := rng.IntN(windowBlocks)
	w := write{offset: pick(rng, windows(size)) + int64(first)*blockBytes, blocks: 1 + rng.IntN(min(6, windowBlocks-first))}
	if rng.IntN(8) > 0 {
		r.stamps++
		w.value = r.stamps
	}
	return w
}

// offsets returns those of the write's blocks.
func (w write) offsets() (list []int64) {
	for i := range w.blocks {
		list = append(list, w.offset+int64(i)*blockBytes)
	}
	return list
}

func (w write) bytes() (b []byte) {
	for _, offset := range w.offsets() {
		b = append(b, blockOf(w.value, offset)...)
	}
	return b
}

func (w write) send(disk *openExport) error {
	if w.value == 0 {
		return disk.WriteZeroes(uint64(w.offset), uint64(w.blocks)*blockBytes, 0)
	}
	_, err := disk.WriteAt(w.bytes(), w.offset)
	return err
}

func (w write) applyTo(c contents) {
	for _, offset := range w.offsets() {
		c[offset] = []stamp{w.value}
	}
}

// guestWrites is the step "write": a guest changes some blocks of an attached volume, and reads all.
func (r *round) guestWrites(ctx context.Context, id string, seed int) error {
	v, host := r.usable(id), r.holder(id)
	if v == nil || host == "" {
		return errSkipped
	}
	rng := rand.New(rand.NewPCG(uint64(seed), 0))
	return r.asGuest(ctx, host, v.name, func(disk *openExport) error {
		for range 1 + rng.IntN(6) {
			w := r.drawWrite(rng, v.size)
			switch err := w.send(disk); {
			case err == nil:
				w.applyTo(v.contents)
			case !r.full || !errors.Is(err, status.NoSpace):
				return violated(data, "a write to %s on %s at byte %d fails: %v", v.name, host, w.offset, err)
			}
		}
		if rng.IntN(4) > 0 {
			if err := flush(disk, v.name, host); err != nil {
				return err
			}
		}
		return readAll(disk, int64(disk.Size()), v.image, v.name+" on "+host)
	})
}

func flush(disk *openExport, export, host string) error {
	if err := disk.Flush(); err != nil {
		return violated(data, "a flush of %s on %s fails: %v", export, host, err)
	}
	return nil
}

// Limits on a guest's I/O while one command runs.
const (
	busyWrites  = 24
	busyPause   = 3 * time.Millisecond
	hastyWrites = 2000
)

// busyGuest writes to a volume and reads back until stop is called, which returns the writes.
// A hasty one does not pause, and writes single blocks, which no copy can have in part.
func (r *round) busyGuest(ctx context.Context, id string, hasty bool) (stop func() ([]write, error)) {
	name, size, host := r.model.volumes[id].name, r.model.volumes[id].size, r.holder(id)
	rng := rand.New(rand.NewPCG(uint64(r.stamps), 1))
	busy, cancel := context.WithCancel(ctx)
	most, pause := busyWrites, busyPause
	if hasty {
		most, pause = hastyWrites, 0
	}
	var writes []write
	done := make(chan error, 1)
	go func() {
		done <- r.asGuest(ctx, host, name, func(disk *openExport) error {
			for len(writes) < most && linux.Sleep(busy, pause*time.Duration(1+len(writes)/4)) == nil {
				w := r.drawWrite(rng, size)
				if hasty {
					w.blocks = 1
				}
				got := make([]byte, w.blocks*blockBytes)
				err := w.send(disk)
				if writes = append(writes, w); err == nil {
					_, err = disk.ReadAt(got, w.offset)
				}
				if err != nil {
					return violated(data, "I/O on %s at byte %d fails during the command: %v", name, w.offset, err)
				}
				if !slices.Equal(got, w.bytes()) {
					return violated(data, "%s does not read back write %d at byte %d during the command", name, w.value, w.offset)
				}
			}
			return nil
		})
	}()
	return func() ([]write, error) {
		cancel()
		err := <-done
		return writes, err
	}
}

// during returns the effect of a command together with the writes that overlapped it: whatever
// the command has copied of the volume may have any of their values.
func during(id string, writes []write, command effect) effect {
	return func(m *model) {
		v := m.volumes[id]
		if v == nil {
			return
		}
		for _, w := range writes {
			for _, offset := range w.offsets() {
				v.contents.allow(offset, w.value)
			}
		}
		if command != nil {
			command(m)
		}
		for _, w := range writes {
			w.applyTo(v.contents)
		}
	}
}
