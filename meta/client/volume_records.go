// This file makes a command wait until a store has recorded its effect on a volume. The stores alone then give
// the current volume, if the metadata is lost or goes back in time.

package client

import (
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
// no store can record it, because it must work on full stores.
func recordsChanged(cmd *pb.Command, res *pb.Result) (rows []*pb.Volume, names []string, needed bool) {
	switch cmd.Op.(type) {
	case *pb.Command_RollbackVolume, *pb.Command_RenameVolume, *pb.Command_UndoShrink:
		return []*pb.Volume{res.Volume}, nil, true
	case *pb.Command_RollbackVm:
		return res.Volumes, state.VolumesOf(res.Vm), true
	case *pb.Command_ResizeVolume, *pb.Command_ShrinkVolume, *pb.Command_DeleteVolume, *pb.Command_UndeleteVolume,
		*pb.Command_DeleteSnapshot, *pb.Command_TrustVolume:
		return []*pb.Volume{res.Volume}, nil, false
	case *pb.Command_UpdateVolume:
		if cmd.GetUpdateVolume().Tenant != nil {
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
		err = c.recordAll(ctx, rows, names)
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

func (c *Client) recordAll(ctx context.Context, rows []*pb.Volume, names []string) error {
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
			wg.Go(func() { errs[i] = c.record(ctx, v, hosts) })
		}
		wg.Wait()
		if err := errors.Join(errs...); err != nil {
			return err
		}
	}
	return nil
}

// record returns once one member of a volume has its current record, or none of them is running.
func (c *Client) record(ctx context.Context, v *pb.Volume, hosts []*pb.HostState) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, recordWait)
	defer cancel()
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(h *pb.HostState) bool {
		return !h.Up || !slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.Host == h.Host.Name })
	})
	for some := range slices.Chunk(hosts, recordHosts) {
		answers := make(chan error, len(some))
		for _, h := range some {
			go func() { answers <- c.recordOn(ctx, h.Host, v.Id) }()
		}
		for range some {
			switch err := <-answers; {
			case err == nil:
				return nil
			case !errors.Is(err, errNoRecorder):
				failed = fmt.Errorf("volume %s: %w", v.Name, err)
			}
		}
	}
	return failed
}

// errNoRecorder stands for a host that is down after all, has no running store with the volume, or runs release 1.2.
var errNoRecorder = errors.New("the host keeps no record")

func (c *Client) recordOn(ctx context.Context, h *pb.Host, volume uint64) error {
	var rep *pb.HostReply
	err := whileAlive(ctx, func(ctx context.Context) (err error) {
		rep, err = CallHost(ctx, c, h, pb.HostControlClient.RecordVolume, &pb.RecordVolumeRequest{VolumeId: volume})
		return err
	}, func(ctx context.Context) error {
		_, err := CallHost(ctx, c, h, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		return err
	})
	if err != nil && rep == nil && ctx.Err() == nil && !overShare(err) || status.Of(err) == status.NotFound {
		return errNoRecorder
	}
	return err
}
