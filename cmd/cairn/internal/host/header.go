package host

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Metadata that was put back from a backup takes a volume for plain that was encrypted
// since. The keys are not lost: they lie on the stores, in a chunk that the backup does not
// name. Whoever trusts the volume has all hosts look for it first.

// FindHeader implements pb.HostControlServer.
func (c *control) FindHeader(ctx context.Context, r *pb.VolumeRef) (*pb.FindHeaderReply, error) {
	h, err := c.h.findHeader(ctx, r.Volume)
	if err != nil {
		return &pb.FindHeaderReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.FindHeaderReply{Header: h}, nil
}

// findHeader returns the newest header that this host's stores have of a volume; nil: none.
func (h *Host) findHeader(ctx context.Context, name string) (best *pb.Header, err error) {
	var v *pb.Volume
	named := map[ids.ChunkID]bool{} // by metadata, as data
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
	for _, s := range h.stores {
		found, err := lookForHeader(ctx, s, v, named)
		switch {
		case err != nil:
			return nil, fmt.Errorf("store %s on host %s cannot be looked through: %w", s.ID().Short(), h.cfg.Name, err)
		case found == nil || found.Version < best.GetVersion():
		case found.ChunkId == best.GetChunkId() && found.Version == best.Version:
			best.Stores = append(best.Stores, found.Stores...)
		default:
			best = found
		}
	}
	return best, nil
}

// lookForHeader reads the first block of each chunk that metadata does not name as data.
func lookForHeader(ctx context.Context, s *hostStore, v *pb.Volume, named map[ids.ChunkID]bool) (best *pb.Header, err error) {
	id := ids.VolumeID(v.Id)
	if !s.Holds(id) {
		return nil, nil
	}
	list, err := askStore(ctx, s, &wire.Request{Kind: wire.List, Flags: wire.FlagFrozen, Volume: id})
	if err != nil {
		return nil, err
	}
	if len(list.Digests) >= wire.MaxGenerations {
		return nil, status.Errorf(status.TooBig, "it has more than %d chunks of volume %s", wire.MaxGenerations/2, v.Name)
	}
	for i := 0; i < len(list.Digests); i += 2 {
		c := ids.ChunkID(list.Digests[i])
		if named[c] {
			continue
		}
		chain, err := layersOfStart(ctx, s, id, c)
		if err != nil {
			return nil, err
		}
		if len(chain) == 0 {
			continue
		}
		o := cipher.Opener{Bytes: v.ChunkBytes, Access: storedHeader{ctx, s, wire.Request{Volume: id, Chunk: c, Layer: chain[0], Chain: chain[1:]}}}
		h, err := o.Look()
		if err != nil || h == nil || len(h.Keys) == 0 || len(h.Rows) == 0 { // it is a guest's data
			continue
		}
		if from := uint64(h.Rows[len(h.Rows)-1].From); from > best.GetVersion() {
			store := s.ID()
			best = &pb.Header{ChunkId: uint64(c), Stores: [][]byte{store[:]}, WrappedBy: h.Keys[len(h.Keys)-1].By, Version: from}
		}
	}
	return best, ctx.Err()
}

// layersOfStart lists the layers that have one of a chunk's first blocks, the newest first. The
// layers of the backup would not do: they may have been merged or dropped since.
func layersOfStart(ctx context.Context, s *hostStore, v ids.VolumeID, c ids.ChunkID) (layers []ids.LayerID, err error) {
	rep, err := askStore(ctx, s, &wire.Request{Kind: wire.List, Flags: wire.FlagFrozen, Volume: v, Chunk: c, Count: wire.DigestBlocks})
	if err != nil {
		return nil, err
	}
	for _, e := range slices.Backward(rep.Entries) {
		layers = append(layers, e.Layer)
	}
	return slices.Compact(layers), nil
}

// storedHeader reads a chunk of one store as if it were a header.
type storedHeader struct {
	ctx context.Context
	s   *hostStore
	at  wire.Request
}

var _ cipher.Access = storedHeader{}

// ReadHeader implements cipher.Access.
func (x storedHeader) ReadHeader(_ int, off uint64, b []byte) error {
	q := x.at
	q.Kind, q.Flags, q.Block, q.Count = wire.Read, wire.FlagFrozen|wire.FlagEntries|wire.FlagRaw, ids.Block(off/ids.BlockSize), uint32(len(b)/ids.BlockSize)
	rep, err := askStore(x.ctx, x.s, &q)
	if err != nil {
		return err
	}
	for _, e := range rep.Entries {
		if e.Tag != (wire.Tag{}) {
			return status.Errorf(status.Invalid, "chunk %d is encrypted: it is no header", q.Chunk)
		}
	}
	copy(b, rep.Data)
	return nil
}

// WriteHeader implements cipher.Access.
func (storedHeader) WriteHeader(uint64, []byte) error {
	return status.Errorf(status.Permission, "a header that is looked for is not written to")
}

// askStore has a store of this host answer one request.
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
