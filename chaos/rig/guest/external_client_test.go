// This file tests a client machine that is not a host, with a real kernel in a guest.

package guest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/kube/csisuite"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file tests a machine outside the cluster that uses the kernel's NBD client. The machine is
// User-mode Linux (usermode_test.go) and reaches the cluster only through a NIC. This test binary
// also runs inside it, as guest.test.
//
//	guest: /dev/nbd0 ─► cairn device serve ─► 127.0.0.1:PORT ─► around:PORT ─► a host's control port

// Environment variables of the test binary in the guest.
const (
	portsEnv      = "CAIRN_GUEST_PORTS"      // ports to forward to the outer machine
	aroundEnv     = "CAIRN_GUEST_AROUND"     // the outer machine's address
	controllerEnv = "CAIRN_GUEST_CONTROLLER" // address of the CSI controller
	sanityEnv     = "CAIRN_GUEST_SANITY"     // access type for the CSI sanity suite: mount or block
)

// forwardsFile has the process id of TestForwardInGuest, once that listens.
const forwardsFile = "/run/forwards"

// externalClientTimeout allows for running the suite on an emulated CPU.
const externalClientTimeout = 40 * time.Minute

// TestForwardInGuest forwards loopback ports to the outer machine, where a local cluster listens.
func TestForwardInGuest(t *testing.T) {
	ports := os.Getenv(portsEnv)
	if ports == "" {
		t.Skip("it runs in a guest, which TestLongExternalClientInGuest starts")
	}
	for port := range strings.SplitSeq(ports, ",") {
		l, err := net.Listen("tcp", "127.0.0.1:"+port)
		if err != nil {
			t.Fatal(err)
		}
		go leadAll(l, net.JoinHostPort(os.Getenv(aroundEnv), port))
	}
	if err := os.WriteFile(forwardsFile, fmt.Append(nil, os.Getpid()), 0o600); err != nil {
		t.Fatal(err)
	}
	select {} // runs until the guest ends
}

// lead copies in both directions until either side closes.
func lead(in net.Conn, to string) {
	out, err := net.Dial("tcp", to)
	if err != nil {
		_ = in.Close()
		return
	}
	var wg sync.WaitGroup
	for _, p := range [][2]net.Conn{{in, out}, {out, in}} {
		wg.Go(func() {
			_, _ = io.Copy(p[0], p[1])
			_ = in.Close()
			_ = out.Close()
		})
	}
	wg.Wait()
}

// TestSanityInGuest runs the node tests of the official CSI sanity suite.
func TestSanityInGuest(t *testing.T) {
	kind := os.Getenv(sanityEnv)
	if kind == "" {
		t.Skip("it runs in a guest, which TestLongExternalClientInGuest starts")
	}
	cfg := sanity.NewTestConfig()
	if err := flag.Set("ginkgo.focus", "Node Service"); err != nil { // internal/csi tests the rest
		t.Fatal(err)
	}
	cfg.TargetPath, cfg.StagingPath = "/run/target", "/run/staging"
	cfg.TestVolumeSize, cfg.TestVolumeExpandSize = 64<<20, 128<<20
	cfg.TestVolumeAccessType = kind
	cfg.TestVolumeMutableParameters = map[string]string{"iops": "100000"}
	cfg.IdempotentCount = 2
	csisuite.Run(t, cfg, "unix:///run/csi.sock", os.Getenv(controllerEnv))
}

// TestClaimInGuest times the steps from creating a CSI volume to a mounted file system, and back.
func TestClaimInGuest(t *testing.T) {
	if os.Getenv(sanityEnv) == "" {
		t.Skip("it runs in a guest, which TestLongExternalClientInGuest starts")
	}
	conn, err := grpc.NewClient("unix:///run/csi.sock", grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		t.Fatal(err)
	}
	far, err := grpc.NewClient(os.Getenv(controllerEnv), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		t.Fatal(err)
	}
	c, n := csi.NewControllerClient(far), csi.NewNodeClient(conn)
	how := &csi.VolumeCapability{AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER}}
	info, err := n.NodeGetInfo(t.Context(), &csi.NodeGetInfoRequest{})
	if err != nil {
		t.Fatal(err)
	}
	const staging, target = "/run/claim-staging", "/run/claim-target"
	if err := os.Mkdir(staging, 0o755); err != nil {
		t.Fatal(err)
	}
	begun := time.Now()
	made, err := c.CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: "claim", VolumeCapabilities: []*csi.VolumeCapability{how}, CapacityRange: &csi.CapacityRange{RequiredBytes: 1 << 30}})
	if err != nil {
		t.Fatal(err)
	}
	id := made.Volume.VolumeId
	step := func(what string, err error) {
		t.Helper()
		if t.Logf("%s after %v", what, time.Since(begun).Round(time.Millisecond)); err != nil {
			t.Fatal(err)
		}
	}
	step("created", nil)
	_, err = c.ControllerPublishVolume(t.Context(), &csi.ControllerPublishVolumeRequest{VolumeId: id, NodeId: info.NodeId, VolumeCapability: how})
	step("published", err)
	_, err = n.NodeStageVolume(t.Context(), &csi.NodeStageVolumeRequest{VolumeId: id, StagingTargetPath: staging, VolumeCapability: how})
	step("attached, with a new file system", err)
	_, err = n.NodePublishVolume(t.Context(), &csi.NodePublishVolumeRequest{VolumeId: id, StagingTargetPath: staging, TargetPath: target, VolumeCapability: how})
	step("mounted", err)
	if err := os.WriteFile(target+"/file", []byte("data"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = n.NodeUnpublishVolume(t.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: id, TargetPath: target})
	step("unmounted", err)
	_, err = n.NodeUnstageVolume(t.Context(), &csi.NodeUnstageVolumeRequest{VolumeId: id, StagingTargetPath: staging})
	step("let go", err)
	_, err = c.ControllerUnpublishVolume(t.Context(), &csi.ControllerUnpublishVolumeRequest{VolumeId: id, NodeId: info.NodeId})
	step("unpublished", err)
	_, err = c.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: id})
	step("deleted", err)
}

// newExternalClient starts a cluster and an external machine that is logged in to it.
func newExternalClient(t *testing.T) *kernelRig {
	requireUserMode(t)
	bin := testenv.Binary(t)
	ctx, cancel := context.WithTimeout(context.Background(), externalClientTimeout)
	t.Cleanup(cancel)
	c, err := cluster.Start(ctx, cluster.Config{Bin: bin, Hosts: 3})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Tail())
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	this, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r := &kernelRig{t: t, ctx: ctx, c: c}
	led := ports(t, c.Dir())
	r.userMode([2]string{"cairn", bin}, [2]string{"guest.test", this})
	for _, port := range led {
		forwardTo(t, net.JoinHostPort(r.around, port), "127.0.0.1:"+port)
	}
	r.sh(portsEnv + "=" + strings.Join(led, ",") + " " + aroundEnv + "=" + r.around + " guest.test -test.run TestForwardInGuest -test.timeout 0 > /run/forward.log 2>&1 &")
	r.await("the ports", "[ -s "+forwardsFile+" ]")
	token, err := c.Cairn(ctx, "user", "add", "guest", "--role", "attach")
	if err != nil {
		t.Fatal(err)
	}
	r.sh("cairn login " + strings.TrimSpace(token))
	return r
}

// forwardTo forwards connections from one address to another until the test ends.
func forwardTo(t *testing.T, from, to string) {
	t.Helper()
	l, err := net.Listen("tcp", from)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go leadAll(l, to)
}

func leadAll(l net.Listener, to string) {
	for {
		in, err := l.Accept()
		if err != nil {
			return
		}
		go lead(in, to)
	}
}

// ports returns the ports that a cluster's clients need.
func ports(t *testing.T, dir string) (out []string) {
	files, err := filepath.Glob(filepath.Join(dir, "*", "config.toml"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?m)^(?:api|control) *= *"127\.0\.0\.1:(\d+)"`).FindAllStringSubmatch(string(b), -1) {
			out = append(out, m[1])
		}
	}
	return out
}

// TestLongExternalClientInGuest runs the external machine's tests in one guest, because starting it is the slowest
// part.
func TestLongExternalClientInGuest(t *testing.T) {
	testenv.Long(t)
	r := newExternalClient(t)
	r.sh("while :; do cairn device serve; done > /run/device.log 2>&1 &") // as systemd would
	r.await("the service", "[ -S /run/cairn/device/control.sock ]")
	t.Run("device", r.device)
	t.Run("kubernetes", r.kubernetes)
}

// device checks that a file system under load survives the death of its gateways and of the device
// service, and can grow.
func (r *kernelRig) device(t *testing.T) {
	defer r.in(t)()
	if err := r.c.CreateVolume(r.ctx, "v", kernelVolume, 3); err != nil {
		t.Fatal(err)
	}
	if dev := r.sh("cairn device attach v"); dev != "/dev/nbd0" {
		t.Fatalf("attached as %q", dev)
	}
	r.sh("mkfs.ext4 -q /dev/nbd0 && mkdir /run/srv && mount /dev/nbd0 /run/srv && dd if=/dev/urandom of=/run/data bs=64k count=64 2>/dev/null")
	write := func(what string) {
		begun := time.Now()
		r.sh("cp /run/data /run/srv/f && sync && echo 1 > /proc/sys/vm/drop_caches && cmp /run/data /run/srv/f && rm /run/srv/f")
		t.Logf("%s: 4 MiB written, flushed and read in %v", what, time.Since(begun).Round(10*time.Millisecond))
	}
	write("before")
	for range 2 {
		v, err := r.c.ShowVolume(r.ctx, "v")
		if err != nil {
			t.Fatal(err)
		}
		if err := r.c.Hold(v.Holder); err != nil {
			t.Fatal(err)
		}
		if err := r.c.Kill(v.Holder); err != nil {
			t.Fatal(err)
		}
		write(v.Holder + " is gone")
		if err := r.c.Release(v.Holder); err != nil {
			t.Fatal(err)
		}
		if err := r.c.WaitInSync(r.ctx, "v"); err != nil {
			t.Fatal(err)
		}
	}
	r.sh("kill -9 $(pgrep -f '^cairn device serve')")
	write("the service is killed")
	if _, err := r.c.Cairn(r.ctx, "volume", "resize", "v", "--size", "512M"); err != nil {
		t.Fatal(err)
	}
	r.await("the device to grow", "[ $(cat /sys/block/nbd0/size) = 1048576 ]")
	r.sh("resize2fs /dev/nbd0 && umount /run/srv && e2fsck -fn /dev/nbd0 && cairn device detach v")
	if bad := r.sh("dmesg | grep -iE 'i/o error|blk_update|ext4-fs (error|warning)|hung task' || true"); bad != "" {
		t.Errorf("the guest saw: %s", bad)
	}
}

// in has a subtest answer for the rig until the returned function is called.
func (r *kernelRig) in(t *testing.T) (out func()) {
	outer := r.t
	r.t = t
	return func() { r.t = outer }
}

// kubernetes runs the node tests of the CSI sanity suite on the kernel's NBD client, with file
// systems and with raw devices. The controller runs on the outer machine.
func (r *kernelRig) kubernetes(t *testing.T) {
	defer r.in(t)()
	socket := filepath.Join(r.c.Dir(), "csi.sock")
	controller := exec.Command(testenv.Binary(t), "csi", "--controller", "--endpoint", "unix://"+socket, "--dir", r.c.Dir())
	if err := controller.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(controller.Process.Signal(syscall.SIGTERM), controller.Wait()); err != nil {
			t.Error(err)
		}
	})
	_, port, err := net.SplitHostPort(forward(t, socket))
	if err != nil {
		t.Fatal(err)
	}
	at := net.JoinHostPort(r.around, port)
	forwardTo(t, at, "127.0.0.1:"+port)
	r.sh("cairn csi --node guest --endpoint unix:///run/csi.sock > /run/csi.log 2>&1 &")
	r.await("the driver", "[ -S /run/csi.sock ]")
	inside := func(t *testing.T, kind, test string) string {
		begun := time.Now()
		out, err := r.con.Run(r.ctx, sanityEnv+"="+kind+" "+controllerEnv+"="+at+" guest.test -test.run "+test+" -test.v -ginkgo.no-color > /run/test.log 2>&1")
		if err != nil || out.Status != 0 {
			t.Errorf("%s, %s: %v, %+v\n%s", test, kind, err, out, r.sh("grep -v '^$' /run/test.log | head -n 200; tail -n 30 /run/csi.log /run/device.log"))
		}
		return fmt.Sprintf("%s, in %v: %s", kind, time.Since(begun).Round(time.Second), r.sh("grep -E 'Passed| after ' /run/test.log || true"))
	}
	t.Run("sanity", func(t *testing.T) {
		t.Log(inside(t, "mount", "TestClaimInGuest"))
		t.Log(inside(t, "mount", "TestSanityInGuest"))
		t.Log(inside(t, "block", "TestSanityInGuest"))
	})
	for _, c := range nodeCases {
		t.Run(c.name, func(t *testing.T) { inside(t, "mount", "TestNodeInGuest/"+c.name) })
	}
	t.Logf("the node's driver: %s", r.sh("grep VmHWM /proc/$(pgrep -f '^cairn csi')/status"))
}
