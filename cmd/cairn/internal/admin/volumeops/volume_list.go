package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ListVolumes selects the volumes of a list.
type ListVolumes struct {
	Deleted bool `json:"-" query:"deleted" flag:"deleted" doc:"list deleted volumes that can still be undeleted"`
}

// Each calls take once for each volume that q selects, in order of ID.
func (s VolumeService) Each(ctx context.Context, q *pb.QueryRequest, take func(*pb.Volume) error) error {
	next := uint64(0)
	return s.EachPage(ctx, q, func(part *pb.QueryReply) error {
		for _, v := range part.Volumes {
			if v.Id < next {
				continue
			}
			next = v.Id + 1
			if err := take(v); err != nil {
				return err
			}
		}
		return nil
	})
}

// EachNamed calls take for each of the named volumes that exists, or for all volumes if names is
// empty. The volumes include their health.
func (s VolumeService) EachNamed(ctx context.Context, names []string, take func(*pb.Volume) error) error {
	if len(names) == 0 {
		return s.Each(ctx, AssessedVolumes(), take)
	}
	for _, name := range names {
		v, err := s.assessedVolume(ctx, name)
		if status.Of(err) == status.NotFound {
			s.Say("%v", err)
			continue
		}
		if err == nil {
			err = take(v)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// AllVolumes returns the query for all volumes that are not deleted.
func AllVolumes() *pb.QueryRequest {
	return &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}}
}

// DeletedVolumes returns the query for the volumes that can be undeleted.
func DeletedVolumes() *pb.QueryRequest {
	return &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}}
}
