// This file queries volumes together with the leader's assessment of their health.

package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// AssessedVolumes returns the query for all volumes with their health.
func AssessedVolumes() *pb.QueryRequest {
	return &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}, WithHealth: true}
}

// assessedVolume returns one volume with its health.
func (s VolumeService) assessedVolume(ctx context.Context, name string) (*pb.Volume, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}, WithHealth: true})
	if err != nil {
		return nil, err
	}
	if len(rep.Volumes) != 1 {
		return nil, status.Errorf(status.NotFound, "there is no volume %q: `cairn volume ls` lists them", name)
	}
	return rep.Volumes[0], nil
}

// Attached returns the volumes that are attached, with their health.
func (s VolumeService) Attached(ctx context.Context) (out []*pb.Volume, err error) {
	err = s.Each(ctx, AssessedVolumes(), func(v *pb.Volume) error {
		if v.HolderSession != "" && !v.Maintenance {
			out = append(out, v)
		}
		return nil
	})
	return out, err
}
