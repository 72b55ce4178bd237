// This file implements the CSI node service's calls on a staged volume.

package csi

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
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

// NodePublishVolume implements csi.NodeServer.
func (d *driver) NodePublishVolume(ctx context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	readOnly := r.Readonly || isReadOnly(r.VolumeCapability) || r.PublishContext[readOnlyKey] == "true"
	switch {
	case r.VolumeId == "":
		return nil, missing("volume_id")
	case r.TargetPath == "":
		return nil, missing("target_path")
	case r.VolumeCapability == nil:
		return nil, missing("volume_capability")
	case r.StagingTargetPath == "":
		return nil, gstatus.Error(codes.FailedPrecondition, "the request has no staging_target_path: the volume must be staged first")
	case r.VolumeCapability.GetBlock() != nil && readOnly: // a read-only bind mount does not prevent writes to a device
		return nil, gstatus.Error(codes.InvalidArgument, "a raw block volume cannot be published read-only: use a file system volume, or a clone")
	}
	s, err := parseStaging(r)
	if err != nil {
		return nil, err
	}
	return &csi.NodePublishVolumeResponse{}, d.operate(ctx, s.volume, r, func(ctx context.Context, op *operation) error {
		v, err := d.staged(ctx, op, s)
		if err == nil && r.VolumeCapability.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER {
			err = op.claim(v, r.TargetPath)
		}
		if err != nil {
			return err
		}
		return publish(v, s, r.TargetPath, readOnly || s.options.readOnly())
	})
}

// claim makes target the only one of a volume that allows a single writer.
func (op *operation) claim(v *pb.Device, target string) error {
	if op.Target != "" && op.Target != target {
		if at, err := mountAt(op.Target); err != nil {
			return err
		} else if at.of(v.Path) {
			return gstatus.Errorf(codes.FailedPrecondition, "volume %d allows one writer, and is published at %s: delete the pod that uses it", op.volume, op.Target)
		}
	}
	claimed := op.record
	claimed.Target = target
	return op.save(claimed)
}

// staged returns the device of a staged volume. kubelet does not stage a volume again whose device
// was lost, or whose file system failed, between two of its pods, so that is done here.
func (d *driver) staged(ctx context.Context, op *operation, s staging) (*pb.Device, error) {
	v, err := d.confirmed(ctx, s.handle)
	if err != nil {
		return nil, err
	}
	at, err := mountAt(s.path)
	if err != nil {
		return nil, err
	}
	unrecorded := op.Staging == "" // as by an earlier release
	recorded := op.Staged && op.Staging == s.path
	again := func() (*pb.Device, error) { // the record lets the next call continue if this one fails
		if err := op.save(record{Staging: s.path, Staged: true, Pending: op.Pending}); err != nil {
			return nil, err
		}
		return d.stage(ctx, op, s, v)
	}
	switch {
	case (recorded || unrecorded) && usable(v) && at.of(v.Path) && at.failed():
		return again()
	case (recorded || unrecorded) && !op.Pending && usable(v) && (s.raw && at == nil || !s.raw && at.of(v.Path)):
		return v, nil
	case recorded, unrecorded && v.GetState() == device.Lost:
		return again()
	}
	return nil, gstatus.Errorf(codes.FailedPrecondition, "volume %d is not staged at %s", s.volume, s.path)
}

// publish bind-mounts a staged volume at a pod's path.
func publish(v *pb.Device, s staging, target string, readOnly bool) error {
	at, err := mountAt(target)
	switch {
	case err != nil:
		return err
	case at != nil && !at.of(v.Path):
		return gstatus.Errorf(codes.AlreadyExists, "%s is already a mount point of %s, which is not the device of volume %d: delete the pod", target, at.device, s.volume)
	case at != nil && at.raw == s.raw && (s.raw || at.readOnly == readOnly):
		return nil
	case at != nil && at.raw == s.raw && readOnly: // a remount was interrupted, or did not propagate to the node
		if err := unmount(target); err != nil {
			return err
		}
	case at != nil:
		return gstatus.Errorf(codes.AlreadyExists, "volume %d is already published at %s in another mode", s.volume, target)
	}
	from := s.path
	if s.raw {
		from, err = v.Path, touch(target)
	} else {
		err = os.MkdirAll(target, 0o750)
	}
	if err != nil {
		return err
	}
	return bind(from, target, readOnly)
}

// touch creates an empty file as the target for a device's bind mount.
func touch(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o640)
	if err != nil {
		return err
	}
	return f.Close()
}

// NodeUnpublishVolume implements csi.NodeServer. It needs neither the device service nor the cluster.
func (d *driver) NodeUnpublishVolume(ctx context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	if r.TargetPath == "" {
		return nil, missing("target_path")
	}
	h, _ := parseHandle(r.VolumeId) // an invalid one only selects a lock that no volume has
	return &csi.NodeUnpublishVolumeResponse{}, d.operate(ctx, h.volume, r, func(_ context.Context, op *operation) error {
		op.begin("being unmounted")
		if err := unmount(r.TargetPath); err != nil {
			return err
		}
		if err := os.Remove(r.TargetPath); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return nil
	})
}

// NodeGetVolumeStats implements csi.NodeServer.
func (d *driver) NodeGetVolumeStats(ctx context.Context, r *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	h, err := mountedHandle(r.VolumeId, r.VolumePath)
	if err != nil {
		return nil, err
	}
	v, at, err := d.mounted(ctx, h, r.VolumePath)
	if err != nil {
		return nil, err
	}
	if at.raw {
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{{Total: int64(v.SizeBytes), Unit: csi.VolumeUsage_BYTES}}}, nil
	}
	fs, err := d.statfs(ctx, r.VolumePath)
	if err != nil {
		return nil, err
	}
	block := int64(fs.Bsize)
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{Total: int64(fs.Blocks) * block, Available: int64(fs.Bavail) * block, Used: int64(fs.Blocks-fs.Bfree) * block, Unit: csi.VolumeUsage_BYTES},
		{Total: int64(fs.Files), Available: int64(fs.Ffree), Used: int64(fs.Files - fs.Ffree), Unit: csi.VolumeUsage_INODES}}}, nil
}

// statfs calls statfs(2), which may wait for storage. At most one thread waits for each path.
func (d *driver) statfs(ctx context.Context, path string) (*unix.Statfs_t, error) {
	leave, err := d.tryLock(path)
	if err != nil {
		return nil, err
	}
	fs, done := &unix.Statfs_t{}, make(chan error, 1)
	go func() {
		err := unix.Statfs(path, fs)
		leave()
		done <- err
	}()
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("statfs %s: %w", path, err)
	}
	return fs, nil
}

// mountedHandle checks the fields of a request about a mounted volume.
func mountedHandle(id, path string) (handle, error) {
	if id == "" {
		return handle{}, missing("volume_id")
	}
	if path == "" {
		return handle{}, missing("volume_path")
	}
	return nodeHandle(id)
}

// mounted returns a volume's device and its mount at a path.
func (d *driver) mounted(ctx context.Context, h handle, path string) (*pb.Device, *mountEntry, error) {
	v, err := d.attached(ctx, h.volume)
	if err != nil {
		return nil, nil, err
	}
	at, err := mountAt(path)
	if err == nil && !at.of(v.GetPath()) {
		err = gstatus.Errorf(codes.NotFound, "volume %d is not mounted at %s", h.volume, path)
	}
	return v, at, err
}

// sizeEvery is the polling interval for a volume's size.
const sizeEvery = 500 * time.Millisecond

// NodeExpandVolume implements csi.NodeServer. It waits until the device has the requested size.
func (d *driver) NodeExpandVolume(ctx context.Context, r *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	h, err := mountedHandle(r.VolumeId, r.VolumePath)
	if err != nil {
		return nil, err
	}
	for {
		err := d.operate(ctx, h.volume, r, func(ctx context.Context, op *operation) error { return d.expand(ctx, op, h, r) })
		if err == nil {
			break
		}
		if err != errNotGrown || linux.Sleep(ctx, sizeEvery) != nil {
			return nil, err
		}
	}
	v, _, err := d.mounted(ctx, h, r.VolumePath)
	return &csi.NodeExpandVolumeResponse{CapacityBytes: int64(v.GetSizeBytes())}, err
}

var errNotGrown = status.Errorf(status.Unavailable, "the volume does not have the requested size yet: the controller must expand it first")

func (d *driver) expand(ctx context.Context, op *operation, h handle, r *csi.NodeExpandVolumeRequest) error {
	_, at, err := d.mounted(ctx, h, r.VolumePath)
	if err != nil {
		return err
	}
	v, err := d.attach(ctx, &pb.AttachDeviceRequest{Volume: h.ref(), Refresh: true}) // it waits for the kernel
	switch {
	case err != nil:
		return err
	case int64(v.SizeBytes) < r.CapacityRange.GetRequiredBytes():
		return errNotGrown
	case at.raw:
		return nil
	}
	if err = op.grow(v.Path); err == nil {
		d.faults.Remember(about(noteNotGrown, h.volume), nil)
	}
	return err
}
