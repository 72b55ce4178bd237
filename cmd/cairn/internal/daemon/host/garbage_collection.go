package host

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/gc"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file runs garbage collection (package chunk/gc) on this host's stores.

// answers is a wire.Sink that sends replies to a channel, which must have enough capacity.
type answers chan *wire.Reply

// Replies implements wire.Sink.
func (a answers) Replies(rs []*wire.Reply) {
	for _, r := range rs {
		a <- r
	}
}

// collectStore runs one round of garbage collection on a store.
func collectStore(ctx context.Context, meta metadata, s *hostStore) error {
	r, do := gc.Begin(s.ID(), slices.Collect(maps.Keys(s.Volumes())))
	var got answers
	for !do.Over {
		if len(do.Drop) > 0 {
			got = make(answers, len(do.Drop))
			s.Submit(do.Drop, got)
		}
		switch {
		case do.Ask != nil:
			rep, err := meta.Query(ctx, do.Ask)
			if err != nil {
				return err
			}
			do = r.Answered(rep)
		case do.Report != nil:
			if _, err := meta.Do(ctx, do.Report); err != nil {
				return err
			}
			do = r.Reported()
		default:
			select {
			case p := <-got:
				do = r.Dropped([]*wire.Reply{p})
			case <-time.After(gcRetry):
				if s.pace() == paceHung { // the other stores are waiting for their turn
					return errNoResponse
				}
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	return r.Err()
}

// metadata is the part of the metadata client that garbage collection uses.
type metadata interface {
	querier
	Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
}

// querier is the read-only part of the metadata client.
type querier interface {
	Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error)
}
