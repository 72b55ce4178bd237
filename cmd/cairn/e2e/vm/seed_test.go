package vm_test

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	annasKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILkpcPVq0mVxu3gTGRSNVT2m2EGO9dJSdtr/vYrSKt6J anna"
	bobsKey  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA bob"
)

// textFile returns the name of a new file with a text.
func textFile(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// warns runs a command that must succeed, and say something on standard error.
func warns(n *testkit.Cluster, says string, args ...string) {
	n.T.Helper()
	if r := n.Cairn(args...); r.Status != 0 || !strings.Contains(r.Err, says) {
		n.T.Errorf("%v does not say %q: %+v", args, says, r)
	}
}

// wantTexts checks that a seed has each text, or lacks it if it starts with "!".
func wantTexts(t *testing.T, seed string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if text, lacks := strings.CutPrefix(text, "!"); strings.Contains(seed, text) == lacks {
			t.Errorf("the seed has %q: %v", text, lacks)
		}
	}
}

func TestSeedFollowsDefinition(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "2", "--meta-nodes", "1")
	n.GoldenImage("debian")
	seedHas := func(vm string, texts ...string) string {
		t.Helper()
		if testkit.Decode[vmops.VM](t, n.OK("vm", "show", vm, "-o", "json")).StaleSeed {
			t.Errorf("the seed of %s is marked as stale", vm)
		}
		seed := string(n.Image(vm + "-seed"))
		wantTexts(t, seed, texts...)
		return regexp.MustCompile(`instance-id: "[^"+]*`).FindString(seed)
	}
	n.OK("vm", "network", "set", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24", "--gateway", "192.0.2.1", "--mtu", "1400")
	warns(n, "does not begin with #cloud-config", "vm", "create", "web", "--image", "debian", "--encrypt", "--replicas", "1", "--nic", "network=lan",
		"--ssh-key", textFile(t, annasKey), "--user-data", textFile(t, "hostname: web\n"))
	for _, name := range []string{"web", "web-seed"} {
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", name, "-o", "json")); v.Key != "default" || v.Replicas != 1 {
			t.Errorf("volume %s has the key %q and %d replicas", name, v.Key, v.Replicas)
		}
	}
	identity := seedHas("web", annasKey, "10.0.5.1/24", `"via": "192.0.2.1"`, `"on-link": true`, `"mtu": 1400`)
	n.OK("vm", "snapshot", "web@first")

	n.OK("vm", "nic", "set", "web", "nic0", "--allow", "tcp:22@10.0.0.0/8", "--bandwidth", "10M")
	n.OK("vm", "nic", "set", "web", "nic0", "--ip", "192.168.1.5/24", "--mtu", "0")
	seedHas("web", "192.168.1.5/24", "!10.0.5.1", "!via", "!mtu")
	if shown := n.OK("vm", "show", "web"); !strings.Contains(shown, "limit 10 MiB/s; allows tcp:22@10.0.0.0/8") {
		t.Errorf("other settings are lost:\n%s", shown)
	}
	keys := textFile(t, bobsKey)
	var all sync.WaitGroup
	for _, args := range [][]string{{"nic", "add", "web", "bridge=br1,ip=10.1.0.2/24,gateway=10.1.0.1"}, {"nic", "add", "web", "bridge=br2,ip=10.2.0.2/24"}, {"set", "web", "--ssh-key", keys}} {
		all.Go(func() {
			if r := n.Cairn(append([]string{"vm"}, args...)...); r.Status != 0 || r.Err != "" {
				t.Errorf("%v, at the same time as others: %+v", args, r)
			}
		})
	}
	all.Wait()
	n.OK("vm", "nic", "rm", "web", "nic0")
	warns(n, "not tabs", "vm", "set", "web", "--user-data", textFile(t, "#cloud-config\nruncmd:\n\t- large\n"+strings.Repeat("#\n", 200_000)))
	if now := seedHas("web", bobsKey, "!anna", "10.1.0.1", "10.2.0.2/24", "!192.168.1.5", "- large", "!\nhostname: web"); now != identity {
		t.Errorf("it was %s and is %s", identity, now)
	}
	n.OK("vm", "set", "web", "--user-data", "", "--ssh-key", "")
	seedHas("web", "!large", "!bob")

	n.OK("vm", "rollback", "web@first")
	seedHas("web", annasKey, "10.0.5.1/24", `"mtu": 1400`, "!10.1.0.1")
	n.OK("vm", "clone", "web@first", "copy")
	if now := seedHas("copy", annasKey, "10.0.5.2/24", `"mtu": 1400`); !strings.Contains(now, `"copy-`) {
		t.Errorf("the clone is %s", now)
	}

	n.Refuses("is an image", "vm", "disk", "add", "web", "debian")
	n.Refuses("is an image", "vm", "create", "x", "--volume", "debian")
	n.OK("volume", "clone", "debian@image", "own")
	n.Refuses("--encrypt requires --image", "vm", "create", "own", "--volume", "own", "--encrypt")
	n.OK("vm", "create", "own", "--volume", "own", "--nic", "network=lan")
	warns(n, "had no cloud-init seed", "vm", "set", "own", "--ssh-key", keys)
	seedHas("own", bobsKey, "10.0.5.3/24")

	n.OK("volume", "clone", "debian@image", "foreign")
	n.OK("vm", "disk", "add", "own", "foreign", "--as", "seed")
	warns(n, "leaves its network configuration as it is", "vm", "nic", "rm", "own", "nic0")
	n.Fails("cairn has not written it", "vm", "set", "own", "--ssh-key", keys)
	if string(n.Image("foreign")) != string(n.Image("debian")) {
		t.Error("a foreign seed was written to")
	}
}

// A running guest finds a change in its seed, and its NIC has the new settings on this host and the next. A
// host completes a change that a command has left undone.
func TestLongRunningGuestGetsSeedAndNICSettings(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	boot := testkit.GuestImage(t, guest.Config{Storage: true}) // here, because a skip in the child would count as a pass
	if !inOwnNetwork(t) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), 14*time.Minute)
	defer cancel()
	l := &lan{testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "2", "--meta-nodes", "1", "--store-size", "1G", "--bridge", "br0"), ctx, boot}
	testkit.Tool(t, "sh", "-c", "ip addr add 10.0.5.1/24 dev br0 && ip addr add 10.0.5.9/24 dev br0")
	l.create("web", "--nic", "bridge=br0,ip=10.0.5.2/24,mtu=9000")
	l.OK("vm", "set", "web", "--ssh-key", textFile(t, annasKey))
	l.Fails("has an MTU of 9000", "vm", "start", "web", "--host", "host-1")
	l.OK("vm", "nic", "set", "web", "nic0", "--mtu", "1400")
	l.OK("vm", "start", "web", "--host", "host-1")
	seed := func() string {
		return l.run("web", "mount -o ro $(blkid -L cidata) /mnt && grep -hv '^$' /mnt/meta-data /mnt/network-config; umount /mnt")
	}
	wantTexts(t, seed(), "anna", `"mtu": 1400`)
	reaches := func(from, addr string) bool { // with a TCP connection, which the guest's kernel refuses
		_, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: 5 * time.Second}).DialContext(ctx, "tcp", addr+":22")
		return errors.Is(err, syscall.ECONNREFUSED)
	}

	warns(l.Cluster, "at its next boot", "vm", "set", "web", "--ssh-key", textFile(t, bobsKey))
	l.Fails("stop the VM", "vm", "set", "web", "--user-data", textFile(t, "#!/bin/sh\n"+strings.Repeat("#\n", 200_000)))
	warns(l.Cluster, "must be stopped and started", "vm", "nic", "set", "web", "nic0", "--ip", "10.0.5.3/24", "--mtu", "1300", "--allow", "tcp:22@10.0.5.9", "--bandwidth", "32K")
	warns(l.Cluster, "were not frozen, so the snapshot is crash-consistent", "vm", "snapshot", "web@a")
	l.OK("vm", "migrate", "web", "--to", "host-2")
	l.OK("vm", "reset", "web")
	wantTexts(t, seed(), "bob", "!anna", "10.0.5.3/24", `"mtu": 1300`)
	if mtu := l.run("web", "ip addr add 10.0.5.2/24 dev eth0; ip addr add 10.0.5.3/24 dev eth0; ip link set eth0 up; cat /sys/class/net/eth0/mtu"); strings.TrimSpace(mtu) != "1400" {
		t.Errorf("the running machine has the MTU %s", mtu)
	}
	testkit.Until(t, "the allowed source reaches the new address", func() bool { return reaches("10.0.5.9", "10.0.5.3") })
	if reaches("10.0.5.1", "10.0.5.3") || reaches("10.0.5.9", "10.0.5.2") {
		t.Error("another source reaches the guest, or the guest can use its old address")
	}
	l.Refuses("nothing to change", "vm", "nic", "set", "web", "nic0")
	l.OK("vm", "nic", "set", "web", "nic0", "--allow", "all")
	testkit.Until(t, "the limit drops packets", func() bool {
		testkit.Run(t, "bash", "-c", "for i in $(seq 2000); do printf %1000s >/dev/udp/10.0.5.3/9; done")
		return l.show("web").NICs[0].Limited > 0
	})

	// This is what a command leaves if it is killed after its first step, and what a failover does then.
	l.OK("vm", "stop", "web", "--force")
	cluster, err := local.Open(l.Dir)
	if err != nil {
		t.Fatal(err)
	}
	meta := metaclient.New(metaclient.Config{Addrs: cluster.MetaAddrs(), Who: "test"})
	vm, err := vmops.VMs((&admin.Session{Meta: meta})).Get(ctx, "web")
	if err != nil {
		t.Fatal(err)
	}
	vm.Nics[0].Addrs = []string{"10.0.5.4/24"}
	res, err := meta.Do(ctx, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm}}})
	if err == nil {
		_, err = meta.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "web", Revision: res.Vm.Revision, Desired: "running", Queue: &pb.VMQueue{Step: state.StepQueued}}}})
	}
	if err = errors.Join(err, meta.Close()); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "it runs", func() bool { return l.show("web").State == "running" })
	wantTexts(t, seed()+l.run("web", "echo mtu=$(cat /sys/class/net/eth0/mtu)"), "10.0.5.4/24", "bob", "mtu=1300")
	if l.OK("vm", "reset", "web"); l.show("web").StaleSeed {
		t.Error("the seed is still marked as stale")
	}
}
