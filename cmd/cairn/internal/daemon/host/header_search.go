package host

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Metadata that was restored from a backup considers a volume unencrypted if it was encrypted after
// the backup. Its keys are not lost: they are on the stores, in a header chunk that the backup does
// not list. `cairn volume trust` makes all hosts search for that header first.

// FindHeader implements pb.HostControlServer.
func (c *control) FindHeader(ctx context.Context, r *pb.VolumeRef) (*pb.FindHeaderReply, error) {
	h, err := c.h.findHeader(ctx, r.Volume)
	if err != nil {
		return &pb.FindHeaderReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.FindHeaderReply{Header: h}, nil
}

// findHeader returns the newest header of a volume on this host's stores, or nil.
func (h *Host) findHeader(ctx context.Context, name string) (best *pb.Header, err error) {
	var v *pb.Volume
	named := map[ids.ChunkID]bool{} // chunks that the metadata lists as data
	q := &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}, WithChunks: true}
	err = h.meta.Each(ctx, q, func(part *pb.QueryReply, first bool) error {
		if first {
			v = nil
			clear(named)
		}
		if len(part.Volumes) > 0 {
			v = part.Volumes[0]
		}
		for _, c := range part.Chunks {
			named[ids.ChunkID(c.Id)] = c.Index != uint32(ids.HeaderChunk)
		}
		return nil
	})
	if err != nil || v == nil {
		return nil, err
	}
	if err := h.start.await(ctx); err != nil {
		return nil, err
	}
	for _, s := range h.stores {
		found, err := lookForHeader(ctx, s, v, named)
		switch {
		case err != nil:
			return nil, fmt.Errorf("cannot search store %s on host %s: %w", s.ID().Short(), h.cfg.Name, err)
		case found == nil || found.Version < best.GetVersion():
		case found.ChunkId == best.GetChunkId() && found.Version == best.Version:
			best.Stores = append(best.Stores, found.Stores...)
		default:
			best = found
		}
	}
	return best, nil
}

// lookForHeader returns the newest header on one store.
func lookForHeader(ctx context.Context, s *hostStore, v *pb.Volume, named map[ids.ChunkID]bool) (*pb.Header, error) {
	has, err := s.Survey(ids.VolumeID(v.Id), math.MaxUint64) // list only the layers, not the chunks
	if err != nil || has == nil {
		return nil, err
	}
	h, err := survey.FindHeader(v, named, has.Layers, func(q *wire.Request) (*wire.Reply, error) { return askStore(ctx, s, q) })
	if id := s.ID(); h != nil {
		h.Stores = [][]byte{id[:]}
	}
	return h, cmp.Or(err, ctx.Err())
}

// askStore submits one request to a local store and waits for the reply.
func askStore(ctx context.Context, s *hostStore, q *wire.Request) (*wire.Reply, error) {
	got := make(answers, 1)
	s.Submit([]*wire.Request{q}, got)
	select {
	case r := <-got:
		return r, r.Err()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
