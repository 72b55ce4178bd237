// This file implements the control calls for diff, recovery, snapshots, flatten and rekey.

package host

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/chunk/gateway"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// DiffVolume implements pb.HostControlServer.
func (c *control) DiffVolume(r *pb.DiffRequest, to grpc.ServerStreamingServer[pb.DiffReply]) error {
	err := c.h.gw.Diff(to.Context(), r.Volume, r.From, r.To, func(ranges []*pb.Range) error {
		return to.Send(&pb.DiffReply{Ranges: ranges})
	})
	if err != nil {
		return to.Send(&pb.DiffReply{Status: uint32(status.Of(err)), Detail: err.Error()})
	}
	return nil
}

// RecoverVolume implements pb.HostControlServer.
func (c *control) RecoverVolume(ctx context.Context, r *pb.RecoverVolumeRequest) (*pb.RecoverVolumeReply, error) {
	how := &volume.Recovery{Accept: r.Accept, Who: access.Who(keyring.Caller(ctx), r.Who)}
	for _, b := range r.Without {
		id, err := ids.StoreIDFromBytes(b)
		if err != nil {
			return &pb.RecoverVolumeReply{Status: uint32(status.Invalid), Detail: err.Error()}, nil
		}
		how.Without = append(how.Without, id)
	}
	if err := c.h.start.await(ctx); err != nil {
		return nil, err
	}
	rep, err := c.h.gw.RecoverCopies(ctx, r.Volume, how)
	if err != nil {
		why := err.Error()
		if name := "volume " + r.Volume; !strings.HasPrefix(why, name) {
			why = name + ": " + why
		}
		return &pb.RecoverVolumeReply{Status: uint32(status.Of(err)), Detail: why}, nil
	}
	return &pb.RecoverVolumeReply{Report: rep}, nil
}

func cutReply(c *gateway.Frozen, err error) *pb.CutReply {
	if err != nil {
		return &pb.CutReply{Status: uint32(status.Of(err)), Detail: err.Error(), Reason: reason.Attached(err)}
	}
	return &pb.CutReply{VolumeId: uint64(c.Volume), Layer: uint32(c.Layer), SizeBytes: c.Size, Marks: c.Marks, Held: c.Held, HeldUs: uint64(c.For.Microseconds())}
}

// PrepareCut implements pb.HostControlServer. If a guest with a guest agent uses the volume, its
// file systems stay frozen until the last step of the snapshot.
func (c *control) PrepareCut(ctx context.Context, r *pb.CutRequest) (*pb.CutReply, error) {
	rep := c.h.freeze(ctx, r.Volume)
	err := c.h.vms.SaveTPM(ctx, r.Volume) // now, so that HoldCut rarely has to while other volumes wait
	if err == nil {
		err = c.h.gw.PrepareFreeze(ctx, r.Volume, r.Owner)
	}
	if err != nil {
		c.h.thaw(r.Volume)
		return cutReply(nil, err), nil
	}
	return rep, nil
}

// HoldCut implements pb.HostControlServer.
func (c *control) HoldCut(ctx context.Context, r *pb.CutRequest) (*pb.CutReply, error) {
	var cut *gateway.Frozen
	err := c.h.vms.SaveTPM(ctx, r.Volume)
	if err == nil {
		cut, err = c.h.gw.Freeze(ctx, r.Volume, time.Duration(r.HoldMs)*time.Millisecond)
	}
	rep := cutReply(cut, err)
	if r.HoldMs == 0 || err != nil {
		rep.FrozenVm = c.h.thaw(r.Volume)
	}
	return rep, nil
}

// ReleaseCut implements pb.HostControlServer.
func (c *control) ReleaseCut(ctx context.Context, r *pb.CutRequest) (*pb.CutReply, error) {
	cut, err := c.h.gw.ReleaseFreeze(ctx, r.Volume)
	rep := cutReply(cut, err)
	rep.FrozenVm = c.h.thaw(r.Volume)
	return rep, nil
}

// ReclaimVolume implements pb.HostControlServer.
func (c *control) ReclaimVolume(ctx context.Context, r *pb.VolumeRef) (*pb.HostReply, error) {
	return reply(c.h.gw.ReclaimAll(ctx, r.Volume)), nil
}

// FlattenVolume implements pb.HostControlServer.
func (c *control) FlattenVolume(ctx context.Context, r *pb.VolumeRef) (*pb.HostReply, error) {
	return reply(c.h.gw.Flatten(ctx, r.Volume, access.CallingTask(ctx))), nil
}

// RotateVolumeKey implements pb.HostControlServer.
func (c *control) RotateVolumeKey(ctx context.Context, r *pb.RekeyRequest) (*pb.HostReply, error) {
	switch {
	case r.BeginOnly:
		if err := c.useTenantKey(ctx, r); err != nil {
			return reply(err), nil
		}
		return reply(c.h.gw.BeginRekey(ctx, r.Volume, r.WrappedBy)), nil
	case r.FinishOnly:
		return c.rekeyed(ctx, r.Volume, c.h.gw.FinishRekey(ctx, r.Volume)), nil
	}
	return c.RekeyVolume(ctx, r)
}

// RekeyVolume implements pb.HostControlServer.
func (c *control) RekeyVolume(ctx context.Context, r *pb.RekeyRequest) (*pb.HostReply, error) {
	if err := c.useTenantKey(ctx, r); err != nil {
		return reply(err), nil
	}
	return c.rekeyed(ctx, r.Volume, c.h.gw.Rekey(ctx, r.Volume, r.WrappedBy)), nil
}

// useTenantKey restricts the rekey of a tenant's user to the tenant's key, before the host would reveal
// whether it has another.
func (c *control) useTenantKey(ctx context.Context, r *pb.RekeyRequest) error {
	tenant := access.TenantOf(keyring.Caller(ctx))
	if tenant == "" {
		return nil
	}
	v, err := c.h.meta.Volume(ctx, r.Volume)
	if err != nil {
		return err
	}
	rep, err := c.h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}, ForTenant: tenant})
	if err != nil {
		return err
	}
	if len(rep.Tenants) != 1 { // the volume has just left the tenant
		return state.NoVolume(r.Volume)
	}
	r.WrappedBy, err = state.KeyForRekey(rep.Tenants[0], v, r.WrappedBy, true)
	return err
}

// rekeyed answers a call that has waited for a rekey.
func (c *control) rekeyed(ctx context.Context, name string, err error) *pb.HostReply {
	if err == nil {
		c.h.gw.ReclaimRewritten(ctx, name)
	}
	return reply(err)
}

// showSnapshot opens VOLUME@SNAPSHOT here, read-only.
func (c *control) showSnapshot(ctx context.Context, name string) *pb.AttachVolumeReply {
	before := len(c.h.gw.Shown())
	v, err := c.h.gw.Show(ctx, name)
	if err != nil {
		return &pb.AttachVolumeReply{Status: uint32(status.Of(err)), Detail: err.Error()}
	}
	return &pb.AttachVolumeReply{Uri: c.h.uri(v.Name()), Fresh: len(c.h.gw.Shown()) > before}
}
