// This file tests the node service with real mounts on loop devices, which a stand-in for the device
// service provides. chaos/rig/guest tests it with the real service and the kernel's NBD client.

package csi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/pb"
)

// loopNode is a node with one volume, which is a file.
type loopNode struct {
	pb.UnimplementedDeviceControlServer
	t                     *testing.T
	d                     *driver
	file, staging, target string
	how                   *csi.VolumeCapability
	readOnly              bool

	mu       sync.Mutex // guards the fields below
	path     string     // of the loop device; "": detached
	lost     bool
	fenced   bool // it is lost once the cluster is asked
	attaches int
	detail   string // the faults of the service
}

func (n *loopNode) view() *pb.Device {
	v := &pb.Device{Volume: "v", VolumeId: 7, Path: n.path, SizeBytes: n.Size(), State: "connected"}
	if n.lost {
		v.State = device.Lost
	}
	return v
}

func (n *loopNode) ListDevices(context.Context, *pb.ListDevicesRequest) (*pb.ListDevicesReply, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.path == "" {
		return &pb.ListDevicesReply{}, nil
	}
	return &pb.ListDevicesReply{Devices: []*pb.Device{n.view()}, Detail: n.detail}, nil
}

func (n *loopNode) AttachDevice(_ context.Context, r *pb.AttachDeviceRequest) (*pb.DeviceReply, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.lost:
		n.t.Error("the device service of an earlier release would replace the lost device")
		return nil, errors.New("lost")
	case n.fenced:
		n.lost, n.fenced = true, false
		return nil, errors.New("fenced")
	case r.Refresh && n.path == "":
		return nil, errors.New("not attached")
	case n.path != "":
		return &pb.DeviceReply{Device: n.view()}, exec.Command("losetup", "--set-capacity", n.path).Run()
	}
	out, err := exec.Command("losetup", "--find", "--show", "--sector-size", "4096", n.file).Output()
	n.path = strings.TrimSpace(string(out))
	n.attaches++
	return &pb.DeviceReply{Device: n.view()}, err
}

func (n *loopNode) DetachDevice(context.Context, *pb.DetachDeviceRequest) (rep *pb.DeviceReply, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.path != "" {
		err = exec.Command("losetup", "--detach", n.path).Run()
	}
	n.path, n.lost = "", false
	return &pb.DeviceReply{}, err
}

// The NBD export only answers block status requests.
func (n *loopNode) List() []string                     { return nil }
func (n *loopNode) Open(string) (volume.Target, error) { return n, nil }
func (n *loopNode) ReadOnly() bool                     { return true }

func (n *loopNode) Extents(_, length uint64) []volume.Extent { return []volume.Extent{{Len: length}} }

func (n *loopNode) Size() uint64 {
	st, err := os.Stat(n.file)
	if err != nil {
		n.t.Error(err)
		return 0
	}
	return uint64(st.Size())
}

func (n *loopNode) Submit(ops []*volume.Op) {
	for _, op := range ops {
		f, err := os.Open(n.file)
		spans, serr := sparseDisk(f, 0).allocated(span{int64(op.Off), int64(op.Off) + int64(op.Len)})
		if err := errors.Join(err, serr, f.Close()); err != nil {
			n.t.Error(err)
		}
		for i := range op.States {
			op.States[i] = volume.BlockHole
		}
		for _, s := range spans {
			for at := s.from; at < s.to; at += blockBytes {
				op.States[(at-int64(op.Off))/blockBytes] = volume.BlockData
			}
		}
		op.User.(volume.Completer).Complete([]volume.Done{{Op: op}})
	}
}

func newLoopNode(t *testing.T, kind string) *loopNode {
	testenv.Root(t)
	testenv.Programs(t, "losetup", "/dev/loop-control", "mkfs.ext4", "mkfs.xfs")
	dir, err := os.MkdirTemp("", "csi")
	n := &loopNode{t: t, file: filepath.Join(dir, "volume"), staging: filepath.Join(dir, "staging"), target: filepath.Join(dir, "target")}
	n.must(err)
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	n.d = newDriver(Config{Device: dir, Log: log})
	n.use(kind)
	n.must(errors.Join(touch(n.file), os.Truncate(n.file, 320<<20)))
	control, err := net.Listen("unix", device.ControlSocket(dir))
	n.must(err)
	data, err := net.Listen("unix", device.NBDSocket(dir))
	n.must(err)
	srv, exports := grpc.NewServer(), nbdserver.New(nbdserver.Config{Exports: n, Log: slog.New(slog.DiscardHandler)})
	pb.RegisterDeviceControlServer(srv, n)
	go func() { _ = srv.Serve(control) }()  // until Stop
	go func() { _ = exports.Serve(data) }() // until Close
	t.Cleanup(func() {
		srv.Stop()
		n.must(errors.Join(unmount(n.target), unmount(n.staging)))
		_, err := n.DetachDevice(context.Background(), nil)
		n.must(errors.Join(err, exports.Close(context.Background()), os.RemoveAll(dir)))
	})
	return n
}

func (n *loopNode) use(kind string, options ...string) {
	n.how = &csi.VolumeCapability{AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: kind, MountFlags: options}}}
	if kind == "block" {
		n.how.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
}

func (n *loopNode) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *loopNode) call(ctx context.Context, name string) (err error) {
	switch name {
	case "stage":
		_, err = n.d.NodeStageVolume(ctx, &csi.NodeStageVolumeRequest{VolumeId: "7", StagingTargetPath: n.staging, VolumeCapability: n.how})
	case "publish":
		_, err = n.d.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{VolumeId: "7", StagingTargetPath: n.staging, TargetPath: n.target, VolumeCapability: n.how, Readonly: n.readOnly})
	case "expand":
		_, err = n.d.NodeExpandVolume(ctx, &csi.NodeExpandVolumeRequest{VolumeId: "7", VolumePath: n.target, CapacityRange: &csi.CapacityRange{RequiredBytes: int64(n.Size())}})
	case "stats":
		var rep *csi.NodeGetVolumeStatsResponse
		rep, err = n.d.NodeGetVolumeStats(ctx, &csi.NodeGetVolumeStatsRequest{VolumeId: "7", VolumePath: n.target})
		if err == nil && rep.Usage[0].Total < int64(n.Size())*7/10 {
			err = fmt.Errorf("the pod has only %d bytes", rep.Usage[0].Total)
		}
	case "unpublish":
		_, err = n.d.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: "7", TargetPath: n.target})
	default:
		_, err = n.d.NodeUnstageVolume(ctx, &csi.NodeUnstageVolumeRequest{VolumeId: "7", StagingTargetPath: n.staging})
	}
	return err
}

// do makes each call twice.
func (n *loopNode) do(calls string) {
	n.t.Helper()
	for name := range strings.FieldsSeq(calls) {
		for range 2 {
			if err := n.call(n.t.Context(), name); err != nil {
				n.t.Fatalf("%s: %v", name, err)
			}
		}
	}
}

func (n *loopNode) refuses(name string, code codes.Code, text string) {
	n.t.Helper()
	if err := n.call(n.t.Context(), name); err == nil || gstatus.Code(toGRPCError(err)) != code || !strings.Contains(err.Error(), text) {
		n.t.Fatalf("%s: got %v, want %v with %q", name, err, code, text)
	}
}

// is requires that the volume is attached or not, and how often it has been.
func (n *loopNode) is(attached bool, attaches int) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if (n.path != "") != attached || n.attaches != attaches {
		n.t.Fatalf("the device is %q after %d attaches", n.path, n.attaches)
	}
}

func (n *loopNode) lose() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lost = true
}

// releaseIfUnwanted does what the driver does periodically.
func (n *loopNode) releaseIfUnwanted() error {
	return n.d.operate(n.t.Context(), 7, nil, n.d.releaseIfUnwanted)
}

func TestNodeMountsWithOptions(t *testing.T) {
	for _, kind := range []string{"ext4", "xfs"} {
		t.Run(kind, func(t *testing.T) {
			n := newLoopNode(t, kind)
			n.use(kind, "discard,nosuchoption")
			n.refuses("stage", codes.InvalidArgument, `option "nosuchoption"`)
			n.is(false, 1)
			n.refuses("publish", codes.FailedPrecondition, "not staged")
			n.use("", "_netdev", "nofail,noexec")
			n.readOnly = true
			n.do("stage publish stats")
			var fs unix.Statfs_t
			if err := unix.Statfs(n.target, &fs); err != nil || fs.Flags&unix.ST_NOEXEC == 0 || fs.Flags&unix.ST_RDONLY == 0 {
				t.Fatalf("the pod's mount has the flags %#x: %v", fs.Flags, err)
			}
			n.do("unpublish unstage")
			n.use(kind, "ro")
			n.do("stage publish unpublish unstage")
			n.is(false, 3)
		})
	}
}

func TestNodePublishesForASingleWriterOnlyOnce(t *testing.T) {
	for _, kind := range []string{"ext4", "block"} {
		t.Run(kind, func(t *testing.T) {
			n := newLoopNode(t, kind)
			first, second := n.target, n.target+"-2"
			t.Cleanup(func() { n.must(errors.Join(unmount(first), unmount(second))) })
			n.how.AccessMode.Mode = csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER
			n.do("stage publish stage")
			n.target = second
			n.refuses("publish", codes.FailedPrecondition, first)
			n.target = first
			n.do("unpublish")
			n.target = second
			n.do("publish")
			n.target, n.how.AccessMode.Mode = first, csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
			n.do("publish")
		})
	}
}

func TestNodeGrowsXFS(t *testing.T) {
	n := newLoopNode(t, "xfs")
	n.do("stage unstage")
	n.must(os.Truncate(n.file, 640<<20))
	n.readOnly = true
	n.do("stage publish stats")
	n.must(os.Truncate(n.file, 1280<<20))
	n.do("expand stats")
}

func TestNodeKeepsRawData(t *testing.T) {
	n := newLoopNode(t, "block")
	n.do("stage publish stats")
	f, err := os.OpenFile(n.target, os.O_WRONLY, 0)
	n.must(err)
	_, err = f.WriteAt([]byte("data"), 200<<20)
	n.must(errors.Join(err, f.Sync(), f.Close()))
	n.refuses("unstage", codes.FailedPrecondition, "still mounted")
	n.do("unpublish unstage")
	n.use("ext4")
	n.refuses("stage", codes.FailedPrecondition, "has data")
	n.is(false, 2)
}

func TestNodeReplacesLostDevice(t *testing.T) {
	for _, kind := range []string{"ext4", "block"} {
		t.Run(kind, func(t *testing.T) {
			n := newLoopNode(t, kind)
			n.do("stage publish")
			n.must(n.releaseIfUnwanted())
			n.lose()
			n.refuses("stage", codes.FailedPrecondition, "delete the pod")
			n.refuses("publish", codes.FailedPrecondition, "delete the pod")
			if n.releaseIfUnwanted() == nil {
				t.Fatal("a pod's device was released")
			}
			n.is(true, 1)
			n.do("unpublish publish unpublish")
			n.must(n.releaseIfUnwanted())
			n.is(true, 2)
			n.lose()
			n.must(n.releaseIfUnwanted())
			n.is(false, 2)
			n.do("publish stats unpublish")
			n.lose()
			n.do("unstage")
			n.is(false, 3)
			n.refuses("publish", codes.FailedPrecondition, "not staged")
		})
	}
}

func TestNodeReleasesFencedDeviceOnceIdle(t *testing.T) {
	for _, kind := range []string{"ext4", "block"} {
		t.Run(kind, func(t *testing.T) {
			n := newLoopNode(t, kind)
			n.do("stage publish")
			n.mu.Lock()
			n.fenced = true
			n.mu.Unlock()
			n.must(n.releaseIfUnwanted())
			n.is(true, 1)
			n.do("unpublish")
			n.must(n.releaseIfUnwanted())
			n.is(false, 1)
			n.do("publish stats")
		})
	}
}

// e2fsck outlives its call, and neither that driver nor the next one starts a second.
func TestNodeCheckOutlivesCall(t *testing.T) {
	n := newLoopNode(t, "ext4")
	n.do("stage unstage")
	program := filepath.Join(t.TempDir(), "e2fsck")
	n.must(os.WriteFile(program, []byte("#!/bin/sh\necho >> $0.starts\nwhile [ -e $0.gate ]; do sleep 0.05; done\n"), 0o755))
	n.must(touch(program + ".gate"))
	t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
	briefly := func(name string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		return n.call(ctx, name)
	}
	n.must(cluster.Poll(t.Context(), time.Millisecond, time.Minute, "e2fsck runs", func() (bool, error) {
		return strings.Contains(fmt.Sprint(briefly("stage")), "being checked"), nil
	}))
	n.d = &driver{cfg: n.d.cfg}
	for _, name := range []string{"stage", "unstage"} {
		if err := briefly(name); gstatus.Code(err) != codes.Aborted {
			t.Errorf("%s during the check: %v", name, err)
		}
	}
	n.must(os.Remove(program + ".gate"))
	n.do("stage unstage")
	if starts, err := os.ReadFile(program + ".starts"); len(starts) != 1 {
		t.Errorf("e2fsck was started %d times: %v", len(starts), err)
	}
	n.is(false, 2)
}
