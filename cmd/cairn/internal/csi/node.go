// This file implements the CSI node service, which stages and publishes volumes on one machine.

package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/proto/pb"
)

// NodeGetCapabilities implements csi.NodeServer.
func (d *driver) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	rep := &csi.NodeGetCapabilitiesResponse{}
	for _, c := range []csi.NodeServiceCapability_RPC_Type{csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME, csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME, csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER} {
		rep.Capabilities = append(rep.Capabilities, &csi.NodeServiceCapability{Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: c}}})
	}
	return rep, nil
}

// withDeviceService calls f with a connection to this machine's device service.
func (d *driver) withDeviceService(ctx context.Context, f func(*device.Client) error) error {
	c, err := device.Dial(ctx, d.cfg.Device)
	if err != nil {
		return err
	}
	return errors.Join(f(c), c.Close())
}

// attached returns the device of a volume on this machine, or nil if it is not attached.
func (d *driver) attached(ctx context.Context, id string) (v *pb.Device, err error) {
	err = d.withDeviceService(ctx, func(c *device.Client) error {
		rep, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
		for _, x := range rep.GetDevices() {
			if fmt.Sprint(x.VolumeId) == id && x.Path != "" {
				v = x
			}
		}
		return device.Answer(rep, err)
	})
	return v, err
}

// NodeStageVolume implements csi.NodeServer. It attaches the volume as a block device, creates a
// file system if there is none, and mounts it.
func (d *driver) NodeStageVolume(ctx context.Context, r *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	switch {
	case r.VolumeId == "":
		return nil, missing("volume_id")
	case r.StagingTargetPath == "":
		return nil, missing("staging_target_path")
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
	var v *pb.Device
	err = d.withDeviceService(ctx, func(c *device.Client) error {
		rep, err := c.AttachDevice(ctx, &pb.AttachDeviceRequest{Volume: "id:" + r.VolumeId, Block: true})
		v = rep.GetDevice()
		return device.Answer(rep, err)
	})
	if err != nil {
		return nil, err
	}
	m := r.VolumeCapability.GetMount()
	if m == nil {
		return &csi.NodeStageVolumeResponse{}, nil
	}
	kind := cmp.Or(m.FsType, "ext4")
	there, err := mountAt(r.StagingTargetPath)
	switch {
	case err != nil:
		return nil, err
	case there != nil && there.source == v.Path && there.kind == kind:
		return &csi.NodeStageVolumeResponse{}, nil
	case there != nil:
		return nil, gstatus.Errorf(codes.AlreadyExists, "%s is already a mount point: %s with %s", r.StagingTargetPath, there.source, there.kind)
	}
	readOnly := isReadOnly(r.VolumeCapability)
	if err := prepare(ctx, v.Path, kind, readOnly, v.Fresh); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(r.StagingTargetPath, 0o750); err != nil {
		return nil, err
	}
	if err := mount(v.Path, r.StagingTargetPath, kind, m.MountFlags, readOnly); err != nil {
		return nil, err
	}
	if !readOnly {
		err = grow(ctx, v.Path, r.StagingTargetPath, kind)
	}
	return &csi.NodeStageVolumeResponse{}, err
}

func isReadOnly(c *csi.VolumeCapability) bool {
	return c.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY
}

// NodeUnstageVolume implements csi.NodeServer.
func (d *driver) NodeUnstageVolume(ctx context.Context, r *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	if r.StagingTargetPath == "" {
		return nil, missing("staging_target_path")
	}
	leave, err := d.tryLock(r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer leave()
	if err := unmount(r.StagingTargetPath); err != nil {
		return nil, err
	}
	return &csi.NodeUnstageVolumeResponse{}, d.withDeviceService(ctx, func(c *device.Client) error {
		rep, err := c.DetachDevice(ctx, &pb.DetachDeviceRequest{Volume: "id:" + r.VolumeId})
		return device.Answer(rep, err)
	})
}

// NodePublishVolume implements csi.NodeServer.
func (d *driver) NodePublishVolume(ctx context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	switch {
	case r.VolumeId == "":
		return nil, missing("volume_id")
	case r.TargetPath == "":
		return nil, missing("target_path")
	case r.VolumeCapability == nil:
		return nil, missing("volume_capability")
	case r.StagingTargetPath == "":
		return nil, gstatus.Error(codes.FailedPrecondition, "the request has no staging_target_path: the volume must be staged first")
	case r.VolumeCapability.GetBlock() != nil && (r.Readonly || isReadOnly(r.VolumeCapability)): // a read-only bind mount does not prevent writes to a device
		return nil, gstatus.Error(codes.InvalidArgument, "a raw block volume cannot be published read-only: use a file system volume, or a clone")
	}
	v, err := d.attached(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	if v == nil {
		return nil, gstatus.Errorf(codes.FailedPrecondition, "volume %s is not staged on this node", r.VolumeId)
	}
	if there, err := mountAt(r.TargetPath); there != nil || err != nil {
		return &csi.NodePublishVolumeResponse{}, err
	}
	from := r.StagingTargetPath
	if r.VolumeCapability.GetBlock() != nil {
		from = v.Path
		err = touch(r.TargetPath)
	} else {
		err = os.MkdirAll(r.TargetPath, 0o750)
	}
	if err != nil {
		return nil, err
	}
	return &csi.NodePublishVolumeResponse{}, bind(from, r.TargetPath, r.Readonly || isReadOnly(r.VolumeCapability))
}

// NodeUnpublishVolume implements csi.NodeServer.
func (d *driver) NodeUnpublishVolume(_ context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	if r.TargetPath == "" {
		return nil, missing("target_path")
	}
	if err := unmount(r.TargetPath); err != nil {
		return nil, err
	}
	if err := os.Remove(r.TargetPath); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}

// NodeGetVolumeStats implements csi.NodeServer.
func (d *driver) NodeGetVolumeStats(ctx context.Context, r *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	if r.VolumePath == "" {
		return nil, missing("volume_path")
	}
	v, err := d.mounted(ctx, r.VolumeId, r.VolumePath)
	if err != nil {
		return nil, err
	}
	st, err := os.Stat(r.VolumePath)
	if err != nil {
		return nil, err
	}
	if !st.IsDir() {
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{{Total: int64(v.SizeBytes), Unit: csi.VolumeUsage_BYTES}}}, nil
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(r.VolumePath, &fs); err != nil {
		return nil, fmt.Errorf("statfs %s: %w", r.VolumePath, err)
	}
	block := int64(fs.Bsize)
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{Total: int64(fs.Blocks) * block, Available: int64(fs.Bavail) * block, Used: int64(fs.Blocks-fs.Bfree) * block, Unit: csi.VolumeUsage_BYTES},
		{Total: int64(fs.Files), Available: int64(fs.Ffree), Used: int64(fs.Files - fs.Ffree), Unit: csi.VolumeUsage_INODES}}}, nil
}

// mounted returns the device of a volume, provided that something is mounted at path.
func (d *driver) mounted(ctx context.Context, id, path string) (*pb.Device, error) {
	v, err := d.attached(ctx, id)
	if err != nil {
		return nil, err
	}
	at, err := mountAt(path)
	if err != nil {
		return nil, err
	}
	if v == nil || at == nil {
		return nil, gstatus.Errorf(codes.NotFound, "volume %s is not mounted at %s", id, path)
	}
	return v, nil
}

// NodeExpandVolume implements csi.NodeServer.
func (d *driver) NodeExpandVolume(ctx context.Context, r *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	if r.VolumePath == "" {
		return nil, missing("volume_path")
	}
	v, err := d.mounted(ctx, r.VolumeId, r.VolumePath)
	if err != nil {
		return nil, err
	}
	err = d.withDeviceService(ctx, func(c *device.Client) error { // make the device pick up the new size now
		rep, err := c.AttachDevice(ctx, &pb.AttachDeviceRequest{Volume: "id:" + r.VolumeId, Block: true, Refresh: true})
		v = cmp.Or(rep.GetDevice(), v)
		return device.Answer(rep, err)
	})
	if err != nil {
		return nil, err
	}
	st, err := os.Stat(r.VolumePath)
	if err == nil && st.IsDir() {
		at, merr := mountAt(r.VolumePath)
		if merr != nil {
			return nil, merr
		}
		err = grow(ctx, v.Path, r.VolumePath, at.kind)
	}
	return &csi.NodeExpandVolumeResponse{CapacityBytes: int64(v.SizeBytes)}, err
}

// touch creates an empty file as the target for a device's bind mount.
func touch(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o640)
	if err != nil {
		return err
	}
	return f.Close()
}
