package gateway

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements arrivals. An arrival is the export of a volume that another host's gateway
// is about to hand over, so that a migrating VM can open it here in advance. Reads are forwarded to
// the holder, which alone knows what was written, and writes are refused. Once the volume is
// attached here, requests on the same connection go to it.

// arrivalWait is the timeout for a read that arrives during the handover, when the old holder
// refuses it and the new one is not ready yet. For an armed attachment it limits only one attempt.
const arrivalWait = 20 * time.Second

// ReadThrough reads from a volume through its holder.
type ReadThrough func(ctx context.Context, off uint64, p []byte) error

type arrival struct {
	g    *Gateway
	name string
	size uint64
	read ReadThrough
	here atomic.Pointer[Volume] // set once the volume is attached here

	bound atomic.Pointer[ids.Binding] // set by the first open
	armed *armed                      // nil: the handover is triggered explicitly
}

// Expect lets clients open a volume that is attached elsewhere and will be handed over to this
// host, until Unexpect is called. sizeBytes is its current size.
func (g *Gateway) Expect(name string, sizeBytes uint64, read ReadThrough) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.expected[name] = &arrival{g: g, name: name, size: sizeBytes, read: read}
}

// Unexpect undoes Expect. Open connections are not affected.
func (g *Gateway) Unexpect(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.expected, name)
}

// Expects reports whether Expect is in effect for a volume.
func (g *Gateway) Expects(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.expected[name] != nil
}

// ReadAt reads from a volume attached here on behalf of the host that it will be handed over to.
func (g *Gateway) ReadAt(ctx context.Context, name string, off uint64, p []byte) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if size := v.Size(); off > size || uint64(len(p)) > size-off {
		return status.Errorf(status.Invalid, "volume %s has %d bytes; a read of %d bytes at offset %d is out of range", name, size, len(p), off)
	}
	w := make(waiter, 1)
	v.Submit([]*volume.Op{{Kind: volume.OpRead, Off: off, Len: uint64(len(p)), Data: p, User: w}})
	select {
	case k := <-w:
		return status.New(k, "read of volume "+name+": "+k.String())
	case <-ctx.Done():
		<-w // the engine owns p until it replies, which it does when the handover ends
		return status.Errorf(status.Timeout, "read of volume %s timed out", name)
	}
}

// open returns the target for an export name: the volume if it is attached here, otherwise its
// arrival.
func (g *Gateway) open(name string) (volume.Target, error) {
	g.mu.Lock()
	v, x := g.volumes[name], g.expected[name]
	g.mu.Unlock()
	if x != nil && (v == nil || v.State() == volume.Ended) {
		return x, nil
	}
	return asExport(g.Volume(name))
}

// identify returns the binding of x's clients. It asks the metadata only once.
func (x *arrival) identify() (ids.Binding, error) {
	if x.bound.Load() == nil {
		ctx, cancel := context.WithTimeout(x.g.ctx, openWait)
		defer cancel()
		v, err := x.current(ctx)
		if err != nil {
			return ids.Binding{}, err
		}
		origins, err := x.g.origins(ctx, v, &granted{})
		if err != nil {
			return ids.Binding{}, err
		}
		now := state.BindingOf(v, "")
		now.RecoveredUnixNs = max(recoveredAt(v), lastRecovery(origins))
		x.bound.CompareAndSwap(nil, &now)
	}
	return *x.bound.Load(), nil
}

// current returns the volume that has x's name now.
func (x *arrival) current(ctx context.Context) (*pb.Volume, error) {
	v, err := x.g.lookUp(ctx, x.name)
	if v == nil {
		return nil, cmp.Or(err, state.NoVolume(x.name))
	}
	return v, nil
}

// checkArmed refuses to go on if the name of an armed volume has come to mean other data. Its clients do
// not keep its holder from detaching it.
func (x *arrival) checkArmed(ctx context.Context) error {
	was := x.bound.Load()
	if was == nil || x.armed == nil {
		return nil
	}
	v, err := x.current(ctx)
	if err != nil {
		return err
	}
	return was.Check(x.name, state.BindingOf(v, ""))
}

// arrived returns the volume once it is attached here, else nil.
func (x *arrival) arrived() *Volume {
	if v := x.here.Load(); v != nil {
		return v
	}
	v, err := x.g.Volume(x.name)
	if err != nil || v.State() == volume.Ended {
		return nil
	}
	if was := x.bound.Load(); was != nil && was.Check(x.name, v.binding()) != nil {
		return nil
	}
	x.here.Store(v)
	return v
}

// Size implements volume.Target.
func (x *arrival) Size() uint64 {
	if v := x.arrived(); v != nil {
		return v.Size()
	}
	return x.size
}

// ReadOnly implements volume.Target. An arrival is writable because its client will write after the
// handover.
func (x *arrival) ReadOnly() bool { return false }

// Extents implements volume.Target.
func (x *arrival) Extents(off, n uint64) []volume.Extent {
	if v := x.arrived(); v != nil {
		return v.Extents(off, n)
	}
	return []volume.Extent{{Len: n}}
}

// Submit implements volume.Target.
func (x *arrival) Submit(ops []*volume.Op) {
	switch v := x.arrived(); {
	case v == nil:
		go x.through(append([]*volume.Op(nil), ops...))
	case v.recoveries.count.Load() > 0: // the client connected before any of them
		(&survivorTarget{Volume: v}).Submit(ops)
	default:
		v.Submit(ops)
	}
}

// through serves operations that arrive before the volume does. There are few, so it handles them
// one at a time.
func (x *arrival) through(ops []*volume.Op) {
	for _, op := range ops {
		k := status.Permission // a write before the handover
		switch op.Kind {
		case volume.OpFlush:
			k = status.OK // nothing was written here
		case volume.OpRead:
			k = x.readOne(op)
		default:
			if x.armed != nil {
				k = x.awaitFetch(op)
			}
		}
		if k == status.OK && (op.Kind == volume.OpFlush || op.Kind == volume.OpRead) || x.here.Load() == nil {
			complete([]volume.Done{{Op: op, Status: k}})
		} else {
			x.here.Load().Submit([]*volume.Op{op})
		}
	}
}

// readOne reads through the holder. If the holder no longer has the volume, it is about to arrive
// here.
func (x *arrival) readOne(op *volume.Op) status.Kind {
	if op.States != nil {
		for i := range op.States {
			op.States[i] = volume.BlockData
		}
		return status.OK
	}
	for end := time.Now().Add(arrivalWait); ; {
		ctx, cancel := context.WithTimeout(x.g.ctx, arrivalWait)
		err := x.checkArmed(ctx)
		if err == nil {
			err = x.read(ctx, op.Off, op.Data)
		}
		cancel()
		if err == nil || errors.Is(err, ids.ErrOtherData) || x.arrived() != nil {
			return status.Of(err) // after an error, the caller resubmits the read to the arrived volume
		}
		if x.armed != nil && status.Of(err) == status.NotFound { // its holder has detached it
			if k := x.awaitFetch(op); k != status.OK {
				return k
			}
			return status.Unavailable // makes the caller resubmit the read to the volume
		}
		if time.Now().After(end) && !x.patient(op, status.Of(err)) || linux.Sleep(x.g.ctx, handRetry) != nil {
			return status.Of(err)
		}
	}
}
