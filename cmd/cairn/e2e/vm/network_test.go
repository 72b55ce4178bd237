package vm_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// inOwnNetwork reruns the calling test in a new network namespace with a bridge br0. It returns
// true in the child process and false in the parent.
func inOwnNetwork(t *testing.T) bool {
	t.Helper()
	if !testenv.InOwnNetwork(t) {
		return false
	}
	lo, err := netlink.LinkByName("lo")
	br := &netlink.Bridge{Name: "br0"}
	if err = errors.Join(err, netlink.LinkSetUp(lo), netlink.LinkAdd(br), netlink.LinkSetUp(br)); err != nil {
		t.Fatal(err)
	}
	return true
}

// lan is a cluster with guests on one VM network.
type lan struct {
	*testkit.Cluster
	ctx  context.Context
	boot guest.Image
}

func (l *lan) create(name string, more ...string) {
	l.T.Helper()
	l.OK("volume", "create", name, "--size", "64M", "--replicas", "1")
	l.OK(append([]string{"vm", "create", name, "--volume", name, "--memory", fmt.Sprint(guest.MemoryBytes), "--kernel", l.boot.Kernel, "--initrd", l.boot.Initrd, "--append", l.boot.Append}, more...)...)
	l.T.Cleanup(func() { l.Cairn("vm", "stop", name, "--force") })
}

func (l *lan) show(name string) vmops.VM {
	l.T.Helper()
	return testkit.Decode[vmops.VM](l.T, l.OK("vm", "show", name, "-o", "json"))
}

// run runs a command in a guest and returns its output.
func (l *lan) run(name, command string) string {
	l.T.Helper()
	c, err := guest.Dial(l.ctx, l.show(name).Console)
	if err != nil {
		l.T.Fatal(err)
	}
	out, err := c.Run(l.ctx, command)
	if err = errors.Join(err, c.Close()); err != nil {
		l.T.Fatal(err)
	}
	l.T.Logf("%s: %s: %s", name, command, out.Text)
	return out.Text
}

func TestLongVMNetworkAndFirewall(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.GuestImage(t, guest.Config{Storage: true}) // here, because a skip in the child would count as a pass
	if !inOwnNetwork(t) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), 14*time.Minute)
	defer cancel()
	boot := testkit.GuestImage(t, guest.Config{Storage: true})
	l := &lan{testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "2", "--meta-nodes", "1", "--store-size", "1G", "--bridge", "br0"), ctx, boot}
	l.OK("vm", "network", "set", "lan", "--bridge", "br0", "--vlan", "5", "--subnet", "10.0.5.0/24", "--gateway", "10.0.5.1")
	l.create("web", "--nic", "network=lan")
	l.Refuses("there is no VM network", "vm", "create", "x", "--volume", "web", "--nic", "network=none")
	l.Refuses("invalid option", "vm", "create", "x", "--volume", "web", "--nic", "br0")
	l.create("db", "--nic", "bridge=br0,vlan=5")
	l.create("far", "--nic", "bridge=br7")
	l.Refuses("has no bridge br7 for VMs", "vm", "start", "far", "--host", "host-1")
	if out := l.OK("place", "explain", "far"); !strings.Contains(out, "has no bridge br7 for VMs") {
		t.Errorf("placement says\n%s", out)
	}
	l.Refuses("has an address in network lan", "vm", "network", "rm", "lan")

	for _, name := range []string{"web", "db"} {
		l.OK("vm", "start", name, "--host", "host-1")
	}
	for _, name := range []string{"web", "db"} {
		l.run(name, "ip addr add "+l.show(name).NICs[0].Addrs[0]+" dev eth0; ip link set eth0 up")
	}
	const reaches = "ping -c 3 -W 10 10.0.5.2"
	if out := l.run("db", reaches); !strings.Contains(out, " 0% packet loss") {
		t.Errorf("one guest does not reach the other: %s", out)
	}
	if n := l.show("web").NICs[0]; fmt.Sprint(n.Addrs) != "[10.0.5.2/24]" || n.RxBytes == 0 || n.TxBytes == 0 || n.Forged+n.Closed > 0 {
		t.Errorf("its card is %+v", n)
	}

	l.Refuses("invalid firewall rule", "vm", "nic", "set", "web", "nic0", "--allow", "ssh")
	l.OK("vm", "nic", "set", "web", "nic0", "--allow", "tcp:22")
	if out := l.run("db", "ping -c 2 -W 2 10.0.5.2"); !strings.Contains(out, "100% packet loss") {
		t.Errorf("a guest is asked for what nothing allows: %s", out)
	}
	if n := l.show("web").NICs[0]; fmt.Sprint(n.Allow) != "[tcp:22]" {
		t.Errorf("its card is %+v", n)
	}
	l.Refuses("nothing to change", "vm", "nic", "set", "web", "nic0")
	l.OK("vm", "nic", "set", "web", "nic0", "--allow", "all")

	if out := l.OK("vm", "nic", "add", "web", "bridge=br0"); !strings.Contains(out, "nic1") {
		t.Errorf("the second card is %s", out)
	}
	l.run("web", "while ! [ -e /sys/class/net/eth1 ]; do usleep 100000; done")
	l.Refuses("has no NIC", "vm", "nic", "rm", "web", "nic7")
	l.OK("vm", "nic", "rm", "web", "nic1")
	if n := l.show("web").NICs; len(n) != 1 {
		t.Errorf("it has %+v", n)
	}

	l.OK("vm", "migrate", "web", "--host", "host-2")
	if out := l.run("db", reaches); !strings.Contains(out, " 0% packet loss") {
		t.Errorf("after a move one guest does not reach the other: %s", out)
	}
}
