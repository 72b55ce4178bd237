package admin

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// WarnOversize tells the user if a volume, which was created with pb.CreateVolume.Oversize, is
// larger than all stores together.
func (s VolumeService) WarnOversize(ctx context.Context, v *pb.Volume) error {
	hosts, err := s.Meta.Hosts(ctx)
	var raw uint64
	for _, h := range hosts {
		for _, st := range h.Stores {
			if !st.Store.Retired {
				raw += st.Store.CapacityBytes
			}
		}
	}
	if most := raw / uint64(max(v.Replicas, 1)); raw > 0 && v.SizeBytes > most { // tenant users do not see the stores
		s.Say("warning: the volume has a size of %s, but this cluster holds only %s at %s; writes fail once it is full, so add stores in time",
			ids.FormatSize(v.SizeBytes), ids.FormatSize(most), units.Count(int(v.Replicas), "replica"))
	}
	return err
}
