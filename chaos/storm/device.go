package storm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/internal/linux"
)

// device is a client's connection to the gateway that served the volume at dial time.
type device struct {
	check.Device
	r   *rig
	uri string
	rec *report.Recorder
}

// dial returns a function that connects to the volume's current gateway.
func (r *rig) dial(rec *report.Recorder) func(context.Context) (check.Device, error) {
	return func(ctx context.Context) (check.Device, error) {
		at := r.place()
		d, err := check.NBD(at.uri, nil)(ctx)
		if err != nil {
			r.locateThrottled(ctx)
			return nil, err
		}
		return &device{d, r, at.uri, rec}, nil
	}
}

// errTwoWriters is a violation of the single writer guarantee (P4).
var errTwoWriters = errors.New("a gateway served a request after it had lost the volume")

// using calls do and then closes the connection. It also closes it when ctx ends, which makes do
// return.
func using(ctx context.Context, d check.Device, do func(check.Device) error) error {
	hangUp := sync.OnceFunc(func() { _ = d.Close() }) // no request in flight is still needed
	defer hangUp()
	defer context.AfterFunc(ctx, hangUp)()
	return do(d)
}

// lingerEvery is the interval between linger's reads.
const lingerEvery = 50 * time.Millisecond

// linger is a read-only client that stays with a gateway for as long as it responds. On a gateway
// that is cut off, the other clients soon block on a write and would never see it serve a stale
// block.
func (r *rig) linger(ctx context.Context) error {
	dial, block := r.dial(report.NewRecorder()), make([]byte, check.BlockBytes)
	for linux.Sleep(ctx, lingerEvery) == nil {
		d, err := dial(ctx)
		if err != nil {
			continue
		}
		err = using(ctx, d, func(d check.Device) (err error) {
			for err == nil && linux.Sleep(ctx, lingerEvery) == nil {
				_, err = d.ReadAt(block, areaBase)
			}
			return err
		})
		if errors.Is(err, errTwoWriters) {
			return err
		}
	}
	return nil
}

// do times a request. It distinguishes the expected errors of a gateway that has lost the volume
// from all others, and fails if such a gateway succeeds.
func (d *device) do(kind string, f func() error) error {
	w := &d.r.where
	began, moves, calm, at := time.Now(), w.moves.Load(), w.busy.Load() == 0, d.r.place()
	err := f()
	d.rec.Add(kind, began, err != nil)
	switch {
	case err == nil && d.uri != at.uri && calm && w.moves.Load() == moves:
		return fmt.Errorf("%w: a %s at %s, while epoch %d is on %s", errTwoWriters, kind, d.uri, at.epoch, at.host)
	case err != nil && !errors.Is(err, check.ErrDisconnected) && isGone(err):
		return fmt.Errorf("%w: %w", check.ErrDisconnected, err) // the client reconnects to the new gateway
	}
	return err
}

func (d *device) ReadAt(p []byte, off int64) (n int, err error) {
	err = d.do("read", func() error { n, err = d.Device.ReadAt(p, off); return err })
	return n, err
}

func (d *device) WriteAt(p []byte, off int64) (n int, err error) {
	err = d.do("write", func() error { n, err = d.Device.WriteAt(p, off); return err })
	return n, err
}

func (d *device) WriteFUA(p []byte, off int64) error {
	return d.do("write FUA", func() error { return d.Device.WriteFUA(p, off) })
}

func (d *device) Trim(off, n int64) error {
	return d.do("trim", func() error { return d.Device.Trim(off, n) })
}

func (d *device) WriteZeroes(off, n int64) error {
	return d.do("write zeroes", func() error { return d.Device.WriteZeroes(off, n) })
}

func (d *device) Flush() error { return d.do("flush", d.Device.Flush) }
