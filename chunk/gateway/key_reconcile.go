package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Whether a volume is encrypted is decided by the metadata. Which keys it needs is decided by
// its header, and by the header that each snapshot shows; the metadata only records their names.
// The holder of a volume reconciles the two:
//
//   - It reports the names when those of its header differ from the recorded ones, or when the
//     metadata doubts them (Volume.keys_unverified). That needs no key, so a maintenance session
//     does it for a detached volume.
//   - It reports the key check of the header that it has authenticated.
//   - It gives a volume that has become encrypted its first key.
//   - It finishes a rekey that was interrupted.

// reconcileAgain is the pause after a reconciliation that failed.
const reconcileAgain = 30 * time.Second

// keyWork is the state of rekeys and reconciliations of one volume.
type keyWork struct {
	changing  sync.Mutex   // held from reading the header until the result is recorded in metadata
	rewriting sync.Mutex   // held while older blocks are rewritten; taken before changing
	running   atomic.Int32 // number of running rekeys and reconciliations
	differs   atomic.Bool  // the header differs from what metadata recorded at the attach
	after     atomic.Int64 // no reconciliation begins before then, on CLOCK_BOOTTIME
}

// workOnKeys runs work in the background until the volume's epoch ends, and passes the result to
// then. It returns false if the gateway is closed.
func (v *Volume) workOnKeys(work func(context.Context) error, then func(error)) bool {
	g := v.g
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	v.keys.running.Add(1)
	g.wg.Go(func() {
		ctx, cancel := v.untilEnded()
		defer cancel()
		err := work(ctx)
		v.keys.running.Add(-1)
		then(err)
	})
	return true
}

// reconcileKeys starts a reconciliation if a metadata update calls for one.
func (v *Volume) reconcileKeys(news *pb.Volume) {
	if news.WrappedBy == "" || news.Maintenance || v.keys.running.Load() > 0 || linux.SinceBoot() < time.Duration(v.keys.after.Load()) {
		return
	}
	v.mu.Lock()
	behind := v.engine.State() == volume.Serving && (news.Rekeying || !v.engine.Encrypts())
	v.mu.Unlock()
	if !behind && !news.KeysUnverified && !v.keys.differs.Load() {
		return
	}
	v.workOnKeys(v.reconcile, func(err error) {
		if err != nil && v.State() != volume.Ended {
			v.keys.after.Store(int64(linux.SinceBoot() + reconcileAgain))
			v.g.log.Warn("cannot reconcile the encryption keys of a volume yet", "volume", v.name, "err", err)
		}
	})
}

func (v *Volume) reconcile(ctx context.Context) error {
	v.keys.changing.Lock()
	vol, err := v.recordKeys(ctx, false)
	v.mu.Lock()
	serves, plain := v.engine.State() == volume.Serving, !v.engine.Encrypts()
	v.mu.Unlock()
	v.keys.changing.Unlock()
	if !serves || vol.GetWrappedBy() == "" || !plain && !vol.Rekeying {
		return err
	}
	if plain {
		if err := v.changeKey(ctx, ctx, vol.WrappedBy); err != nil {
			return err
		}
	}
	return v.finishRekey(ctx)
}

// verifyKeys is the key reconciliation of a maintenance session.
func (v *Volume) verifyKeys(ctx context.Context) {
	life, cancel := v.untilEnded()
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	vol, err := v.recorded(life)
	if vol.GetKeysUnverified() {
		err = v.checkKeys(life)
	}
	if err != nil && life.Err() == nil {
		v.g.log.Warn("cannot verify the encryption keys of a volume yet", "volume", v.name, "err", err)
	}
}

// resumeRekey borrows a detached volume to finish its rekey.
func (g *Gateway) resumeRekey(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return
	}
	g.wg.Go(func() {
		l, err := g.Borrow(g.ctx, name, "")
		if err == nil {
			ctx, cancel := l.untilEnded()
			defer cancel()
			if err = l.WaitServing(ctx); err == nil {
				done := make(chan error, 1)
				if l.workOnKeys(l.reconcile, func(err error) { done <- err }) {
					err = <-done
				}
			}
			err = cmp.Or(err, g.Return(g.ctx, l))
		}
		if err != nil && status.Of(err) != status.Held && g.ctx.Err() == nil { // held: that host finishes it
			g.log.Warn("cannot finish the rekey of a volume yet", "volume", name, "err", err)
		}
	})
}

// recorded returns the volume as the metadata has it now.
func (v *Volume) recorded(ctx context.Context) (*pb.Volume, error) {
	rep, err := v.g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.id)}})
	if err != nil {
		return nil, err
	}
	if len(rep.Volumes) != 1 {
		return nil, status.Errorf(status.NotFound, "volume %s no longer exists in the metadata", v.name)
	}
	return rep.Volumes[0], nil
}

// checkKeys records in metadata which keys the headers name.
func (v *Volume) checkKeys(ctx context.Context) error {
	v.keys.changing.Lock()
	defer v.keys.changing.Unlock()
	_, err := v.recordKeys(ctx, false)
	return err
}

// recordKeys records in metadata which keys the headers name, and whether a rekey has rewritten
// every block. It returns the volume's previous record, even with an error. The caller holds
// keys.changing.
func (v *Volume) recordKeys(ctx context.Context, rewritten bool) (vol *pb.Volume, err error) {
	differed := v.keys.differs.Swap(false)
	defer func() {
		if err != nil && differed {
			v.keys.differs.Store(true)
		}
	}()
	if vol, err = v.recorded(ctx); err != nil || vol.WrappedBy == "" {
		return vol, err
	}
	o := v.opener(ctx)
	h, err := o.Look()
	if err != nil {
		return vol, err
	}
	op := &pb.RecordKeys{VolumeId: uint64(v.id), Epoch: uint32(v.epoch), Keys: h.WrappedBy(), Rewritten: rewritten}
	v.mu.Lock()
	op.KeyCheck = v.engine.KeyCheck()
	v.mu.Unlock()
	if !rewritten && (o.Plain || vol.WasPlain) { // h is not authenticated, and must not make the volume count as once plain
		below := ids.MaxVersion
		if h != nil {
			below = h.PlainBelow
		}
		if op.PartlyPlain, err = v.showsOlder(ctx, below); err != nil {
			return vol, err
		}
	}
	var unread error
	if vol.KeysUnverified {
		op.Snapshots, unread = v.snapshotKeys(ctx, vol)
	}
	_, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_RecordKeys{RecordKeys: op}})
	return vol, cmp.Or(err, unread)
}

// showsOlder reports whether any visible data of the volume is older than a version.
func (v *Volume) showsOlder(ctx context.Context, below ids.Version) (bool, error) {
	if below == 0 {
		return false, nil
	}
	found := errors.New("found")
	err := v.eachOlder(ctx, below, func([]byteRange) error { return found })
	if errors.Is(err, found) {
		return true, nil
	}
	return false, err
}

// snapshotKeys reads the header of each snapshot. It leaves out those that cannot be read.
func (v *Volume) snapshotKeys(ctx context.Context, vol *pb.Volume) (out []*pb.LayerKeys, unread error) {
	v.step(&volume.Refresh{Volume: vol})
	for _, l := range vol.Layers {
		if l.State != pb.LayerState_LAYER_STATE_SNAPSHOT {
			continue
		}
		o := v.opener(ctx)
		o.Access = frozenHeader{header{v, ctx}, ids.LayerID(l.Id)}
		switch h, err := o.Look(); status.Of(err) {
		case status.OK:
			out = append(out, &pb.LayerKeys{Layer: l.Id, Keys: h.WrappedBy()})
		case status.NotFound: // it was deleted meanwhile
		default:
			unread = cmp.Or(unread, fmt.Errorf("snapshot %s: %w", l.Name, err))
		}
	}
	return out, unread
}

// frozenHeader is the encryption header as of a snapshot.
type frozenHeader struct {
	header
	layer ids.LayerID
}

// ReadHeader implements cipher.Access.
func (h frozenHeader) ReadHeader(_ int, off uint64, b []byte) error {
	return h.do(&volume.Op{Kind: volume.OpRead, Frozen: true, Layer: h.layer, Data: b}, off)
}
