// This file publishes volumes to nodes, and fences a node when its volume is unpublished. Tags record
// the publication, and change by compare-and-set, because two controllers may act at once.

package csi

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

var publishTags = []string{nodeTag, modeTag, handleTag}

// modeOf encodes how a volume is published as a comparable string.
func modeOf(c *csi.VolumeCapability, readOnly bool) string {
	kind := "block"
	if c.GetMount() != nil {
		kind = "mount"
	}
	return fmt.Sprintf("%s %s %v", kind, c.GetAccessMode().GetMode(), readOnly)
}

// ControllerPublishVolume implements csi.ControllerServer. It only reserves the volume for one
// node; the node attaches it.
func (d *driver) ControllerPublishVolume(ctx context.Context, r *csi.ControllerPublishVolumeRequest) (*csi.ControllerPublishVolumeResponse, error) {
	switch {
	case r.VolumeId == "":
		return nil, missing("volume_id")
	case r.NodeId == "":
		return nil, missing("node_id")
	case r.VolumeCapability == nil:
		return nil, missing("volume_capability")
	}
	if why, err := supported([]*csi.VolumeCapability{r.VolumeCapability}); err != nil || why != "" {
		return nil, cmp.Or(err, gstatus.Error(codes.InvalidArgument, why))
	}
	leave, err := d.tryLock(r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer leave()
	v, err := d.volume(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	id, err := d.cluster(ctx)
	if err != nil {
		return nil, err
	}
	if !strings.HasSuffix(r.NodeId, nodeIDSuffix(id)) {
		return nil, gstatus.Errorf(codes.NotFound, "there is no node %s in cluster %s", r.NodeId, id)
	}
	rep := &csi.ControllerPublishVolumeResponse{}
	if r.Readonly {
		rep.PublishContext = map[string]string{readOnlyKey: "true"}
	}
	tags := map[string]string{nodeTag: r.NodeId, modeTag: modeOf(r.VolumeCapability, r.Readonly)}
	switch at := v.Tags[nodeTag]; {
	case at == r.NodeId && v.Tags[modeTag] == tags[modeTag]:
		return rep, nil
	case at == r.NodeId:
		return nil, gstatus.Errorf(codes.AlreadyExists, "volume %s is already published to %s with a different mode (%s)", r.VolumeId, at, v.Tags[modeTag])
	case at != "":
		return nil, gstatus.Errorf(codes.FailedPrecondition, "volume %s is published to node %s: if Kubernetes has no VolumeAttachment for that, "+
			"run `cairn volume set %s --untag %s`", r.VolumeId, at, v.Name, nodeTag)
	case inUse(v.Volume) && v.Client != "": // unpublishing would fence that client
		return nil, gstatus.Errorf(codes.FailedPrecondition, "volume %s is attached by %s: detach it there, or run `cairn volume detach %[1]s --force`", v.Name, v.Client)
	}
	if h, _ := parseHandle(r.VolumeId); h.cluster != "" {
		tags[handleTag] = r.VolumeId
	}
	return rep, volumeops.Volumes(d.s).Update(ctx, volumeops.UpdateVolume{Name: byID(v.Volume), IfTags: map[string]string{nodeTag: "", deletedTag: ""}, SetTags: tags})
}

// ControllerUnpublishVolume implements csi.ControllerServer. If the node is lost and still has the
// volume attached, it is fenced and cannot write to the volume afterwards.
func (d *driver) ControllerUnpublishVolume(ctx context.Context, r *csi.ControllerUnpublishVolumeRequest) (*csi.ControllerUnpublishVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	leave, err := d.tryLock(r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer leave()
	for {
		v, err := d.volume(ctx, r.VolumeId)
		at := v.GetTags()[nodeTag]
		if status.Of(err) == status.NotFound || err == nil && (at == "" || r.NodeId != "" && at != r.NodeId) {
			return &csi.ControllerUnpublishVolumeResponse{}, nil
		}
		if err == nil {
			err = volumeops.Volumes(d.s).Evict(ctx, v.Volume)
		}
		if err == nil {
			err = volumeops.Volumes(d.s).Update(ctx, volumeops.UpdateVolume{Name: byID(v.Volume), IfTags: map[string]string{nodeTag: at}, RemoveTags: publishTags})
		}
		// The client has moved to another gateway, or another controller was faster.
		if k := status.Of(err); k != status.Fenced && k != status.Conflict || linux.Sleep(ctx, pollEvery) != nil {
			return &csi.ControllerUnpublishVolumeResponse{}, err
		}
	}
}
