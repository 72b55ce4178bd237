// This file implements the CSI snapshot metadata service (changed block tracking).

package csi

import (
	"context"
	"errors"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
)

// defaultRanges is the number of ranges per message if the client sets no maximum.
const defaultRanges = 1024

// rangeBatcher sends a list of ranges in batches.
type rangeBatcher struct {
	most  int
	from  uint64 // data before this offset is skipped
	batch []*csi.BlockMetadata
	send  func([]*csi.BlockMetadata) error
}

func (x *rangeBatcher) add(r *pb.Range) error {
	end := r.Offset + r.Length
	if end <= x.from {
		return nil
	}
	at := max(r.Offset, x.from)
	x.batch = append(x.batch, &csi.BlockMetadata{ByteOffset: int64(at), SizeBytes: int64(end - at)})
	if len(x.batch) < x.most {
		return nil
	}
	return x.flush()
}

func (x *rangeBatcher) flush() error {
	if len(x.batch) == 0 {
		return nil
	}
	batch := x.batch
	x.batch = nil
	return x.send(batch)
}

// sendDiff sends the ranges that differ between two snapshots, or the allocated ranges of target if
// base is empty.
func (d *driver) sendDiff(ctx context.Context, base, target string, from int64, most int32, send func(size int64, b []*csi.BlockMetadata) error) error {
	if target == "" {
		return missing("snapshot id")
	}
	if from < 0 || most < 0 {
		return gstatus.Error(codes.InvalidArgument, "starting_offset and max_results must not be negative")
	}
	to, err := d.snapshot(ctx, target)
	if err != nil {
		return err
	}
	if uint64(from) > to.SizeBytes {
		return gstatus.Errorf(codes.OutOfRange, "snapshot %s ends at %d", target, to.SizeBytes)
	}
	q := &pb.DiffRequest{Volume: to.of.Name, To: to.Name}
	if base != "" {
		l, err := d.snapshot(ctx, base)
		if err != nil {
			return err
		}
		if l.of.Id != to.of.Id {
			return gstatus.Errorf(codes.InvalidArgument, "snapshots %s and %s belong to different volumes", base, target)
		}
		q.From = l.Name
	}
	x := &rangeBatcher{most: int(most), from: uint64(from), send: func(b []*csi.BlockMetadata) error { return send(int64(to.SizeBytes), b) }}
	if x.most == 0 {
		x.most = defaultRanges
	}
	return errors.Join(volumeops.Volumes(d.s).Diff(ctx, q, x.add), x.flush())
}

// GetMetadataAllocated implements csi.SnapshotMetadataServer.
func (d *driver) GetMetadataAllocated(r *csi.GetMetadataAllocatedRequest, to csi.SnapshotMetadata_GetMetadataAllocatedServer) error {
	return d.sendDiff(to.Context(), "", r.SnapshotId, r.StartingOffset, r.MaxResults, func(size int64, b []*csi.BlockMetadata) error {
		return to.Send(&csi.GetMetadataAllocatedResponse{BlockMetadataType: csi.BlockMetadataType_VARIABLE_LENGTH, VolumeCapacityBytes: size, BlockMetadata: b})
	})
}

// GetMetadataDelta implements csi.SnapshotMetadataServer.
func (d *driver) GetMetadataDelta(r *csi.GetMetadataDeltaRequest, to csi.SnapshotMetadata_GetMetadataDeltaServer) error {
	if r.BaseSnapshotId == "" {
		return missing("base_snapshot_id")
	}
	return d.sendDiff(to.Context(), r.BaseSnapshotId, r.TargetSnapshotId, r.StartingOffset, r.MaxResults, func(size int64, b []*csi.BlockMetadata) error {
		return to.Send(&csi.GetMetadataDeltaResponse{BlockMetadataType: csi.BlockMetadataType_VARIABLE_LENGTH, VolumeCapacityBytes: size, BlockMetadata: b})
	})
}
