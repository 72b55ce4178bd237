package gateway

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file loads chunk maps from metadata. A map may have millions of chunks, so it arrives in
// parts, and only what an engine needs is kept.

// claim attaches a volume in metadata and returns it with a consistent chunk map.
func (g *Gateway) claim(ctx context.Context, at *pb.Attach, may *granted) (*pb.Volume, *volume.Map, error) {
	at.MapApart = true
	res, err := g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_Attach{Attach: at}})
	switch {
	case err != nil:
		return nil, nil, err
	case res.Volume == nil:
		return nil, nil, status.Errorf(status.Internal, "metadata's reply to the attach of %s lacks the volume", at.Volume)
	}
	may.mayWrite(res.Grant)
	if !res.MapApart {
		return res.Volume, volume.MapOf(res.Chunks), nil
	}
	v, m, err := g.mapOf(ctx, res.Volume.Id)
	switch {
	case err != nil:
		return nil, nil, fmt.Errorf("volume %s is attached, but its chunk map could not be read; retry (%w)", at.Volume, err)
	case v.Epoch != res.Volume.Epoch:
		return nil, nil, status.Errorf(status.Fenced, "volume %s was attached by host %q meanwhile", v.Name, v.HolderHost)
	}
	return v, m, nil
}

// mapOf reads a volume and its chunk map.
func (g *Gateway) mapOf(ctx context.Context, id uint64) (v *pb.Volume, m *volume.Map, err error) {
	q := &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", id)}, WithChunks: true, WithRuns: true}
	err = g.cfg.Meta.Each(ctx, q, func(part *pb.QueryReply, first bool) error {
		if first {
			v, m = nil, &volume.Map{}
		}
		if len(part.Volumes) > 0 {
			v = part.Volumes[0]
		}
		for _, r := range part.Runs {
			m.Add(r.First, r.Count)
		}
		return nil
	})
	if err == nil && v == nil {
		err = status.Errorf(status.NotFound, "volume %d no longer exists in the metadata", id)
	}
	return v, m, err
}
