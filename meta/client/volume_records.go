// This file makes a command wait until a store has recorded its effect on a volume. The stores alone then give
// the current volume, if the metadata is lost or goes back in time.

package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	recordWait    = 10 * time.Second // for one volume
	recordHosts   = 3                // that are asked at once for one volume
	recordsAtOnce = 4                // volumes
)

// ErrUnrecorded comes with the result of a command that is committed. The caller finishes its steps, and then reports it.
var ErrUnrecorded = errors.New("the change is in effect, but no store has recorded it yet")

// recordsChanged returns the volumes whose records a command has changed, by their rows or their names.
//
// needed means that an outdated record would pass other data off as the volume's. Any other command succeeds even if
// no store can record it, because it must work on full or lost stores.
func recordsChanged(cmd *pb.Command, res *pb.Result) (rows []*pb.Volume, names []string, needed bool) {
	switch cmd.Op.(type) {
	case *pb.Command_RollbackVolume, *pb.Command_RenameVolume, *pb.Command_UndoShrink:
		return []*pb.Volume{res.Volume}, nil, !cmd.GetUndoShrink().GetForget()
	case *pb.Command_RollbackVm:
		return res.Volumes, state.VolumesOf(res.Vm), true
	case *pb.Command_ResizeVolume, *pb.Command_ShrinkVolume, *pb.Command_DeleteVolume, *pb.Command_UndeleteVolume,
		*pb.Command_DeleteSnapshot, *pb.Command_TrustVolume, *pb.Command_ShareImage:
		return []*pb.Volume{res.Volume}, nil, false
	case *pb.Command_UpdateVolume:
		if cmd.GetUpdateVolume().Tenant != nil {
			return []*pb.Volume{res.Volume}, nil, false
		}
	case *pb.Command_UpdateSnapshot:
		if hold := cmd.GetUpdateSnapshot().Hold; hold != "" && state.IsUsersHold(hold) {
			return []*pb.Volume{res.Volume}, nil, false
		}
	case *pb.Command_NameSnapshots, *pb.Command_DeleteVm:
		return res.Volumes, nil, false
	case *pb.Command_UndeleteVm:
		return nil, state.VolumesOf(res.Vm), false
	case *pb.Command_SnapshotVm, *pb.Command_DeleteVmSnapshot:
		for _, m := range res.VmSnapshot.GetVolumes() {
			names = append(names, fmt.Sprint("id:", m.VolumeId))
		}
	}
	return nil, names, false
}

// awaitRecords waits for the records that a committed command has changed.
func (c *Client) awaitRecords(ctx context.Context, cmd *pb.Command, res *pb.Result) error {
	rows, names, needed := recordsChanged(cmd, res)
	var err error
	if cmd.GetDemoteSubject() != nil || cmd.GetPromoteStandby() != nil { // a record shows whether a volume is a standby
		names, err = c.volumesOf(ctx, res.Standby.GetSubject())
	}
	if err == nil {
		err = c.recordAll(ctx, rows, names, needed)
	}
	if err == nil || !needed {
		return nil
	}
	return status.Errorf(status.Unknown, "%w (%v), so it would be lost with the metadata: see `cairn status`", ErrUnrecorded, err)
}

func (c *Client) volumesOf(ctx context.Context, s *pb.PolicySubject) ([]string, error) {
	if s.GetVm() == "" {
		return []string{fmt.Sprint("id:", s.GetVolumeId())}, nil
	}
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: s.Vm}})
	if err != nil || len(rep.Vms) == 0 {
		return nil, err
	}
	return state.VolumesOf(rep.Vms[0]), nil
}

func (c *Client) recordAll(ctx context.Context, rows []*pb.Volume, names []string, needed bool) error {
	rows = slices.Clone(rows)
	for _, name := range names {
		v, err := c.Volume(ctx, name)
		if err != nil && status.Of(err) != status.NotFound {
			return err
		}
		rows = append(rows, v)
	}
	if rows = slices.DeleteFunc(rows, func(v *pb.Volume) bool { return len(v.GetMembers()) == 0 }); len(rows) == 0 {
		return nil
	}
	hosts, err := c.Hosts(ctx)
	if err != nil {
		return err
	}
	for some := range slices.Chunk(rows, recordsAtOnce) {
		errs := make([]error, len(some))
		var wg sync.WaitGroup
		for i, v := range some {
			wg.Go(func() {
				if err := c.record(ctx, v, hosts, needed); err != nil {
					errs[i] = fmt.Errorf("volume %s: %w", v.Name, err)
				}
			})
		}
		wg.Wait()
		if err := errors.Join(errs...); err != nil && (needed || status.Of(err) != status.Unavailable) {
			return err
		}
	}
	return nil
}

// ErrNoWitness is an error of Witness.
var ErrNoWitness = errors.New("no store has an open volume")

// Witness returns once a store can prove that the metadata has been in its current state.
func (c *Client) Witness(ctx context.Context) error {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}})
	if err != nil {
		return err
	}
	anyVolume := &pb.Volume{}
	for _, v := range rep.Volumes {
		if v.RestoredUnixNs == 0 {
			anyVolume.Members = append(anyVolume.Members, v.Members...)
		}
	}
	if len(anyVolume.Members) == 0 {
		return ErrNoWitness
	}
	hosts, err := c.Hosts(ctx)
	if err != nil {
		return err
	}
	return c.record(ctx, anyVolume, hosts, true)
}

// record returns nil once one member of a volume has its current record, or if none has anything to record. Hosts that
// count as down are asked last, and only if the record is needed.
func (c *Client) record(ctx context.Context, v *pb.Volume, hosts []*pb.HostState, needed bool) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, recordWait)
	defer cancel()
	var up, down []*pb.HostState
	for _, h := range hosts {
		switch {
		case !slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.Host == h.Host.Name }):
		case h.Up:
			up = append(up, h)
		case needed:
			down = append(down, h)
		}
	}
	for some := range slices.Chunk(append(up, down...), recordHosts) {
		answers, unasked := make(chan error, len(some)), false
		for _, h := range some {
			go func() { answers <- c.recordOn(ctx, h, v) }()
		}
		for range some {
			switch err := <-answers; {
			case err == nil:
				return nil
			case status.Of(err) == status.Unsupported: // release 1.2 writes the record too, but cannot say when
				unasked = true
			case status.Of(err) != status.NotFound:
				failed = err
			}
		}
		if unasked {
			return nil
		}
	}
	return failed
}

// recordOn returns NotFound if the host's stores have no data of the volume.
func (c *Client) recordOn(ctx context.Context, h *pb.HostState, v *pb.Volume) error {
	err := whileAlive(ctx, func(ctx context.Context) error {
		_, err := CallHost(ctx, c, h.Host, pb.HostControlClient.RecordVolume, &pb.RecordVolumeRequest{VolumeId: v.Id})
		return err
	}, func(ctx context.Context) error {
		_, err := CallHost(ctx, c, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		return err
	})
	for _, s := range h.Stores {
		if status.Of(err) == status.NotFound && !s.Up && slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return bytes.Equal(m.Store, s.Store.Id) }) {
			return status.Errorf(status.Unavailable, "its store on host %s is down", h.Host.Name)
		}
	}
	return err
}
