package gateway

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// maxShown bounds the snapshots that are looked at through one gateway.
	maxShown = 64
	// copyBytes and copyDepth are the operations of a flattening.
	copyBytes = 1 << 20
	copyDepth = 4
)

// origins reads what a clone reads through; nil for a volume that is none.
func (g *Gateway) origins(ctx context.Context, v *pb.Volume, may *granted) ([]*pb.OriginState, error) {
	if v.Origin == nil {
		return nil, nil
	}
	rep, err := g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.Id)}, WithOrigins: true})
	may.mayRead(rep)
	return rep.GetOrigins(), err
}

// lookAgain brings an engine everything it may ask for: the volume, what it is a
// clone of, or where the snapshot it shows lies now; call asks, nil: a change.
func (v *Volume) lookAgain(ctx context.Context, call *volume.MetaCall) error {
	if v.snapshot == "" {
		if err := v.refresh(ctx); err != nil {
			return err
		}
		rep, err := v.g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.id)}, WithOrigins: true, Grants: v.grants.all()})
		if err == nil {
			v.grants.mayRead(rep)
		}
		if err == nil && len(rep.Origins) > 0 {
			v.step(&volume.Origins{States: rep.Origins, Call: call})
		}
		return err
	}
	_, states, err := v.g.snapshotState(ctx, fmt.Sprintf("id:%d", v.id), v.snapshot, v.grants)
	switch status.Of(err) {
	case status.OK:
		v.step(&volume.Origins{States: states, Call: call})
	case status.NotFound:
		v.step(&volume.Fence{Why: err.Error()})
		v.g.keepView(v.name, nil)
		return nil
	}
	return err
}

// snapshotState reads where a snapshot lies.
func (g *Gateway) snapshotState(ctx context.Context, name, snapshot string, may *granted) (*pb.Volume, []*pb.OriginState, error) {
	rep, err := g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}, WithChunks: true, WithOrigins: true, Grants: may.all()})
	if err != nil {
		return nil, nil, err
	}
	may.mayRead(rep)
	if len(rep.Volumes) != 1 {
		return nil, nil, status.Errorf(status.NotFound, "there is no volume %q: `cairn volume ls` lists them", name)
	}
	v := rep.Volumes[0]
	if v.RestoredUnixNs > 0 { // its snapshots may be gone, and its replicas elsewhere
		return nil, nil, status.Errorf(status.Held, "volume %s came out of a metadata backup and is closed: `cairn volume trust %s` opens it and its snapshots", v.Name, v.Name)
	}
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == snapshot {
			return v, append([]*pb.OriginState{{Volume: v, Layer: l.Id, SizeBytes: l.SizeBytes, Chunks: rep.Chunks}}, rep.Origins...), nil
		}
	}
	return nil, nil, status.Errorf(status.NotFound, "volume %s has no snapshot %q: `cairn volume snapshot ls %s` lists them", v.Name, snapshot, v.Name)
}

// Show returns a read-only view of a snapshot, VOLUME@SNAPSHOT. Any gateway can
// show any snapshot: nothing is attached for it.
func (g *Gateway) Show(ctx context.Context, name string) (*Volume, error) {
	v, err := g.show(ctx, name, nil)
	if err == nil {
		g.keepView(name, v)
	}
	return v, err
}

// show is Show for whoever keeps the view, or for a loan.
func (g *Gateway) show(ctx context.Context, name string, l *Loan) (*Volume, error) {
	g.mu.Lock()
	v, n, closed := g.shown[name], len(g.shown), g.closed
	there := v != nil && v.State() != volume.Ended
	if there {
		v.claim(l, v)
	}
	g.mu.Unlock()
	switch {
	case closed:
		return nil, status.Errorf(status.Shutdown, "host %s is going away", g.cfg.Host)
	case there:
		return v, nil
	case v == nil && n >= maxShown:
		return nil, status.Errorf(status.TooBig, "host %s already shows %d snapshots: `cairn volume detach VOLUME@SNAPSHOT` lets one go", g.cfg.Host, n)
	}
	base, snapshot := ids.ParseName(name)
	may := &granted{reads: g.views.grants(name)}
	of, states, err := g.snapshotState(ctx, base, snapshot, may)
	if err == nil && g.cfg.Keys.Trust().GetMode() == keyring.Require && len(may.all()) == 0 {
		err = status.Errorf(status.Permission, "nobody has asked for snapshot %s on host %s: `cairn volume attach %s` does", name, g.cfg.Host, name)
	}
	if err != nil {
		return nil, err
	}
	face := &pb.Volume{Id: of.Id, Name: name, SizeBytes: states[0].SizeBytes, ChunkBytes: of.ChunkBytes}
	fresh, err := newVolume(g, face, volume.Config{Origins: states, ReadOnly: true}, snapshot, may)
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	old := g.shown[name]
	if old != nil && old.State() != volume.Ended || g.closed { // somebody was faster, or it is too late
		g.mu.Unlock()
		fresh.close()
		return g.show(ctx, name, l)
	}
	fresh.claim(l, fresh)
	g.shown[name] = fresh
	g.mu.Unlock()
	if old != nil {
		old.close()
	}
	return fresh, nil
}

// Shown returns the snapshots that are looked at, by name.
func (g *Gateway) Shown() []*Volume {
	g.mu.Lock()
	defer g.mu.Unlock()
	return byName(g.shown)
}

// Hide ends the view of a snapshot; status.NotFound if there is none.
func (g *Gateway) Hide(name string) error {
	g.keepView(name, nil)
	g.mu.Lock()
	v := g.shown[name]
	g.mu.Unlock()
	if v == nil {
		return status.Errorf(status.NotFound, "host %s shows no snapshot %s", g.cfg.Host, name)
	}
	g.hide(v)
	return nil
}

func (g *Gateway) hide(v *Volume) {
	g.cfg.OnClosed(v.name)
	g.mu.Lock()
	if g.shown[v.name] == v {
		delete(g.shown, v.name)
	}
	g.mu.Unlock()
	v.close()
}

// Flatten copies everything a clone shows from its origin into the clone, and
// lets go of the origin. It may be cut short and begun again: what is copied
// stays.
func (g *Gateway) Flatten(ctx context.Context, name string) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	return v.flatten(ctx)
}

func (v *Volume) flatten(ctx context.Context) error {
	v.mu.Lock()
	todo, size := v.engine.OriginChunks(), v.engine.Size()
	v.mu.Unlock()
	slots := make(chan error, copyDepth)
	for range copyDepth {
		slots <- nil
	}
	for _, i := range todo {
		begin := uint64(i) * v.chunkBytes
		for off := begin; off < min(begin+v.chunkBytes, size); off += copyBytes {
			if err := <-slots; err != nil {
				return err
			}
			n := min(copyBytes, begin+v.chunkBytes-off, size-off)
			go func() { slots <- v.copyUp(ctx, off, n) }()
		}
	}
	for range copyDepth {
		if err := <-slots; err != nil {
			return err
		}
	}
	if err := v.settle(ctx); err != nil {
		return err
	}
	_, err := v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_FlattenVolume{FlattenVolume: &pb.FlattenVolume{VolumeId: uint64(v.id), Epoch: uint32(v.epoch)}}})
	if err != nil {
		return err
	}
	return v.refresh(ctx)
}

// copyUp makes a range the clone's own.
func (v *Volume) copyUp(ctx context.Context, off, n uint64) error {
	w := make(waiter, 1)
	v.Submit([]*volume.Op{{Kind: volume.OpCopy, Off: off, Len: n, User: w}})
	select {
	case k := <-w:
		if k != status.OK {
			return status.Errorf(k, "clone %s is not flattened: its bytes from %d on cannot be copied (%s)", v.name, off, k)
		}
		return nil
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "clone %s is not flattened yet: begin again, what is copied stays", v.name)
	}
}
