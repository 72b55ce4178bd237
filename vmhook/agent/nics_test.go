package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/gate"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/cage"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// inOwnNetwork is testenv.InOwnNetwork for a test that needs QEMU.
func inOwnNetwork(t *testing.T) bool {
	t.Helper()
	testenv.Programs(t, machine.QEMU)
	return testenv.InOwnNetwork(t)
}

// bridgeLab is two hosts on one bridge.
type bridgeLab struct {
	t     *testing.T
	ctx   context.Context
	boot  guest.Image
	hosts [2]*Agent
	gates [2]*gate.Gate
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newBridgeLab(t *testing.T) *bridgeLab {
	ctx, cancel := context.WithTimeout(t.Context(), 18*time.Minute)
	t.Cleanup(cancel)
	boot, err := guest.Ensure(ctx, guest.Config{Storage: true})
	if kind := status.Of(err); kind == status.NotFound || kind == status.Unsupported || kind == status.Unavailable {
		testenv.Missing(t, "a guest image (%v)", err)
	}
	must(t, err)
	y := &bridgeLab{t: t, ctx: ctx, boot: boot}
	lo, err := netlink.LinkByName("lo")
	must(t, err)
	br := &netlink.Bridge{Name: "br0"}
	must(t, errors.Join(netlink.LinkSetUp(lo), netlink.LinkAdd(br), netlink.LinkSetUp(br)))
	for i := range y.hosts {
		dir, err := os.MkdirTemp("", "nics") // a short path, because it holds sockets
		must(t, err)
		y.gates[i], err = gate.Open(dir)
		must(t, err)
		must(t, y.gates[i].Until(linux.SinceBoot()+time.Hour))
		y.hosts[i] = y.host(i, dir)
		t.Cleanup(func() {
			for _, e := range y.hosts[i].running() {
				if err := y.hosts[i].Stop(context.Background(), e.name, true); err != nil {
					t.Error(err)
				}
			}
			y.hosts[i].Close()
			must(t, errors.Join(y.gates[i].Close(), os.RemoveAll(dir)))
		})
	}
	return y
}

func (y *bridgeLab) host(i int, dir string) *Agent {
	x := &exports{dir: dir, attached: map[string]int{}}
	return New(Config{Dir: filepath.Join(dir, "vm"), Volumes: x, Accel: machine.Accel{Name: "tcg", Why: "the test says so"},
		Network:   Network{Gate: y.gates[i], Bridges: []string{"br0"}, User: true},
		Isolation: &Isolation{Users: cage.Users{First: 2100000000 + 100*i, Last: 2100000099 + 100*i}, Serve: x.serve},
		Listen: func() ([]net.Listener, string, error) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				return nil, "", err
			}
			return []net.Listener{l}, l.Addr().String(), nil
		},
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, "tcp", addr)
		}})
}

func (y *bridgeLab) vm(name string, cards ...*pb.NIC) *pb.VM {
	return &pb.VM{Name: name, Cpus: 1, MemoryBytes: guest.MemoryBytes, Desired: "running", Kernel: y.boot.Kernel, Initrd: y.boot.Initrd, Append: y.boot.Append, Nics: cards}
}

// shell connects to the console of a guest on a host.
func (y *bridgeLab) shell(host int, name string) *guest.Console {
	y.t.Helper()
	s, err := y.hosts[host].Show(y.ctx, name)
	must(y.t, err)
	c, err := guest.Dial(y.ctx, s.Console)
	must(y.t, err)
	return c
}

func (y *bridgeLab) says(c *guest.Console, command, want string) {
	y.t.Helper()
	begun := time.Now()
	out, err := c.Run(y.ctx, command)
	y.t.Logf("%v: %s: %d, %s", time.Since(begun).Round(time.Millisecond), command, out.Status, out.Text)
	if err != nil || !strings.Contains(out.Text, want) {
		y.t.Errorf("%s: %q, %v; want %q", command, out.Text, err, want)
	}
}

func (y *bridgeLab) nic(host int, vm string, i int) *pb.NICState {
	y.t.Helper()
	s, err := y.hosts[host].NICs(y.ctx, vm)
	must(y.t, err)
	return s[i]
}

// dhcp is a guest command that requests an address and prints the lease.
const dhcp = `printf '#!/bin/sh\n[ "$1" = bound ] && ip addr add $ip/$mask dev $interface && echo $ip $subnet $router $dns' >/tmp/script
	chmod +x /tmp/script; ip link set eth0 up; udhcpc -i eth0 -n -q -t 10 -s /tmp/script`

func lanCard(n int) *pb.NIC {
	return &pb.NIC{Name: "nic0", Bridge: "br0", Vlan: 5, Mac: fmt.Sprintf("02:00:00:00:00:%02x", n), Addrs: []string{fmt.Sprintf("10.0.0.%d/24", n)},
		Gateways: []string{"10.0.0.254"}, Dns: []string{"9.9.9.9"}}
}

// TestBridgedNICs covers two guests that communicate, a spoofed address, an expired lease, and a
// guest that keeps its address across a live migration.
func TestBridgedNICs(t *testing.T) {
	if !inOwnNetwork(t) {
		return
	}
	y := newBridgeLab(t)
	must(t, y.hosts[0].Start(y.ctx, y.vm("web", lanCard(1))))
	must(t, y.hosts[1].Start(y.ctx, y.vm("db", lanCard(2))))
	web, db := y.shell(0, "web"), y.shell(1, "db")
	defer func() { must(t, db.Close()) }()
	y.says(web, "ip addr add 10.0.0.1/24 dev eth0; ip link set eth0 up; cat /sys/class/net/eth0/address", "02:00:00:00:00:01")
	y.says(db, dhcp, "10.0.0.2 255.255.255.0 10.0.0.254 9.9.9.9")
	y.says(web, "ping -c 3 -W 5 10.0.0.2", " 0% packet loss")
	if s := y.nic(0, "web", 0); s.TxPackets < 3 || s.RxPackets < 3 || s.Forged > 0 || s.Closed > 0 {
		t.Errorf("its card has %+v", s)
	}

	y.says(web, "ip addr add 10.0.0.9/24 dev eth0; ping -c 2 -W 2 -I 10.0.0.9 10.0.0.2", "100% packet loss")
	if s := y.nic(0, "web", 0); s.Forged < 1 {
		t.Errorf("after packets under another's address its card has %+v", s)
	}

	must(t, y.gates[0].Until(linux.SinceBoot()))
	if err := y.hosts[0].Start(y.ctx, y.vm("late", lanCard(3))); !errors.Is(err, status.Unavailable) {
		t.Errorf("a VM starts where it would have no network: %v", err)
	}
	y.says(web, "ping -c 2 -W 2 10.0.0.2", "100% packet loss")
	y.says(db, "ip neigh flush dev eth0; ping -c 2 -W 2 10.0.0.1", "100% packet loss")
	if s := y.nic(0, "web", 0); s.Closed < 2 {
		t.Errorf("off the network its card has %+v", s)
	}
	must(t, y.gates[0].Until(linux.SinceBoot()+time.Hour))
	must(t, web.Close())

	// NICs are hot-plugged and unplugged, and the guest then migrates with the resulting set.
	y.plug("web")
	y.move("web")
	y.says(db, "ping -c 3 -W 5 10.0.0.1", " 0% packet loss")
	if _, err := y.hosts[0].Show(y.ctx, "web"); !errors.Is(err, status.NotFound) {
		t.Errorf("where it came from it is %v", err)
	}
}

// plug adds NICs to a guest until no port is left, removes three of them, and removes and re-adds
// its first one.
func (y *bridgeLab) plug(name string) {
	y.t.Helper()
	a := y.hosts[0]
	card := func(i int) *pb.NIC {
		return &pb.NIC{Name: fmt.Sprintf("nic%d", i), Bridge: "br0", Mac: fmt.Sprintf("02:00:00:00:01:%02x", i)}
	}
	for i := range 4 {
		must(y.t, a.PlugNIC(y.ctx, name, card(i+1)))
	}
	if err := a.PlugNIC(y.ctx, name, card(5)); !errors.Is(err, status.NoSpace) || !strings.Contains(err.Error(), "no free port") {
		y.t.Errorf("a fifth card: %v", err)
	}
	c := y.shell(0, name)
	y.says(c, "while [ $(ls /sys/class/net | grep -c eth) != 5 ]; do usleep 100000; done; ls /sys/class/net", "eth4")
	for _, i := range []int{1, 3, 0} {
		must(y.t, a.UnplugNIC(y.ctx, name, fmt.Sprintf("nic%d", i)))
	}
	must(y.t, a.PlugNIC(y.ctx, name, lanCard(1)))
	y.says(c, "while ! grep -q 02:00:00:00:00:01 /sys/class/net/*/address; do usleep 100000; done; cd /sys/class/net; d=$(dirname $(grep -l 02:00:00:00:00:01 */address)); ip addr add 10.0.0.1/24 dev $d; ip link set $d up; ls", "eth")
	must(y.t, a.UnplugNIC(y.ctx, name, "nic2")) // now one port of each kind is empty
	must(y.t, c.Close())
	if n := len(a.vms[name].m.Cards()); n != 2 {
		y.t.Errorf("%d cards are left", n)
	}
}

// move live-migrates a VM from the first host to the second.
func (y *bridgeLab) move(name string) {
	y.t.Helper()
	a, b := y.hosts[0], y.hosts[1]
	offer, err := a.Offer(y.ctx, name)
	must(y.t, err)
	layout, err := b.Accept(y.ctx, offer, "host-b")
	must(y.t, err)
	in, err := b.Receive(y.ctx, offer.Vm, "host-a", nil, layout)
	must(y.t, err)
	must(y.t, a.Send(y.ctx, name, in, 0))
	must(y.t, a.Finish(y.ctx, name))
	must(y.t, b.Arrive(y.ctx, name))
	heard := y.listen()
	must(y.t, b.Land(y.ctx, name))
	if err := heard(); err != nil {
		y.t.Errorf("nobody announces that it has moved: %v", err)
	}
	must(y.t, a.End(y.ctx, name, "it has moved"))
}

// listen captures the bridge's traffic and returns a function that waits for the RARP announcement
// of the first VM's NIC.
func (y *bridgeLab) listen() func() error {
	y.t.Helper()
	br, err := netlink.LinkByName("br0")
	must(y.t, err)
	s, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
	must(y.t, err)
	must(y.t, unix.Bind(s, &unix.SockaddrLinklayer{Protocol: unix.ETH_P_ALL << 8, Ifindex: br.Attrs().Index}))
	must(y.t, unix.SetsockoptTimeval(s, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 60}))
	return func() error {
		frame := make([]byte, 2048)
		for {
			n, err := unix.Read(s, frame)
			if err != nil || n > 14 && string(frame[6:14]) == "\x02\x00\x00\x00\x00\x01\x80\x35" {
				return errors.Join(err, unix.Close(s))
			}
		}
	}
}

// A guest with a NAT interface reaches a server on its host, even after the host process has
// restarted.
func TestNATSurvivesHostRestart(t *testing.T) {
	if !inOwnNetwork(t) {
		return
	}
	y := newBridgeLab(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer func() { must(t, l.Close()) }()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, "hello guest\n")
			_ = c.Close()
		}
	}()
	port := l.Addr().(*net.TCPAddr).Port
	must(t, y.hosts[0].Start(y.ctx, y.vm("try", &pb.NIC{Name: "nic0", Bridge: ":user", Mac: "02:00:00:00:00:01"})))
	c := y.shell(0, "try")
	ask := fmt.Sprintf("nc -w 20 10.0.2.2 %d </dev/null", port)
	y.says(c, "ip addr add 10.0.2.15/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.2.2; "+ask, "hello guest")
	y.hosts[0].Close()
	y.hosts[0] = y.host(0, filepath.Dir(y.hosts[0].cfg.Dir))
	if names, err := y.hosts[0].Adopt(y.ctx); err != nil || len(names) != 1 {
		t.Fatalf("adopted %v, %v", names, err)
	}
	y.says(c, ask, "hello guest")
	must(t, c.Close())
}
