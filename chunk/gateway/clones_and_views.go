// This file loads the origins of clones and serves read-only views of snapshots.

package gateway

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// maxShown is the maximum number of snapshots attached through one gateway.
const maxShown = state.MaxAttachedSnapshots

// origins loads the origins of a clone. It returns nil for other volumes.
func (g *Gateway) origins(ctx context.Context, v *pb.Volume, may *granted) ([]*pb.OriginState, error) {
	if v.Origin == nil {
		return nil, nil
	}
	rep, err := g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.Id)}, WithOrigins: true})
	may.mayRead(rep)
	return rep.GetOrigins(), err
}

// reload delivers everything that an engine may request from metadata: the volume and its origins
// or, for a view, the snapshot's current location. call is the engine's request, or nil after a
// change notification.
func (v *Volume) reload(ctx context.Context, call *volume.MetaCall) error {
	if v.snapshot == "" {
		if err := v.refresh(ctx); err != nil {
			return err
		}
		rep, err := v.g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.id)}, WithOrigins: true, Grants: v.grants.all()})
		if err == nil {
			v.grants.mayRead(rep)
		}
		if err == nil && len(rep.Origins) > 0 {
			v.checkOrigins(rep.Origins)
			v.step(&volume.Origins{States: rep.Origins, Call: call})
		}
		return err
	}
	_, states, err := v.g.snapshotState(ctx, fmt.Sprintf("id:%d", v.id), v.snapshot, v.grants)
	switch status.Of(err) {
	case status.OK:
		v.checkOrigins(states)
		v.step(&volume.Origins{States: states, Call: call})
	case status.NotFound:
		v.step(&volume.Fence{Why: err.Error()})
		v.g.forgetView(v.name)
		return nil
	}
	return err
}

// snapshotState loads the location of a snapshot's data.
func (g *Gateway) snapshotState(ctx context.Context, name, snapshot string, may *granted) (*pb.Volume, []*pb.OriginState, error) {
	rep, err := g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}, WithChunks: true, WithOrigins: true, Grants: may.all()})
	if err != nil {
		return nil, nil, err
	}
	may.mayRead(rep)
	if len(rep.Volumes) != 1 {
		return nil, nil, status.Errorf(status.NotFound, "there is no volume %q; list volumes with `cairn volume ls`", name)
	}
	v := rep.Volumes[0]
	if v.RestoredUnixNs > 0 { // its snapshots may be gone, and its replicas elsewhere
		return nil, nil, status.Errorf(status.Held, "volume %s is closed, because its metadata was restored or went back in time; open it and its snapshots with `cairn volume trust %s`", v.Name, v.Name)
	}
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == snapshot {
			return v, append([]*pb.OriginState{{Volume: v, Layer: l.Id, SizeBytes: l.SizeBytes, Chunks: rep.Chunks}}, rep.Origins...), nil
		}
	}
	return nil, nil, status.Errorf(status.NotFound, "volume %s has no snapshot %q; list its snapshots with `cairn snapshot ls %s`", v.Name, snapshot, v.Name)
}

// Show returns a read-only view of the snapshot VOLUME@SNAPSHOT. Any gateway can serve any
// snapshot, because a view needs no attach in metadata. It also opens a view that a recovery has closed.
func (g *Gateway) Show(ctx context.Context, name string) (*Volume, error) {
	return g.showAndKeep(ctx, name, anyRecovery)
}

func (g *Gateway) showAndKeep(ctx context.Context, name string, known int64) (*Volume, error) {
	v, err := g.show(ctx, name, nil, known)
	if err == nil {
		g.keepView(v)
	}
	return v, err
}

// CheckView refuses the name VOLUME@SNAPSHOT if the view of that name shows another volume. A view
// keeps its name when its volume is renamed, and the old name may since belong to another tenant.
func (g *Gateway) CheckView(ctx context.Context, name string) error {
	g.mu.Lock()
	v := g.shown[name]
	g.mu.Unlock()
	if v == nil || v.State() == volume.Ended {
		return nil
	}
	base, _ := ids.ParseName(name)
	rep, err := g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: base}})
	if err == nil && (len(rep.Volumes) != 1 || rep.Volumes[0].Id != uint64(v.id)) {
		return status.Errorf(status.Conflict, "a snapshot of an earlier volume named %s is still attached as %s: detach it with `cairn volume detach %[2]s`", base, name)
	}
	return err
}

// show opens a view for loan l or, if l is nil, to keep it. It returns status.Fenced if an origin
// was recovered after the time known.
func (g *Gateway) show(ctx context.Context, name string, l *Loan, known int64) (*Volume, error) {
	if err := g.CheckView(ctx, name); err != nil {
		return nil, err
	}
	g.mu.Lock()
	v, n, closed := g.shown[name], len(g.shown), g.closed
	there := v != nil && v.State() != volume.Ended
	recovered := there && v.recoveries.atAttach > known
	if there && !recovered {
		v.claim(l, v)
	}
	g.mu.Unlock()
	switch {
	case closed:
		return nil, status.Errorf(status.Shutdown, "host %s is shutting down", g.cfg.Host)
	case recovered:
		return nil, g.errRecovered(name)
	case there:
		return v, nil
	case v == nil && n >= maxShown:
		return nil, status.Errorf(status.TooBig, "host %s already has %d snapshots attached, which is the limit; detach one with `cairn volume detach VOLUME@SNAPSHOT`", g.cfg.Host, n)
	}
	base, snapshot := ids.ParseName(name)
	may := &granted{view: true, reads: g.views.grants(name)}
	of, states, err := g.snapshotState(ctx, base, snapshot, may)
	if err == nil && g.cfg.Keys.Trust().GetMode() == keyring.Require && len(may.all()) == 0 {
		err = status.Errorf(status.Permission, "snapshot %s has not been attached on host %s; attach it with `cairn volume attach %s`", name, g.cfg.Host, name)
	}
	if err != nil {
		return nil, err
	}
	if lastRecovery(states) > known {
		return nil, g.errRecovered(name)
	}
	face := &pb.Volume{Id: of.Id, Name: name, SizeBytes: states[0].SizeBytes, ChunkBytes: of.ChunkBytes}
	fresh, err := newVolume(g, face, volume.Config{Origins: states, ReadOnly: true}, snapshot, may)
	if err != nil {
		return nil, err
	}
	fresh.atAttach = state.BindingOf(of, snapshot)
	g.mu.Lock()
	old := g.shown[name]
	if old != nil && old.State() != volume.Ended || g.closed { // a concurrent call won, or the gateway has closed
		g.mu.Unlock()
		fresh.close()
		return g.show(ctx, name, l, known)
	}
	fresh.claim(l, fresh)
	g.shown[name] = fresh
	g.mu.Unlock()
	if old != nil {
		old.close()
	}
	return fresh, nil
}

// Shown returns the attached snapshots, sorted by name.
func (g *Gateway) Shown() []*Volume {
	g.mu.Lock()
	defer g.mu.Unlock()
	return byName(g.shown)
}

// Hide closes the view of a snapshot. It returns status.NotFound if there is none.
func (g *Gateway) Hide(name string) error {
	kept := g.forgetView(name)
	g.mu.Lock()
	v := g.shown[name]
	g.mu.Unlock()
	if v == nil && kept { // it was not opened again after a restart
		return nil
	}
	if v == nil {
		return status.Errorf(status.NotFound, "host %s has no attached snapshot %s", g.cfg.Host, name)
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
