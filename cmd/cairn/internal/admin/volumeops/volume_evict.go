// This file takes a volume away from one particular client.

package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Evict fences the external client that v shows, even if its host is lost. Unlike a forced Detach, it
// leaves a later attachment alone: if v is out of date, the error is status.Fenced.
func (s VolumeService) Evict(ctx context.Context, v *pb.Volume) error {
	if v.HolderHost == "" && v.Moved { // an earlier attempt has not sealed the replicas
		_ = s.fence(ctx, v, "") // see EvenUnfenced
	}
	if v.HolderHost == "" || v.Client == "" {
		return nil
	}
	lost, err := s.HostLost(ctx, v.HolderHost, v.Name, true)
	if err != nil {
		return err
	}
	if lost {
		return EvenUnfenced(s.ForceDetach(ctx, v, v.HolderHost))
	}
	err = s.askHolder(ctx, v, &pb.DetachVolumeRequest{Volume: v.Name, Force: true, Epoch: v.Epoch})
	if status.Of(err) == status.NotFound { // the host does not serve it
		return EvenUnfenced(s.ForceDetach(ctx, v, ""))
	}
	return err
}
