// This file runs the node's operations, one at a time for each volume. An operation that has begun
// runs to its end, whatever becomes of the call that asked for it.

package csi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
)

// record is what a node knows about a volume across restarts of the driver. Its file is also the
// volume's lock. It is in the device service's directory, and ends with a reboot as devices do.
type record struct {
	Staging string `json:"staging"` // the staging path
	Staged  bool   `json:"staged"`  // a stage has succeeded, and no unstage has begun since
	Pending bool   `json:"pending"` // a stage or an unstage has not finished, so the device may be unwanted
	// Target is the path of the last publish for a single writer. It counts while the volume is mounted there.
	Target string `json:"target,omitempty"`
}

// operation is the work that holds a volume's lock.
type operation struct {
	record
	volume  uint64
	lock    *os.File
	request proto.Message
	doing   atomic.Value // a string that completes "volume 7 is"
	done    chan struct{}
	err     error // valid once done is closed
}

func (op *operation) begin(doing string) { op.doing.Store(doing) }

func (d *driver) recordDir() string { return filepath.Join(d.cfg.Device, "csi") }

// lockVolume locks a volume and reads its record. It returns nil if the volume is locked already.
func (d *driver) lockVolume(volume uint64) (*operation, error) {
	if err := os.MkdirAll(d.recordDir(), 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(d.recordDir(), strconv.FormatUint(volume, 10)), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	var st unix.Stat_t
	if err = linux.Lock(f, unix.LOCK_EX|unix.LOCK_NB); err == nil {
		err = unix.Fstat(int(f.Fd()), &st)
	}
	if errors.Is(err, unix.EWOULDBLOCK) || err == nil && st.Nlink == 0 { // its last holder has just removed it
		return nil, f.Close()
	}
	op := &operation{volume: volume, lock: f, done: make(chan struct{})}
	if err == nil {
		err = json.NewDecoder(f).Decode(&op.record)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, errors.Join(fmt.Errorf("cannot read %s: %w", f.Name(), err), f.Close())
	}
	return op, nil
}

// save replaces the record with one write, and keeps its target unless r has one. Readers ignore the tail of a longer record.
func (op *operation) save(r record) error {
	r.Target = cmp.Or(r.Target, op.Target)
	b, err := json.Marshal(r)
	if err == nil {
		_, err = op.lock.WriteAt(b, 0)
	}
	if err == nil {
		op.record = r
	}
	return err
}

// unlock releases the lock, and removes a record that says nothing.
func (op *operation) unlock() (err error) {
	if !op.Staged && !op.Pending {
		err = os.Remove(op.lock.Name())
	}
	return errors.Join(err, op.lock.Close())
}

// lockEvery is the polling interval for a volume's lock.
const lockEvery = 20 * time.Millisecond

// operate runs work under a volume's lock and returns its result. If the same request is running
// already, it returns the result of that. Shortly before the call's deadline it gives up waiting and
// reports what is in progress, with a code that tells kubelet that the outcome is open.
func (d *driver) operate(ctx context.Context, volume uint64, request proto.Message, work func(context.Context, *operation) error) error {
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)*9/10)
		defer cancel()
	}
	for doing := "in use by another operation"; ; {
		if ctx.Err() != nil {
			return gstatus.Errorf(codes.Aborted, "volume %d is still %s: the call can be repeated", volume, doing)
		}
		running, _ := d.running.Load(volume)
		op, _ := running.(*operation)
		if op == nil {
			var err error
			if op, err = d.start(ctx, volume, request, work); err != nil {
				return err
			}
		}
		if op == nil {
			_ = linux.Sleep(ctx, lockEvery) // the end of ctx is handled above
			continue
		}
		select {
		case <-op.done:
			if proto.Equal(op.request, request) {
				return op.err
			}
		case <-ctx.Done():
			doing = op.doing.Load().(string)
		}
	}
}

// start starts an operation, or returns nil if the volume is locked.
func (d *driver) start(ctx context.Context, volume uint64, request proto.Message, work func(context.Context, *operation) error) (*operation, error) {
	op, err := d.lockVolume(volume)
	if op == nil {
		return nil, err
	}
	op.request = request
	op.begin("waiting for its storage")
	d.running.Store(volume, op)
	go func() {
		err := work(context.WithoutCancel(ctx), op)
		if err != nil && ctx.Err() != nil {
			d.cfg.Log.Warn("an operation failed after its call had ended", "volume", volume, "err", err)
			d.faults.Remember(about(noteLate, volume), errInLog)
		}
		if uerr := op.unlock(); err == nil {
			err = uerr
		}
		op.err = err
		d.running.CompareAndDelete(volume, op)
		close(op.done)
	}()
	return op, nil
}
