// This file contains paged metadata queries for events and volumes, and the scheduler query.

package admin

import (
	"context"
	"math"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const EventsMax = 1000 // maximum number of events in one reply

// Events returns up to EventsMax events with a sequence number greater than after.
func (s ClusterService) Events(ctx context.Context, after uint64) ([]*pb.Event, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Events{Events: &pb.Events{After: after, Limit: EventsMax}}})
	return rep.GetEvents(), err
}

// AllEvents returns all events with a sequence number greater than after.
func (s ClusterService) AllEvents(ctx context.Context, after uint64) (all []*pb.Event, err error) {
	for {
		list, err := s.Events(ctx, after)
		if all = append(all, list...); err != nil || len(list) == 0 {
			return all, err
		}
		after = list[len(list)-1].Seq
	}
}

// LastEvents returns the newest n of the events with a sequence number greater than after, or all of
// them if n is 0.
func (s ClusterService) LastEvents(ctx context.Context, after, n uint64) ([]*pb.Event, error) {
	n = min(n, math.MaxInt32)
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Events{Events: &pb.Events{After: after, Limit: EventsMax, Last: uint32(n)}}})
	list := rep.GetEvents()
	if len(list) == EventsMax {
		var more []*pb.Event
		more, err = s.AllEvents(ctx, list[len(list)-1].Seq)
		list = append(list, more...)
	}
	if n > 0 { // more may have been added meanwhile
		list = list[max(0, len(list)-int(n)):]
	}
	return list, err
}

// EachPage calls take for each page of a query's reply. It fails if the metadata service sends
// nothing for shortWait, not counting the time spent in take. If a node fails midway, another node
// restarts from the first page.
func (s *Session) EachPage(ctx context.Context, q *pb.QueryRequest, take func(*pb.QueryReply) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(shortWait, func() { cancel(status.Timeout) })
	defer late.Stop()
	return s.Meta.Each(ctx, q, func(part *pb.QueryReply, _ bool) error {
		late.Stop()
		defer late.Reset(shortWait)
		return take(part)
	})
}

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

// Query sends a query to the scheduler on the metadata leader.
func (s PlacementService) Query(ctx context.Context, q *pb.PlaceQuestion) (*pb.PlaceAnswer, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Place{Place: q}})
	if err != nil {
		return nil, err
	}
	if rep.Place == nil {
		return nil, status.Errorf(status.Internal, "the metadata service returned an empty reply to a placement query")
	}
	return rep.Place, nil
}
