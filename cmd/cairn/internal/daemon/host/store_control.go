// This file implements the control calls that inspect, scrub and grow a store.

package host

import (
	"context"
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// shownBad limits the bad blocks in one reply.
const shownBad = 1000

// store finds a store of this host.
func (c *control) store(ctx context.Context, id []byte) (*hostStore, error) {
	want, err := ids.StoreIDFromBytes(id)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%w", err)
	}
	if err := c.h.start.await(ctx); err != nil {
		return nil, err
	}
	for _, s := range c.h.stores {
		if s.ID() == want {
			return s, nil
		}
	}
	return nil, status.Errorf(status.NotFound, "host %s has no open store %s: if the store is in its configuration, `cairn status` shows why", c.h.cfg.Name, want.Short())
}

// ShowStore implements pb.HostControlServer.
func (c *control) ShowStore(ctx context.Context, r *pb.StoreRef) (*pb.StoreReply, error) {
	s, err := c.store(ctx, r.Store)
	if err != nil {
		return &pb.StoreReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	id, u := s.ID(), s.Usage()
	sc, kept := s.Scrubbed()
	rep := &pb.StoreReply{Store: id[:], Path: s.Path(), Kind: s.Kind(), Incarnation: uint64(s.Incarnation()), Life: uint64(s.Position().Opening), Note: u.Note,
		SizeBytes: uint64(s.Size()),
		Usage:     c.h.usageOf(s),
		Scrub: &pb.ScrubState{Running: sc.Running, Segment: sc.Segment, Segments: sc.Segments, ReadBytes: sc.ReadBytes, Blocks: sc.Blocks, BadBlocks: sc.BadBlocks,
			BadHeads: sc.BadHeads, Unrescued: sc.NotRewritten, Superblocks: sc.Repaired, StartedUnixNs: kept.Started, FinishedUnixNs: kept.Finished, BytesPerSecond: uint64(kept.Pace)}}
	bad := s.BadBlocks()
	rep.BadBlocks = uint64(len(bad))
	for _, b := range bad[:min(len(bad), shownBad)] {
		rep.Bad = append(rep.Bad, &pb.BadBlock{VolumeId: uint64(b.Volume), ChunkId: uint64(b.Chunk), Layer: uint32(b.Layer), Block: uint32(b.Block), Version: uint64(b.Version)})
	}
	for v, n := range s.Volumes() {
		rep.Volumes = append(rep.Volumes, &pb.VolumeUsage{VolumeId: uint64(v), LiveBytes: n})
	}
	slices.SortFunc(rep.Volumes, func(a, b *pb.VolumeUsage) int { return int(int64(a.VolumeId) - int64(b.VolumeId)) })
	return rep, nil
}

// ScrubStore implements pb.HostControlServer.
func (c *control) ScrubStore(ctx context.Context, r *pb.ScrubStoreRequest) (*pb.HostReply, error) {
	s, err := c.store(ctx, r.Store)
	if err == nil && s.Usage().Failed {
		err = status.Errorf(status.IO, "the store has failed (%s) and can no longer be read", s.Usage().State)
	}
	if err == nil {
		err = s.BeginScrub(int64(min(r.BytesPerSecond, 1<<40)))
	}
	return reply(err), nil
}

// GrowStore implements pb.HostControlServer.
func (c *control) GrowStore(ctx context.Context, r *pb.GrowStoreRequest) (*pb.GrowStoreReply, error) {
	var before, after int64
	s, err := c.store(ctx, r.Store)
	if err == nil {
		err = c.h.onStore(ctx, s, func(ctx context.Context) error {
			return s.growing.with(ctx, func() (err error) {
				before, after, err = s.GrowTo(ctx, int64(min(r.SizeBytes, math.MaxInt64)))
				return err
			})
		})
	}
	if err != nil {
		return &pb.GrowStoreReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	c.h.gw.RenewNow()
	c.h.describe(ctx, s)
	return &pb.GrowStoreReply{Path: s.Path(), FromBytes: uint64(before), ToBytes: uint64(after)}, nil
}
