// This file stages and unstages volumes: it attaches them, and mounts their file systems once per node.

package csi

import (
	"cmp"
	"context"
	"errors"
	"os"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// readOnlyKey is "true" in the publish context of a volume that the controller has published read-only.
const readOnlyKey = "readonly"

// staging says how a volume is to be staged.
type staging struct {
	handle
	path    string
	raw     bool
	kind    string // "": the file system that the volume has, or else ext4
	options mountOptions
}

// stagingRequest is a request to stage or to publish a volume.
type stagingRequest interface {
	GetVolumeId() string
	GetStagingTargetPath() string
	GetVolumeCapability() *csi.VolumeCapability
	GetPublishContext() map[string]string
}

func parseStaging(r stagingRequest) (s staging, err error) {
	c := r.GetVolumeCapability()
	if why, err := supported([]*csi.VolumeCapability{c}); err != nil || why != "" {
		return s, cmp.Or(err, gstatus.Error(codes.InvalidArgument, why))
	}
	s = staging{path: r.GetStagingTargetPath(), raw: c.GetBlock() != nil, kind: c.GetMount().GetFsType()}
	if s.handle, err = nodeHandle(r.GetVolumeId()); err != nil {
		return s, err
	}
	s.options, err = parseMountOptions(c.GetMount().GetMountFlags(), hasSELinux())
	if isReadOnly(c) || r.GetPublishContext()[readOnlyKey] == "true" {
		s.options.flags |= unix.MS_RDONLY
	}
	return s, err
}

func nodeHandle(id string) (handle, error) {
	h, ok := parseHandle(id)
	if !ok {
		return h, gstatus.Errorf(codes.NotFound, "there is no volume %q", id)
	}
	return h, nil
}

func isReadOnly(c *csi.VolumeCapability) bool {
	return c.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY
}

// NodeStageVolume implements csi.NodeServer. It attaches the volume as a block device, creates a
// file system if the volume is empty, and mounts it.
func (d *driver) NodeStageVolume(ctx context.Context, r *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	switch {
	case r.VolumeId == "":
		return nil, missing("volume_id")
	case r.StagingTargetPath == "":
		return nil, missing("staging_target_path")
	case r.VolumeCapability == nil:
		return nil, missing("volume_capability")
	}
	s, err := parseStaging(r)
	if err != nil {
		return nil, err
	}
	return &csi.NodeStageVolumeResponse{}, d.operate(ctx, s.volume, r, func(ctx context.Context, op *operation) error {
		v, err := d.confirmed(ctx, s.handle)
		if err == nil {
			_, err = d.stage(ctx, op, s, v)
		}
		return err
	})
}

// stage stages a volume whose confirmed attachment, if any, is v, and returns its device. If it
// fails, it releases the device, because kubelet does not unstage then.
func (d *driver) stage(ctx context.Context, op *operation, s staging, v *pb.Device) (*pb.Device, error) {
	if op.Staged && op.Staging != s.path && v != nil {
		return nil, status.Errorf(status.Held, "volume %d is already staged at %s: only one PersistentVolume may refer to it", s.volume, op.Staging)
	}
	at, err := mountAt(s.path)
	if err != nil {
		return nil, err
	}
	if usable(v) && at.of(v.Path) && at.failed() {
		if err := d.unmountFailed(s, v); err != nil {
			return nil, err
		}
		at = nil
	}
	switch mounted := at.of(v.GetPath()); {
	case at != nil && !mounted:
		return nil, gstatus.Errorf(codes.AlreadyExists, "%s is already a mount point of %s, which is not the device of volume %d", s.path, at.device, s.volume)
	case mounted && usable(v) && (s.raw || at.kind != cmp.Or(s.kind, at.kind) || at.readOnly != s.options.readOnly()):
		return nil, gstatus.Errorf(codes.AlreadyExists, "volume %d is already staged differently: as %s, read-only: %v", s.volume, at.kind, at.readOnly)
	case !usable(v) || !mounted && !(s.raw && op.Staged && !op.Pending):
		if err := op.save(record{Staging: s.path, Staged: op.Staged && op.Staging == s.path, Pending: true}); err != nil {
			return nil, err
		}
		if v, err = d.setUp(ctx, op, s, v); err != nil {
			if rerr := d.settle(ctx, op); rerr != nil { // releaseUnwanted tries again
				d.cfg.Log.Warn("cannot release a device after a failed stage", "volume", s.volume, "err", rerr)
			}
			return nil, err
		}
	}
	if !s.raw && !s.options.readOnly() { // the volume may be larger than the snapshot that it was made from
		err := op.grow(v.Path)
		if d.faults.Remember(about(noteNotGrown, s.volume), err); err != nil {
			d.cfg.Log.Error("the file system is mounted, but may be smaller than its volume", "volume", s.volume, "err", err)
		}
	}
	return v, op.save(record{Staging: s.path, Staged: true})
}

// unmountFailed unmounts a file system that has failed, so that it can be checked and mounted again.
// kubelet does not unstage a volume whose next pod is on the same node.
func (d *driver) unmountFailed(s staging, v *pb.Device) error {
	all, err := mountsOf(v.Path)
	if err != nil {
		return err
	}
	for _, m := range all {
		if m.at != mountPoint(s.path) {
			return status.Errorf(status.Held, "the file system of volume %d has stopped after an error, and is still mounted at %s: delete the pod that uses it", s.volume, m.at)
		}
	}
	d.cfg.Log.Warn("mounting a file system again that has stopped after an error; the node's kernel log has the reason", "volume", s.volume)
	d.faults.Remember(about(noteRemounted, s.volume), errors.New("it had stopped after an error; the node's kernel log has the reason"))
	return unmount(s.path)
}

// setUp attaches a volume, in place of the attachment old if that is lost, and mounts it.
func (d *driver) setUp(ctx context.Context, op *operation, s staging, old *pb.Device) (v *pb.Device, err error) {
	if old.GetState() == device.Lost {
		if err := d.release(ctx, op); err != nil {
			return nil, err
		}
	}
	if err := os.MkdirAll(s.path, 0o750); err != nil {
		return nil, err
	}
	if v = old; !usable(old) {
		if v, err = d.attach(ctx, &pb.AttachDeviceRequest{Volume: s.ref(), Block: true}); err != nil {
			return nil, err
		}
	}
	v.Fresh = v.Fresh && old == nil // an earlier attachment may have been written to
	if s.raw {
		return v, d.withDisk(ctx, v, func(volume disk) error {
			if _, err := volume.head(); errors.Is(err, unix.EIO) { // the pod may be here to repair this
				d.cfg.Log.Warn("the first block of a raw volume is unreadable", "volume", s.volume, "err", err)
				d.faults.Remember(about(noteUnreadable, s.volume), err)
				return nil
			}
			return volume.abandonFormat()
		})
	}
	all, err := mountsOf(v.Path)
	if err != nil {
		return nil, err
	}
	if len(all) > 0 {
		return nil, status.Errorf(status.Held, "volume %d is already mounted at %s: unmount it there, or delete the pod that uses it", s.volume, all[0].at)
	}
	kind, err := d.prepare(ctx, op, v, s.kind, s.options.readOnly())
	if err == nil {
		op.begin("being mounted")
		err = mount(v.Path, s.path, kind, s.options)
	}
	if err != nil {
		return nil, explainBusy(v.Path, err)
	}
	return v, nil
}

// NodeUnstageVolume implements csi.NodeServer.
func (d *driver) NodeUnstageVolume(ctx context.Context, r *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	if r.StagingTargetPath == "" {
		return nil, missing("staging_target_path")
	}
	h, ok := parseHandle(r.VolumeId)
	if !ok { // it cannot have been staged
		return &csi.NodeUnstageVolumeResponse{}, nil
	}
	return &csi.NodeUnstageVolumeResponse{}, d.operate(ctx, h.volume, r, func(ctx context.Context, op *operation) error {
		// At another path, the device belongs to another PersistentVolume, perhaps of another cluster.
		if op.Staging == "" || op.Staging == r.StagingTargetPath {
			op.begin("being unmounted and detached")
			was := op.record
			if err := op.save(record{Staging: r.StagingTargetPath, Pending: true}); err != nil {
				return err
			}
			if err := d.settle(ctx, op); status.Of(err) == status.Held && !was.Pending {
				return errors.Join(err, op.save(was)) // it is in use, and stays staged
			} else if err != nil {
				return err
			}
		}
		return unmount(r.StagingTargetPath) // the device service may have forgotten the device
	})
}
