package trial

import (
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// device implements all operations of the load with the features that the server offers.
type device struct {
	check.Device
	t *trial
}

var errPowerOff = status.New(status.Unavailable, "the server's power is off")

func (t *trial) dial(ctx context.Context) (check.Device, error) {
	if t.dark.Load() {
		return nil, errPowerOff
	}
	d, err := check.NBD(t.cfg.URI, nil)(ctx)
	if err != nil {
		return nil, err
	}
	if t.dark.Load() { // the server may have gone down and come back since the first check
		return nil, errors.Join(errPowerOff, d.Close())
	}
	return &device{d, t}, nil
}

func (d *device) can(flag uint16) bool { return d.t.what.Flags&flag != 0 }

func (d *device) do(kind string, f func() error) error {
	d.t.steps.RLock()
	defer d.t.steps.RUnlock()
	return d.timed(kind, f)
}

func (d *device) timed(kind string, f func() error) error {
	began := time.Now()
	err := f()
	if d.t.rec != nil {
		d.t.rec.Add(kind, began, err != nil)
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

// WriteFUA falls back to a write and a flush if the server does not support FUA.
func (d *device) WriteFUA(p []byte, off int64) error {
	return d.do("write FUA", func() error {
		if d.can(nbd.SendFUA) {
			return d.Device.WriteFUA(p, off)
		}
		if _, err := d.Device.WriteAt(p, off); err != nil {
			return err
		}
		return d.flush()
	})
}

// Trim leaves zeros in the range. The NBD protocol allows a trimmed block to hold anything, so Trim
// writes zeros afterwards. It excludes all other requests meanwhile, because the history records
// both steps as one operation.
func (d *device) Trim(off, n int64) error {
	d.t.steps.Lock()
	defer d.t.steps.Unlock()
	return d.timed("trim", func() error {
		if d.can(nbd.SendTrim) {
			if err := d.Device.Trim(off, n); err != nil {
				return err
			}
		}
		return d.zero(off, n)
	})
}

func (d *device) WriteZeroes(off, n int64) error {
	return d.do("write zeroes", func() error { return d.zero(off, n) })
}

func (d *device) zero(off, n int64) error {
	if d.can(nbd.SendWriteZeroes) {
		return d.Device.WriteZeroes(off, n)
	}
	_, err := d.Device.WriteAt(make([]byte, n), off)
	return err
}

func (d *device) Flush() error { return d.do("flush", d.flush) }

func (d *device) flush() error {
	if !d.can(nbd.SendFlush) {
		return status.Errorf(status.Unsupported, "the server does not support flush, so no acknowledged write is known to be durable")
	}
	return d.Device.Flush()
}
