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
func (s *Session) Events(ctx context.Context, after uint64) ([]*pb.Event, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Events{Events: &pb.Events{After: after, Limit: EventsMax}}})
	return rep.GetEvents(), err
}

// AllEvents returns all events with a sequence number greater than after.
func (s *Session) AllEvents(ctx context.Context, after uint64) (all []*pb.Event, err error) {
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
func (s *Session) LastEvents(ctx context.Context, after, n uint64) ([]*pb.Event, error) {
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
// nothing for ShortWait, not counting the time spent in take. If a node fails midway, another node
// restarts from the first page.
func (s *Session) EachPage(ctx context.Context, q *pb.QueryRequest, take func(*pb.QueryReply) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(ShortWait, func() { cancel(status.Timeout) })
	defer late.Stop()
	return s.Meta.Each(ctx, q, func(part *pb.QueryReply, _ bool) error {
		late.Stop()
		defer late.Reset(ShortWait)
		return take(part)
	})
}

// AskScheduler sends a query to the scheduler on the metadata leader.
func (s *Session) AskScheduler(ctx context.Context, q *pb.PlaceQuestion) (*pb.PlaceAnswer, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Place{Place: q}})
	if err != nil {
		return nil, err
	}
	if rep.Place == nil {
		return nil, status.Errorf(status.Internal, "the metadata service returned an empty reply to a placement query")
	}
	return rep.Place, nil
}
