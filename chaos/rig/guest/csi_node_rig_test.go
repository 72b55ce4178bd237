// This file plays kubelet for the tests of the CSI node service, inside the guest.

package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/chaos/kube/csisuite"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/nbd/kernel"
)

// kubelet has a device service and a node driver of its own.
type kubelet struct {
	*testing.T
	dir             string
	id              string // the node's
	service, driver *exec.Cmd
	controller      csi.ControllerClient
	claims          int
}

// gatedProgram stands in for a program. It logs its start, and waits while a file exists.
const gatedProgram = `#!/bin/sh
echo started >> "$0.starts"
while [ -e "$0.gate" ]; do sleep 0.1; done
exec %s "$@"
`

func newKubelet(t *testing.T) *kubelet {
	k := &kubelet{T: t, controller: csi.NewControllerClient(csisuite.Dial(t, os.Getenv(controllerEnv)))}
	var err error
	k.dir, err = os.MkdirTemp("/run", "node")
	k.must(err)
	for _, name := range []string{"mkfs.ext4", "e2fsck", "resize2fs"} {
		path, err := exec.LookPath(name)
		k.must(errors.Join(err, os.WriteFile(k.path(name), fmt.Appendf(nil, gatedProgram, path), 0o755)))
	}
	k.startService()
	k.startDriver()
	t.Cleanup(func() {
		kill(k.driver)
		kill(k.service)
		if t.Failed() {
			t.Log(machines.TailsIn(k.dir))
		}
	})
	k.must(k.call(k.Context(), func(ctx context.Context, n csi.NodeClient) error {
		info, err := n.NodeGetInfo(ctx, &csi.NodeGetInfoRequest{})
		k.id = info.GetNodeId()
		return err
	}))
	return k
}

func (k *kubelet) path(name string) string { return filepath.Join(k.dir, name) }

func (k *kubelet) must(err error) {
	k.Helper()
	if err != nil {
		k.Fatal(err)
	}
}

// refused requires an error with a code and a text.
func (k *kubelet) refused(err error, code codes.Code, text string) {
	k.Helper()
	if gstatus.Code(err) != code || !strings.Contains(err.Error(), text) {
		k.Fatalf("got %v, want %v with %q", err, code, text)
	}
}

func (k *kubelet) await(what string, ok func() bool) {
	k.Helper()
	k.must(machines.Wait{}.UntilTrue(k.Context(), what, ok))
}

func (k *kubelet) start(socket string, args ...string) *exec.Cmd {
	log, err := os.OpenFile(k.path(args[0]+".log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	k.must(errors.Join(err, os.RemoveAll(k.path(socket))))
	cmd := exec.Command("cairn", append(args, "--service", k.path("service"))...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = append(os.Environ(), "PATH="+k.dir+":"+os.Getenv("PATH"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	k.must(errors.Join(cmd.Start(), log.Close()))
	k.await(socket, func() bool { _, err := os.Stat(k.path(socket)); return err == nil })
	return cmd
}

func (k *kubelet) startService() { k.service = k.start("service/control.sock", "device", "serve") }

func (k *kubelet) startDriver() {
	k.driver = k.start("csi.sock", "csi", "--node", "guest", "--endpoint", "unix://"+k.path("csi.sock"))
}

// kill ends a process and its children, like the end of a container.
func kill(cmd *exec.Cmd) {
	_ = unix.Kill(-cmd.Process.Pid, unix.SIGKILL) // it may have ended
	_ = cmd.Wait()                                // it was killed
}

// nodeCall is a call of the node service.
type nodeCall func(context.Context, csi.NodeClient) error

// call makes a call on a new connection, as kubelet does.
func (k *kubelet) call(ctx context.Context, f nodeCall) error {
	conn, err := grpc.NewClient("unix://"+k.path("csi.sock"), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // the call has its result
	return f(ctx, csi.NewNodeClient(conn))
}

// isOpen reports whether a call's error leaves its outcome open.
func isOpen(err error) bool {
	return gstatus.Code(err) == codes.Aborted || gstatus.Code(err) == codes.Unavailable
}

// try repeats a call while its outcome is open.
func (k *kubelet) try(f nodeCall) (err error) {
	k.Helper()
	k.await("a final result", func() bool {
		err = k.call(k.Context(), f)
		return !isOpen(err)
	})
	return err
}

func (k *kubelet) do(calls ...nodeCall) {
	k.Helper()
	for _, f := range calls {
		k.must(k.try(f))
	}
}

// briefly makes a call with a deadline, and requires that it does not finish.
func (k *kubelet) briefly(f nodeCall) {
	k.Helper()
	ctx, cancel := context.WithTimeout(k.Context(), 2*time.Second)
	defer cancel()
	if err := k.call(ctx, f); gstatus.Code(err) != codes.Aborted && gstatus.Code(err) != codes.DeadlineExceeded {
		k.Fatalf("got %v, want a call that is still in progress", err)
	}
}

// gate makes a program wait at its start until open is called.
func (k *kubelet) gate(program string) (open func()) {
	k.must(errors.Join(os.RemoveAll(k.path(program+".starts")), os.WriteFile(k.path(program+".gate"), nil, 0o600)))
	return func() { k.must(os.Remove(k.path(program + ".gate"))) }
}

func (k *kubelet) starts(program string) int {
	b, _ := os.ReadFile(k.path(program + ".starts")) // missing: none
	return bytes.Count(b, []byte("\n"))
}

// devices returns the block devices of this node's service.
func (k *kubelet) devices() (ours []kernel.Device) {
	all, err := kernel.Devices()
	k.must(err)
	for _, d := range all {
		if strings.Contains(d.URI, k.dir) {
			ours = append(ours, d)
		}
	}
	return ours
}

// clean requires that the node has no device and no mount.
func (k *kubelet) clean() {
	k.Helper()
	mounts, err := os.ReadFile("/proc/self/mounts")
	if left := k.devices(); err != nil || len(left) > 0 || bytes.Contains(mounts, []byte(k.dir)) {
		k.Fatalf("left behind: %v, %v\n%s", left, err, mounts)
	}
}

// claim is a volume and the way in which a pod uses it.
type claim struct {
	k               *kubelet
	id              string
	how             *csi.VolumeCapability
	staging, target string
	readOnly        bool
	size            int64
}

// capability returns a capability for a file system type, or for "block".
func capability(kind string, options ...string) *csi.VolumeCapability {
	c := &csi.VolumeCapability{AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: kind, MountFlags: options}}}
	if kind == "block" {
		c.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	return c
}

// claim creates a volume, as a clone of from if that is not nil, and publishes it to the node.
func (k *kubelet) claim(kind string, size int64, from *claim, parameters map[string]string) *claim {
	k.Helper()
	k.claims++
	name := fmt.Sprintf("%s-%d", filepath.Base(k.dir), k.claims)
	c := &claim{k: k, how: capability(kind), staging: k.path(name + "-staging"), target: k.path(name + "-target"), size: size}
	r := &csi.CreateVolumeRequest{Name: name, VolumeCapabilities: []*csi.VolumeCapability{c.how}, CapacityRange: &csi.CapacityRange{RequiredBytes: size}, Parameters: parameters}
	if from != nil {
		r.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: from.id}}}
	}
	made, err := k.controller.CreateVolume(k.Context(), r)
	k.must(errors.Join(err, os.Mkdir(c.staging, 0o750)))
	c.id = made.Volume.VolumeId
	c.assign()
	return c
}

func (c *claim) assign() {
	_, err := c.k.controller.ControllerPublishVolume(c.k.Context(), &csi.ControllerPublishVolumeRequest{VolumeId: c.id, NodeId: c.k.id, VolumeCapability: c.how})
	c.k.must(err)
}

// fence takes the volume from the node without asking it.
func (c *claim) fence() {
	_, err := c.k.controller.ControllerUnpublishVolume(c.k.Context(), &csi.ControllerUnpublishVolumeRequest{VolumeId: c.id, NodeId: c.k.id})
	c.k.must(err)
}

func (c *claim) resize(size int64) {
	c.size = size
	_, err := c.k.controller.ControllerExpandVolume(c.k.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: c.id, CapacityRange: &csi.CapacityRange{RequiredBytes: size}})
	c.k.must(err)
}

func (c *claim) stage(ctx context.Context, n csi.NodeClient) error {
	_, err := n.NodeStageVolume(ctx, &csi.NodeStageVolumeRequest{VolumeId: c.id, StagingTargetPath: c.staging, VolumeCapability: c.how})
	return err
}

func (c *claim) unstage(ctx context.Context, n csi.NodeClient) error {
	_, err := n.NodeUnstageVolume(ctx, &csi.NodeUnstageVolumeRequest{VolumeId: c.id, StagingTargetPath: c.staging})
	return err
}

func (c *claim) publish(ctx context.Context, n csi.NodeClient) error {
	_, err := n.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{VolumeId: c.id, StagingTargetPath: c.staging, TargetPath: c.target, VolumeCapability: c.how, Readonly: c.readOnly})
	return err
}

func (c *claim) unpublish(ctx context.Context, n csi.NodeClient) error {
	_, err := n.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: c.id, TargetPath: c.target})
	return err
}

func (c *claim) expand(ctx context.Context, n csi.NodeClient) error {
	_, err := n.NodeExpandVolume(ctx, &csi.NodeExpandVolumeRequest{VolumeId: c.id, VolumePath: c.target, CapacityRange: &csi.CapacityRange{RequiredBytes: c.size}})
	return err
}

// filled requires that the pod sees most of the volume's size.
func (c *claim) filled(ctx context.Context, n csi.NodeClient) error {
	rep, err := n.NodeGetVolumeStats(ctx, &csi.NodeGetVolumeStatsRequest{VolumeId: c.id, VolumePath: c.target})
	if err == nil && rep.Usage[0].Total < c.size*7/10 {
		err = fmt.Errorf("the pod has %d bytes of %d", rep.Usage[0].Total, c.size)
	}
	return err
}

// dataAt is where a pod keeps its data: far from the start of a raw volume.
const dataAt = 40 << 20

func (c *claim) file() string {
	if c.how.GetBlock() != nil {
		return c.target
	}
	return c.target + "/file"
}

func (c *claim) write(text string) error {
	f, err := os.OpenFile(c.file(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(text), dataAt)
	return errors.Join(err, f.Sync(), f.Close())
}

func (c *claim) has(text string) {
	c.k.Helper()
	f, err := os.Open(c.file())
	c.k.must(err)
	b := make([]byte, len(text))
	_, err = f.ReadAt(b, dataAt)
	if err = errors.Join(err, f.Close()); err != nil || string(b) != text {
		c.k.Fatalf("the pod reads %q instead of %q: %v", b, text, err)
	}
}

// used returns a claim that a pod uses and has written its id to.
func (k *kubelet) used(kind string) *claim {
	k.Helper()
	c := k.claim(kind, 320<<20, nil, nil)
	k.do(c.stage, c.publish)
	k.must(c.write(c.id))
	return c
}
