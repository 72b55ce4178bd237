package gateway

import (
	"context"
	"crypto/rand"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file unlocks encrypted volumes. Clients wait until the volume's keys are unwrapped (see
// package cipher). If the vault refuses, callers that wait for the volume get the reason, and the
// gateway keeps retrying: a key service may come back, or a missing key file may be restored.

// locked records why a volume cannot be unlocked.
type locked struct {
	refused chan struct{} // closed at the first refusal; nil: nothing is encrypted
	err     error         // set before refused is closed
	forged  uint64        // forged blocks already logged; guarded by Volume.mu
	unnamed bool          // the missing key name was already logged; guarded by Volume.mu
}

// refused returns a channel that is closed once the vault has refused the volume's keys. It returns
// nil if the volume is not waiting for keys.
func (v *Volume) refused() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.engine.Locked() {
		return nil
	}
	return v.locked.refused
}

// logForged logs blocks that stores returned intact but that this volume's writers did not write,
// and blocks encrypted with a key that metadata does not name. Clients were served from another
// replica or got an I/O error.
func (v *Volume) logForged() {
	v.mu.Lock()
	n := v.engine.Forged()
	more := n > v.locked.forged
	v.locked.forged = n
	unnamed := v.engine.Unnamed() && !v.locked.unnamed
	v.locked.unnamed = v.engine.Unnamed()
	v.mu.Unlock()
	if unnamed {
		v.g.log.Error("volume cannot be read or written", "volume", v.name, "why", volume.WhyUnnamed)
	}
	if more {
		v.g.log.Error("blocks of an encrypted volume failed authentication: a store was tampered with, the encryption "+
			"header belongs to another volume, or the blocks are unencrypted (see `cairn volume trust --help`)", "volume", v.name, "blocks", n)
		v.g.cfg.Retries.Remember(retry.Work{Kind: noteForged, Name: v.name}, errForged)
	}
}

// unlockBackoff spaces the attempts to unlock a volume.
var unlockBackoff = retry.Backoff{First: time.Second, Max: 10 * time.Second}

// untilEnded returns a context that is canceled when the volume's epoch ends.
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

// unlock delivers the engine's keys, retrying until it succeeds or the volume ends. vol is the
// metadata record from the attach.
func (v *Volume) unlock(vol *pb.Volume) {
	ctx, cancel := v.untilEnded()
	defer cancel()
	o := v.opener(ctx)
	v.mu.Lock()
	unrecorded := vol.WrappedBy != "" && !vol.WasPlain && v.engine.NeverEncrypted()
	v.mu.Unlock()
	row := o.NewRow(ids.MakeVersion(v.epoch, 0))
	for pause, told := unlockBackoff.First, ""; ctx.Err() == nil; pause = unlockBackoff.Next(pause) {
		keys, err := v.openKeys(o, vol.WrappedBy, row)
		switch {
		case err == nil:
			v.step(keys)
			if keys.Own != nil && (unrecorded || !matchesRecord(keys.Own, vol)) {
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
		err = status.Errorf(status.Of(err), "cannot unlock volume %s: %w", v.name, err)
		v.step(&volume.Locked{Why: err.Error(), NoRoom: status.Of(err) == status.NoSpace || status.Of(err) == status.TooBig})
		if err.Error() != told {
			v.g.log.Warn("cannot unlock an encrypted volume for writing", "volume", v.name, "err", err)
		}
		if told = err.Error(); v.refused() == nil { // serving without the header row; writes are waiting for the next attempt
			pause = unlockBackoff.First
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

// matchesRecord reports whether metadata has the key names and the key check of a volume's header.
func matchesRecord(own *cipher.Ring, vol *pb.Volume) bool {
	return slices.Equal(own.WrappedBy(), append([]string{vol.WrappedBy}, vol.OtherKeys...)) && slices.Equal(own.KeyCheck(), vol.KeyCheck)
}

// opener returns an opener that is set up for the volume's own header.
func (v *Volume) opener(ctx context.Context) *cipher.Opener {
	v.mu.Lock()
	own := v.engine.Own()
	v.mu.Unlock()
	return &cipher.Opener{Access: header{v, ctx}, Vault: volumeVault{v.g.cfg.Vault, ctx}, Bytes: v.chunkBytes, Plain: own.Plain, KeyCheck: own.KeyCheck,
		Random: func(b []byte) { _, _ = rand.Read(b) }} // it never fails
}

// openKeys opens the headers of the volume's origins, and then its own.
func (v *Volume) openKeys(o *cipher.Opener, wrappedBy string, row *cipher.Row) (*volume.Keys, error) {
	v.mu.Lock()
	sealed := v.engine.Sealed()
	v.mu.Unlock()
	keys := &volume.Keys{Origins: map[ids.VolumeID]*cipher.Ring{}}
	o.Readable = func(own *cipher.Ring) { v.step(&volume.Keys{Own: own, Origins: keys.Origins, Pending: true}) }
	for _, s := range slices.Backward(sealed) {
		var err error
		o.Plain, o.KeyCheck = s.Plain, s.KeyCheck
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

// header gives access to the encryption headers that a volume's engine can reach.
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
		return status.New(k, "cannot access the encryption header: "+k.String())
	case <-h.ctx.Done(): // the engine still completes the operation, into the buffered channel
		return status.Errorf(status.Shutdown, "the volume was detached meanwhile")
	}
}

// volumeVault binds the vault to the context of an attached volume.
type volumeVault struct {
	v   *vault.Vault
	ctx context.Context
}

var _ cipher.Vault = volumeVault{}

// Wrap implements cipher.Vault.
func (o volumeVault) Wrap(name string, key []byte) ([]byte, error) { return o.v.Wrap(o.ctx, name, key) }

// Unwrap implements cipher.Vault.
func (o volumeVault) Unwrap(name string, b []byte) ([]byte, error) { return o.v.Unwrap(o.ctx, name, b) }
