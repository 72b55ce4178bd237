package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// WarnOversize tells the user if a volume is larger than what the empty cluster would hold. The
// metadata's own check is only an upper bound, and pb.CreateVolume.Oversize turns it off. It also warns if
// the failure domains that it counts are not all known.
func (s VolumeService) WarnOversize(ctx context.Context, v *pb.Volume) error {
	hosts, err := s.HostViews(ctx)
	if names := health.Unlabelled(hosts, v.Domain); len(names) > 0 && v.Replicas > 1 {
		s.Say("warning: replicas may share a %[1]s, because these hosts have no %[1]s label: %s; set it in host.toml", v.Domain, units.Some(names))
	}
	most, limitedBy := health.Holds(hosts, int(v.Replicas), v.Domain)
	if most == 0 || v.SizeBytes <= most { // tenant users do not see the stores
		return err
	}
	limit := ""
	if len(limitedBy) > 0 {
		limit = ", limited by " + units.Some(limitedBy)
	}
	s.Say("warning: the volume has a size of %s, but this cluster holds only %s at %s%s; writes fail once it is full, so add stores in time",
		ids.FormatSize(v.SizeBytes), ids.FormatSize(most), units.Count(int(v.Replicas), "replica"), limit)
	return nil
}

// noteOversize is WarnOversize for an operation that has already succeeded, and must not fail now.
func (s VolumeService) noteOversize(ctx context.Context, v *pb.Volume) {
	if err := s.WarnOversize(ctx, v); err != nil {
		s.Say("warning: cannot check whether the stores have space for the whole volume: %v", err)
	}
}
