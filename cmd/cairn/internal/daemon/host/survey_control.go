// This file implements the call that lists a volume's data on a store, which `cairn volume trust`
// uses after a metadata restore.

package host

import (
	"context"
	"encoding/hex"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SurveyVolume implements pb.HostControlServer.
func (c *control) SurveyVolume(ctx context.Context, r *pb.SurveyRequest) (*pb.SurveyReply, error) {
	rep, err := c.h.survey(ctx, r)
	if err != nil {
		return &pb.SurveyReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return rep, nil
}

func (h *Host) survey(ctx context.Context, r *pb.SurveyRequest) (*pb.SurveyReply, error) {
	if err := h.start.await(ctx); err != nil {
		return nil, err
	}
	for _, s := range h.stores {
		if s.is(r.Store) && r.ListVolumes {
			rep := &pb.SurveyReply{Volumes: map[uint64]uint64{}}
			for id, bytes := range s.Volumes() {
				rep.Volumes[uint64(id)] = bytes
			}
			return rep, nil
		}
		if s.is(r.Store) && r.BlocksOfChunk != 0 {
			versions, err := s.SurveyBlocks(ids.VolumeID(r.VolumeId), ids.ChunkID(r.BlocksOfChunk), ids.LayerID(r.BlocksOfLayer))
			return &pb.SurveyReply{Blocks: &pb.BlockVersions{Versions: versions}}, err
		}
		if s.is(r.Store) {
			found, err := s.Survey(ids.VolumeID(r.VolumeId), ids.ChunkID(r.AfterChunk))
			rep := &pb.SurveyReply{Survey: found}
			if err == nil && found != nil && r.WithRecord {
				rep.Record, err = s.VolumeRecord(ids.VolumeID(r.VolumeId))
			}
			return rep, err
		}
	}
	return &pb.SurveyReply{Removed: true}, h.disks.with(ctx, func() error {
		if !slices.Contains(h.disks.inventory.Removed, hex.EncodeToString(r.Store)) {
			return status.Errorf(status.Unavailable, "host %s does not have store %x open", h.cfg.Name, r.Store)
		}
		return nil
	})
}
