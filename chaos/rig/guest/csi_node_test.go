// This file tests the CSI node service on the kernel's NBD client, when calls fail, are interrupted
// or meet a device that is dead.

package guest

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"

	"github.com/cairnstore/cairn/nbd/kernel"
)

// nodeCases are the subtests of TestNodeInGuest. Each ends with a clean node.
var nodeCases = []struct {
	name string
	run  func(*kubelet)
}{
	{"options", mountOptions}, {"data", dataIsNeverFormatted}, {"static", staticVolumes}, {"foreign", foreignHandle},
	{"format", interruptedFormat}, {"programs", programsOutliveCalls}, {"fenced", fencedNode}, {"unreachable", unreachableStorage},
	{"deleted", deletedWhileServiceIsDown}, {"reboot", rebootedNode}, {"interrupted", interruptedCalls},
}

func TestNodeInGuest(t *testing.T) {
	if os.Getenv(sanityEnv) == "" {
		t.Skip("it runs in a guest, which TestLongExternalClientInGuest starts")
	}
	for _, c := range nodeCases {
		t.Run(c.name, func(t *testing.T) {
			k := newKubelet(t)
			c.run(k)
			k.clean()
		})
	}
}

func mountOptions(k *kubelet) {
	for _, kind := range []string{"ext4", "xfs"} {
		c := k.claim(kind, 320<<20, nil, nil)
		c.how = capability(kind, "discard,nosuchoption")
		k.refused(k.try(c.stage), codes.InvalidArgument, `option "nosuchoption"`)
		k.clean()
		k.refused(k.try(c.publish), codes.FailedPrecondition, "not staged")
		c.how = capability(kind, "_netdev", "nofail,defaults,noexec", "x-systemd.automount", `context="u:r:t:s0:c1,c2",discard`)
		c.readOnly = true
		k.do(c.stage, c.publish, c.publish)
		var fs unix.Statfs_t
		if err := unix.Statfs(c.target, &fs); err != nil || fs.Flags&unix.ST_NOEXEC == 0 || !errors.Is(c.write("x"), unix.EROFS) {
			k.Fatalf("%s: the pod's mount has the flags %#x: %v", kind, fs.Flags, err)
		}
		c.resize(640 << 20)
		k.do(c.expand, c.filled, c.unpublish, c.unstage)
	}
}

func dataIsNeverFormatted(k *kubelet) {
	c := k.used("block")
	k.refused(k.try(c.unstage), codes.FailedPrecondition, "still mounted")
	k.do(c.unpublish, c.unstage)
	c.how = capability("ext4")
	k.refused(k.try(c.stage), codes.FailedPrecondition, "delete the claim")
	k.clean()
	clone := k.claim("ext4", c.size, c, nil) // all its data is in its origin
	k.refused(k.try(clone.stage), codes.FailedPrecondition, "has data")
	c.how = capability("block")
	k.do(c.stage, c.publish)
	c.has(c.id)
	k.do(c.unpublish, c.unstage)
}

func staticVolumes(k *kubelet) {
	for kind, other := range map[string]string{"ext4": "xfs", "xfs": "ext4"} {
		source := k.used(kind)
		c := k.claim(other, 640<<20, source, nil)
		k.refused(k.try(c.stage), codes.FailedPrecondition, "contains "+kind)
		c.how = capability("", "ro")
		k.do(c.stage, c.stage, c.publish, c.publish)
		c.has(source.id)
		if err := c.write("x"); !errors.Is(err, unix.EROFS) {
			k.Fatalf("writing to a read-only %s: %v", kind, err)
		}
		k.do(c.unpublish, c.unstage)
		c.how = capability("")
		k.do(c.stage, c.publish, c.filled)
		c.has(source.id)
		k.do(c.unpublish, c.unstage, source.unpublish, source.unstage)
	}
}

// A handle of another cluster reaches nothing of the volume that has its number here.
func foreignHandle(k *kubelet) {
	c := k.claim("block", 64<<20, nil, nil)
	number, _, _ := strings.Cut(c.id, ".")
	foreign, bare := *c, *c
	foreign.id, foreign.staging = number+".01234567-89ab-4def-8123-456789abcdef", c.staging+"2"
	bare.id = number
	k.refused(k.try(foreign.stage), codes.NotFound, "cluster")
	k.clean()
	k.do(bare.stage)
	k.refused(k.try(foreign.stage), codes.NotFound, "cluster")
	k.refused(k.try(foreign.publish), codes.NotFound, "cluster")
	k.do(foreign.unstage)
	if len(k.devices()) != 1 {
		k.Fatal("unstaging a volume of another cluster has detached one of this cluster")
	}
	k.do(bare.publish, bare.unpublish, bare.unstage)
}

// sectorsWritten returns how much has been written to all NBD devices.
func (k *kubelet) sectorsWritten() (n int) {
	b, err := os.ReadFile("/proc/diskstats")
	k.must(err)
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); strings.HasPrefix(f[2], "nbd") {
			sectors, err := strconv.Atoi(f[9])
			k.must(err)
			n += sectors
		}
	}
	return n
}

// The node is lost while it writes a file system. The volume and its clones remain usable.
func interruptedFormat(k *kubelet) {
	c := k.claim("ext4", 1<<30, nil, map[string]string{"iops": "2"})
	before, failed := k.sectorsWritten(), make(chan error, 1)
	go func() { failed <- k.call(k.Context(), c.stage) }()
	k.await("the first blocks of the file system", func() bool { return k.sectorsWritten() > before+8 })
	c.fence()
	if err := <-failed; err == nil {
		k.Fatal("the format was not interrupted")
	}
	k.await("the release of the device", func() bool { return len(k.devices()) == 0 })
	unlimited := map[string]string{"iops": "100000"}
	_, err := k.controller.ControllerModifyVolume(k.Context(), &csi.ControllerModifyVolumeRequest{VolumeId: c.id, MutableParameters: unlimited})
	k.must(err)
	clone, raw := k.claim("xfs", 2<<30, c, unlimited), k.claim("block", 1<<30, c, unlimited)
	c.assign()
	for _, c := range []*claim{clone, raw, c} { // the driver reads all chunks that a clone's origin has
		k.do(c.stage, c.publish, c.filled)
		k.must(c.write(c.id))
		if c != raw {
			k.do(c.unpublish, c.unstage)
		}
	}
	head, err := exec.Command("head", "-c", "1M", raw.target).Output()
	if err != nil || len(bytes.Trim(head, "\x00")) > 0 {
		k.Fatalf("the raw volume has the remains of a format: %v", err)
	}
	k.do(raw.unpublish, raw.unstage)
	raw.how = capability("ext4")
	k.refused(k.try(raw.stage), codes.FailedPrecondition, "has data")
}

func programsOutliveCalls(k *kubelet) {
	c := k.claim("ext4", 64<<20, nil, nil)
	for _, program := range []string{"mkfs.ext4", "e2fsck", "resize2fs"} {
		open := k.gate(program)
		k.briefly(c.stage)
		k.await(program, func() bool { return k.starts(program) == 1 })
		k.briefly(c.stage)
		k.briefly(c.unstage)
		if program != "mkfs.ext4" { // which does not write to the volume
			k.must(k.driver.Process.Kill()) // the program survives
			_ = k.driver.Wait()             // it was killed
			k.startDriver()
			k.briefly(c.stage)
		}
		if n := k.starts(program); n != 1 {
			k.Fatalf("%s was started %d times", program, n)
		}
		open()
		k.do(c.stage, c.unstage)
	}
	k.gate("e2fsck") // kubelet never comes back after this call
	k.briefly(c.stage)
	k.await("e2fsck", func() bool { return k.starts("e2fsck") == 1 })
	kill(k.driver)
	k.startDriver()
	k.await("the release of the device", func() bool { return len(k.devices()) == 0 })
}

// partition cuts the node off from the cluster, but not the controller, until heal is called.
func (k *kubelet) partition() (heal func()) {
	b, err := os.ReadFile(forwardsFile)
	k.must(err)
	pid, err := strconv.Atoi(string(b))
	k.must(err)
	k.must(unix.Kill(pid, unix.SIGSTOP))
	heal = func() { k.must(unix.Kill(pid, unix.SIGCONT)) }
	k.Cleanup(heal)
	return heal
}

func fencedNode(k *kubelet) {
	for _, kind := range []string{"ext4", "xfs", "block"} {
		c := k.used(kind)
		heal := k.partition()
		c.fence()
		c.assign()
		heal()
		k.refused(k.try(c.stage), codes.FailedPrecondition, "delete the pod")
		k.refused(k.try(c.publish), codes.FailedPrecondition, "delete the pod")
		if c.write("lost") == nil {
			k.Fatalf("%s: a fenced pod can write", kind)
		}
		k.do(c.unpublish, c.publish) // kubelet keeps the volume staged for the next pod
		c.has(c.id)
		k.must(c.write("second"))

		c.fence()
		if c.write("lost") == nil {
			k.Fatalf("%s: a fenced pod can write", kind)
		}
		k.do(c.unpublish, c.unstage)
		k.clean()
		c.assign()
		k.do(c.stage, c.publish)
		c.has("second")
		k.do(c.unpublish)
		c.fence() // and kubelet never unstages it
		k.await("the release of the device", func() bool { return len(k.devices()) == 0 })
	}
}

func unreachableStorage(k *kubelet) {
	c, other := k.used("xfs"), k.used("ext4")
	k.must(os.WriteFile(c.target+"/dirty", []byte("dirty"), 0o600))
	heal := k.partition()
	k.do(c.filled, c.unpublish)
	k.briefly(c.unstage)
	k.briefly(c.unstage)
	k.do(other.filled, other.unpublish)
	heal()
	k.do(c.unstage, other.unstage, c.stage, c.publish)
	if b, err := os.ReadFile(c.target + "/dirty"); string(b) != "dirty" {
		k.Fatalf("the unmount has lost data: %q, %v", b, err)
	}
	k.do(c.unpublish, c.unstage)
}

func deletedWhileServiceIsDown(k *kubelet) {
	c := k.used("ext4")
	k.do(c.unpublish)
	kill(k.service)
	c.fence()
	_, err := k.controller.DeleteVolume(k.Context(), &csi.DeleteVolumeRequest{VolumeId: c.id})
	k.must(err)
	k.startService()
	k.do(c.unstage)
}

// A reboot leaves kubelet's directories, and the volumes come back with each other's device numbers.
func rebootedNode(k *kubelet) {
	claims := []*claim{k.used("block"), k.used("ext4"), k.used("xfs"), k.used("block")}
	kill(k.driver)
	for _, c := range claims {
		k.must(unix.Unmount(c.target, 0))
		if c.how.GetMount() != nil {
			k.must(unix.Unmount(c.staging, 0))
		}
	}
	kill(k.service)
	for _, d := range k.devices() {
		k.must(kernel.Detach(k.Context(), d.Index))
	}
	k.must(os.RemoveAll(k.path("service")))
	k.startService()
	k.startDriver()
	for i := range claims {
		c := claims[len(claims)-1-i]
		k.refused(k.try(c.publish), codes.FailedPrecondition, "not staged")
		k.do(c.stage, c.publish)
		c.has(c.id)
	}
	for _, pair := range [][2]int{{0, 3}, {1, 2}} {
		wrong := *claims[pair[0]]
		wrong.target = claims[pair[1]].target
		k.refused(k.try(wrong.publish), codes.AlreadyExists, "not the device")
		k.refused(k.try(wrong.filled), codes.NotFound, "not mounted")
	}
	for _, c := range claims {
		k.do(c.unpublish, c.unstage)
	}
}

// interrupt starts a call, and cancels it or kills the driver after a delay. It reports whether the
// call had finished by then.
func (k *kubelet) interrupt(f nodeCall, after time.Duration, killing bool) bool {
	ctx, cancel := context.WithCancel(k.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- k.call(ctx, f) }()
	select {
	case err := <-done:
		if isOpen(err) { // the device service is still undoing an earlier call
			return false
		}
		k.must(err)
		return true
	case <-time.After(after):
	}
	if killing {
		kill(k.driver)
		defer k.startDriver()
	}
	cancel()
	<-done
	return false
}

// Each call is interrupted later and later until it finishes first. It is then repeated, or followed
// by its opposite.
func interruptedCalls(k *kubelet) {
	for _, kind := range []string{"ext4", "block"} {
		for _, killing := range []bool{true, false} {
			c := k.claim(kind, 64<<20, nil, nil)
			each := func(call, opposite nodeCall) {
				for after, done := 2*time.Millisecond, false; !done; after *= 3 {
					done = k.interrupt(call, after, killing)
					k.do(opposite)
					k.interrupt(call, after, killing)
					k.do(call)
					if !done {
						k.do(opposite)
					}
				}
			}
			each(c.stage, c.cleanly)
			each(c.publish, c.unpublish)
			k.must(c.write(c.id))
			for after, done := 2*time.Millisecond, false; !done; after *= 3 {
				c.resize(c.size + 32<<20)
				done = k.interrupt(c.expand, after, killing)
				k.do(c.expand, c.filled)
			}
			each(c.unpublish, c.publish)
			each(c.unstage, c.stage)
			k.clean()
			k.do(c.stage, c.publish)
			c.has(c.id)
			k.do(c.unpublish, c.unstage)
		}
	}
}

// cleanly unstages the node's only volume, and requires that nothing is left.
func (c *claim) cleanly(ctx context.Context, n csi.NodeClient) error {
	err := c.unstage(ctx, n)
	if err == nil {
		c.k.clean()
	}
	return err
}
