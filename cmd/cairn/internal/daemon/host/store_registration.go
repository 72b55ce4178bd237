package host

import (
	"context"
	"log/slog"
	"time"

	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A store passes these steps between being opened and being served:
//
//  1. mount.Open compares it with the record in the host's directory.
//  2. registerStores has the metadata compare it with the store's mark (its last known log
//     position), which a restored image of the whole host cannot roll back. The metadata also checks the
//     reverse: that the store knows no later state than its own (store_knowledge.go).
//  3. If either check suspects an older image, the store takes a new incarnation and registers
//     again. It is then out of sync for all volumes, and must resync before it is read.
//  4. markStores records that the store's run has begun. From then on, the registration of another
//     copy, opened earlier or at the same time, cannot be mistaken for a retry after a lost reply.
//  5. Only then is the store served.

// markWait is how long a shutdown waits for the metadata service. If it times out, the stores are
// judged by their last mark, as after a crash.
const markWait = 2 * time.Second

// registry is the part of the metadata client that store registration uses.
type registry interface {
	Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
	Query(ctx context.Context, req *pb.QueryRequest) (*pb.QueryReply, error)
}

// registerStores registers a host's stores. When it returns nil, no store that lacks previously
// observed data counts as in sync.
func registerStores(ctx context.Context, meta registry, restored *restores.Filter, host string, stores []*hostStore, log *slog.Logger) error {
	for _, s := range stores {
		knows := s.knowledge(log)
		if err := checkUnfinished(ctx, meta, restored, knows); err != nil {
			return err
		}
		if err := s.register(ctx, meta, host, knows, log); err != nil {
			return err
		}
	}
	return markStores(ctx, meta, stores)
}

func (s *hostStore) register(ctx context.Context, meta registry, host string, knows *pb.StoreKnowledge, log *slog.Logger) error {
	if s.Older() == "" {
		err := s.sendRegistration(ctx, meta, host, knows)
		if status.Of(err) != status.Conflict {
			return err
		}
		if err := s.Doubt(err.Error()); err != nil { // persist the suspicion, in case this process exits before the store has a new incarnation
			return err
		}
	}
	known, err := knownStore(ctx, meta, s.ID())
	if err != nil {
		return err
	}
	if known != nil {
		if err := s.Renew(ids.Incarnation(known.Incarnation)); err != nil {
			return err
		}
		log.Warn("a store may have been restored from an older image; it must resync before it is read", "store", s.ID().Short(), "path", s.Path(),
			"why", s.Older(), "incarnation", uint64(s.Incarnation()))
	}
	if err := s.sendRegistration(ctx, meta, host, knows); err != nil {
		return err
	}
	return s.Trust()
}

// sendRegistration registers the store in its current state, and begins its next run.
func (s *hostStore) sendRegistration(ctx context.Context, meta registry, host string, knows *pb.StoreKnowledge) error {
	id, r := s.ID(), s.Runs()
	st := &pb.Store{Id: id[:], Incarnation: uint64(s.Incarnation()), Host: host, CapacityBytes: s.Usage().CapacityBytes, Life: uint64(s.Position().Opening), Class: s.class}
	op := &pb.RegisterStore{Store: st, Older: s.Older() != "", Runs: &pb.StoreRuns{Last: r.Last, End: r.End, Next: r.Next}, Knows: knows}
	_, err := meta.Do(ctx, &pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: op}})
	if err != nil {
		return err
	}
	return s.Confirm()
}

// knownStore returns the metadata's record of a store, or nil.
func knownStore(ctx context.Context, meta registry, id ids.StoreID) (*pb.Store, error) {
	rep, err := meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	for _, h := range rep.Hosts {
		for _, st := range h.Stores {
			if string(st.Store.Id) == string(id[:]) {
				return st.Store, nil
			}
		}
	}
	return nil, nil
}

// mark returns the store's durable log position. It has no run if the metadata has not admitted the
// store.
func (s *hostStore) mark() *pb.StoreMark {
	id, r := s.ID(), s.Runs()
	if r.End != 0 || r.Next != 0 {
		return &pb.StoreMark{Store: id[:]}
	}
	return &pb.StoreMark{Store: id[:], Run: r.Last, Lsn: s.Position().Durable}
}

// markStores records the positions of stores in the metadata, so that an older image of one of them
// is recognized later.
func markStores(ctx context.Context, meta registry, stores []*hostStore) error {
	var marks []*pb.StoreMark
	for _, s := range stores {
		if m := s.mark(); m.Run != 0 {
			marks = append(marks, m)
		}
	}
	if len(marks) == 0 {
		return nil
	}
	_, err := meta.Do(ctx, &pb.Command{Op: &pb.Command_MarkStores{MarkStores: &pb.MarkStores{Marks: marks}}})
	return err
}

// markStoresAtExit records the final positions of the closed stores. An unreachable metadata
// service is not an error.
func (h *Host) markStoresAtExit() error {
	ctx, cancel := context.WithTimeout(context.Background(), markWait)
	defer cancel()
	if err := markStores(ctx, h.meta, h.inUse.all()); err != nil {
		h.log.Info("cannot record the stores' final positions; the metadata keeps the last reported ones", "err", err)
	}
	return nil
}
