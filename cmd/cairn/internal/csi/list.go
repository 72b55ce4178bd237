// This file lists volumes and snapshots.

package csi

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// volumes lists the volumes that want accepts, in order of ID.
func (d *driver) volumes(ctx context.Context, want func(*pb.Volume) bool) (out []found, err error) {
	cluster, err := d.clusterID(ctx)
	if err != nil {
		return nil, err
	}
	err = volumeops.Volumes(d.s).Each(ctx, volumeops.AllVolumes(), func(v *pb.Volume) error {
		if want(v) {
			out = append(out, found{v, cluster})
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// position returns a token that sorts like a volume's and a layer's ids.
func position(volume uint64, layer uint32) string { return fmt.Sprintf("%016x%08x", volume, layer) }

var validToken = lazy.Regexp(`^([0-9a-f]{24})?$`)

// page returns one page of a list. A token is the position of an entry, not an index, so deletions
// between two pages do not make a listing skip other entries.
func page[T any](all []T, at func(T) string, from string, most int32) (part []T, next string, err error) {
	if !validToken().MatchString(from) {
		return nil, "", gstatus.Errorf(codes.Aborted, "invalid starting token %q: restart the listing", from)
	}
	if most < 0 {
		return nil, "", gstatus.Errorf(codes.InvalidArgument, "invalid max_entries %d: it must not be negative", most)
	}
	all = slices.DeleteFunc(all, func(x T) bool { return at(x) < from })
	slices.SortFunc(all, func(x, y T) int { return cmp.Compare(at(x), at(y)) })
	if most > 0 && int(most) < len(all) {
		return all[:most], at(all[most]), nil
	}
	return all, "", nil
}

// ListVolumes implements csi.ControllerServer. Kubernetes compares the result with its attachments,
// so a published volume appears under the handle of its PersistentVolume.
func (d *driver) ListVolumes(ctx context.Context, r *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	all, err := d.volumes(ctx, func(v *pb.Volume) bool {
		return !abandoned(v) && cmp.Or(v.Tags[nameTag], v.Tags[adoptedTag], v.Tags[nodeTag]) != ""
	})
	if err != nil {
		return nil, err
	}
	part, next, err := page(all, func(v found) string { return position(v.Id, 0) }, r.StartingToken, r.MaxEntries)
	rep := &csi.ListVolumesResponse{NextToken: next}
	for _, v := range part {
		e := &csi.ListVolumesResponse_Entry{Volume: &csi.Volume{VolumeId: v.issued().String(), CapacityBytes: int64(v.SizeBytes)}, Status: &csi.ListVolumesResponse_VolumeStatus{}}
		if at := v.Tags[nodeTag]; at != "" {
			e.Volume.VolumeId, e.Status.PublishedNodeIds = cmp.Or(v.Tags[handleTag], handle{volume: v.Id}.String()), []string{at}
		}
		rep.Entries = append(rep.Entries, e)
	}
	return rep, err
}

// ListSnapshots implements csi.ControllerServer. It repeats the handles of the request in its reply.
func (d *driver) ListSnapshots(ctx context.Context, r *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	all, err := d.selectSnapshots(ctx, r)
	if err != nil && status.Of(err) != status.NotFound {
		return nil, err
	}
	part, next, err := page(all, func(s snapshot) string { return position(s.of.Id, s.Id) }, r.StartingToken, r.MaxEntries)
	rep := &csi.ListSnapshotsResponse{NextToken: next}
	for _, s := range part {
		w := s.view()
		w.SnapshotId, w.SourceVolumeId = cmp.Or(r.SnapshotId, w.SnapshotId), cmp.Or(r.SourceVolumeId, w.SourceVolumeId)
		rep.Entries = append(rep.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: w})
	}
	return rep, err
}

func (d *driver) selectSnapshots(ctx context.Context, r *csi.ListSnapshotsRequest) ([]snapshot, error) {
	var source found
	if r.SourceVolumeId != "" {
		var err error
		if source, err = d.lookup(ctx, r.SourceVolumeId); err != nil {
			return nil, err
		}
	}
	switch {
	case r.SnapshotId != "":
		s, err := d.snapshot(ctx, r.SnapshotId)
		if err != nil || source.Volume != nil && source.Id != s.of.Id {
			return nil, err
		}
		return []snapshot{s}, nil
	case source.Volume != nil:
		return snapshotsOf(source, madeByCSI), nil
	}
	return d.snapshots(ctx, madeByCSI)
}
