package gateway

import (
	"context"
	"crypto/rand"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// An encrypted volume's clients wait until its keys are open (chunk/cipher/open.go). When
// the vault refuses, whoever waits for the volume is told why, and it is tried again: a key
// service comes back, a missing file is put in its place.

// locked is why a volume cannot be opened.
type locked struct {
	refused chan struct{} // closed when it was refused once; nil: nothing is encrypted
	err     error         // why; set before
	forged  uint64        // blocks that were told of; guarded by Volume.mu
	unnamed bool          // it was told that nobody knows the key; guarded by Volume.mu
}

// refused is closed when the vault has refused the volume's keys; nil: it does not wait for them.
func (v *Volume) refused() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.engine.Locked() {
		return nil
	}
	return v.locked.refused
}

// tellForged logs blocks that stores gave as they were stored and that this volume's writers
// have not written, or encrypted with a key that metadata does not name: its clients were
// given another copy, or an I/O error.
func (v *Volume) tellForged() {
	v.mu.Lock()
	n := v.engine.Forged()
	more := n > v.locked.forged
	v.locked.forged = n
	unnamed := v.engine.Unnamed() && !v.locked.unnamed
	v.locked.unnamed = v.engine.Unnamed()
	v.mu.Unlock()
	if unnamed {
		v.g.log.Error("a volume can be neither read nor written", "volume", v.name, "why", volume.WhyUnnamed)
	}
	if more {
		v.g.log.Error("blocks of an encrypted volume are not what was written: somebody has changed a store, or its header is of another volume", "volume", v.name, "blocks", n)
	}
}

const (
	unlockRetry = time.Second // doubles with each failure,
	unlockMost  = 10 * time.Second
)

// untilEnded returns a context that ends with the volume's epoch.
func (v *Volume) untilEnded() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(v.ctx)
	go func() {
		select {
		case <-v.ended:
		case <-ctx.Done():
		}
		cancel()
	}()
	return ctx, cancel
}

// unlock brings the engine its keys. It ends with the volume. vol is what the metadata said at
// the attach.
func (v *Volume) unlock(vol *pb.Volume) {
	ctx, cancel := v.untilEnded()
	defer cancel()
	o := v.opener(ctx)
	v.mu.Lock()
	unrecorded := vol.WrappedBy != "" && !vol.WasPlain && v.engine.NeverEncrypted()
	v.mu.Unlock()
	o.Plain = vol.WasPlain || unrecorded
	row := o.NewRow(ids.MakeVersion(v.epoch, 0))
	for pause, told := unlockRetry, ""; ctx.Err() == nil; pause = min(2*pause, unlockMost) {
		keys, err := v.openKeys(o, vol.WrappedBy, row)
		switch {
		case err == nil:
			v.step(keys)
			if keys.Own != nil && (unrecorded || !slices.Equal(keys.Own.WrappedBy(), append([]string{vol.WrappedBy}, vol.OtherKeys...))) {
				v.keys.differs.Store(true)
				v.reconcileKeys(vol)
			}
			return
		case ctx.Err() != nil:
			return
		case status.Of(err) == status.Fenced: // another writer was given this epoch
			v.g.sealed.note(v.name, v.epoch)
			v.g.fenced(v, err.Error())
			return
		}
		err = status.Errorf(status.Of(err), "volume %s cannot be opened: %w", v.name, err)
		v.step(&volume.Locked{Why: err.Error(), NoRoom: status.Of(err) == status.NoSpace || status.Of(err) == status.TooBig})
		if err.Error() != told {
			v.g.log.Warn("encrypted volume not opened for writing", "volume", v.name, "err", err)
		}
		if told = err.Error(); v.refused() == nil { // it serves, and writes work soon after a trim
			pause = unlockRetry
		} else if v.locked.err == nil {
			v.locked.err = err
			close(v.locked.refused)
			v.keys.differs.Store(true) // it may need a key that the metadata does not name
			v.reconcileKeys(vol)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

func (v *Volume) opener(ctx context.Context) *cipher.Opener {
	return &cipher.Opener{Access: header{v, ctx}, Vault: opened{v.g.cfg.Vault, ctx}, Bytes: v.chunkBytes,
		Random: func(b []byte) { _, _ = rand.Read(b) }} // it never fails
}

// openKeys opens the headers of all that the volume reads through, and then its own.
func (v *Volume) openKeys(o *cipher.Opener, wrappedBy string, row *cipher.Row) (*volume.Keys, error) {
	v.mu.Lock()
	sealed := v.engine.Sealed()
	v.mu.Unlock()
	keys := &volume.Keys{Origins: map[ids.VolumeID]*cipher.Ring{}}
	o.Readable = func(own *cipher.Ring) { v.step(&volume.Keys{Own: own, Origins: keys.Origins, Pending: true}) }
	for _, s := range slices.Backward(sealed) {
		var err error
		if s.Origin == 0 {
			keys.Own, err = o.Own(s.Volume, wrappedBy, row)
		} else {
			keys.Origins[s.Volume], err = o.Origin(s.Volume, s.Origin)
		}
		if err != nil {
			return nil, err
		}
	}
	return keys, nil
}

// header is the headers that a volume's engine can reach.
type header struct {
	v   *Volume
	ctx context.Context
}

var _ cipher.Access = header{}

// ReadHeader implements cipher.Access.
func (h header) ReadHeader(origin int, off uint64, b []byte) error {
	return h.do(&volume.Op{Kind: volume.OpRead, Origin: origin, Data: b}, off)
}

// WriteHeader implements cipher.Access.
func (h header) WriteHeader(off uint64, b []byte) error {
	return h.do(&volume.Op{Kind: volume.OpWrite, FUA: true, Data: b}, off)
}

func (h header) do(op *volume.Op, off uint64) error {
	w := make(waiter, 1)
	op.Header, op.Off, op.Len, op.User = true, uint64(ids.HeaderChunk)*h.v.chunkBytes+off, uint64(len(op.Data)), w
	h.v.step(&volume.Submit{Ops: []*volume.Op{op}})
	select {
	case k := <-w:
		return status.New(k, "its header cannot be read or written: "+k.String())
	case <-h.ctx.Done(): // the engine answers whoever still waits
		return status.Errorf(status.Shutdown, "it was let go meanwhile")
	}
}

// opened is the vault for as long as a volume is attached.
type opened struct {
	v   *vault.Vault
	ctx context.Context
}

var _ cipher.Vault = opened{}

// Wrap implements cipher.Vault.
func (o opened) Wrap(name string, key []byte) ([]byte, error) { return o.v.Wrap(o.ctx, name, key) }

// Unwrap implements cipher.Vault.
func (o opened) Unwrap(name string, b []byte) ([]byte, error) { return o.v.Unwrap(o.ctx, name, b) }
