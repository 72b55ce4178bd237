package gate

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/features"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// lab is a bridge with two taps in a private network namespace. By the time a write to a tap
// returns, the frame has been delivered or dropped.
type lab struct {
	t    *testing.T
	gate *Gate
	to   func(int, direction, *ebpf.Program) error
	net  *linux.Thread
	taps [2]*netlink.Tuntap
}

var (
	macs  = [2]net.HardwareAddr{{2, 0, 0, 0, 0, 1}, {2, 0, 0, 0, 0, 2}}
	addrs = [2][]netip.Addr{
		{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")},
		{netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("fd00::2")},
	}
	all = net.HardwareAddr{255, 255, 255, 255, 255, 255}
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newLab(t *testing.T, to func(int, direction, *ebpf.Program) error) *lab {
	testenv.Root(t)
	l := &lab{t: t, to: to}
	var err error
	l.gate, err = Open(t.TempDir())
	check(t, err)
	l.net, err = linux.NewThread(func() error { return unix.Unshare(unix.CLONE_NEWNET) })
	check(t, err)
	t.Cleanup(func() {
		l.net.Close()
		for _, tap := range l.taps {
			check(t, tap.Fds[0].Close())
		}
		check(t, l.gate.Close())
	})
	check(t, l.net.Do(func() error {
		no := false // snooping would filter multicast, and frames with a wrong checksum
		br := &netlink.Bridge{Name: "br", MulticastSnooping: &no}
		quiet := os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0) // keep the bridge itself silent
		err := errors.Join(quiet, netlink.LinkAdd(br), netlink.LinkSetUp(br))
		for i := range l.taps {
			l.taps[i] = &netlink.Tuntap{Name: []string{"a", "b"}[i], Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI, NonPersist: true, Queues: 1}
			if err == nil {
				err = netlink.LinkAdd(l.taps[i])
			}
			if err == nil {
				err = errors.Join(netlink.LinkSetMaster(l.taps[i], br), netlink.LinkSetUp(l.taps[i]), unix.SetNonblock(int(l.taps[i].Fds[0].Fd()), true))
			}
		}
		return err
	}))
	return l
}

// rules attaches the firewalls of both taps.
func (l *lab) rules(a, b Rules) {
	l.t.Helper()
	a.MAC, b.MAC = macs[0], macs[1]
	check(l.t, l.net.Do(func() error {
		return errors.Join(l.gate.attach(l.taps[0].Index, a, l.to), l.gate.attach(l.taps[1].Index, b, l.to))
	}))
}

// arrives reports whether a frame that one guest sends reaches the other unchanged.
func (l *lab) arrives(from int, frame []byte) bool {
	l.t.Helper()
	l.drain(1 - from)
	_, err := unix.Write(int(l.taps[from].Fds[0].Fd()), frame)
	check(l.t, err)
	for _, got := range l.drain(1 - from) {
		if bytes.Equal(got, frame) {
			return true
		}
	}
	return false
}

func (l *lab) drain(tap int) (frames [][]byte) {
	for {
		buf := make([]byte, 2048)
		n, err := unix.Read(int(l.taps[tap].Fds[0].Fd()), buf)
		if errors.Is(err, unix.EAGAIN) {
			return frames
		}
		check(l.t, err)
		frames = append(frames, buf[:n])
	}
}

func (l *lab) drops(tap int) (d Drops) {
	check(l.t, l.net.Do(func() (err error) {
		d, err = DropsOf(l.taps[tap].Index)
		return err
	}))
	return d
}

func frame(to, from net.HardwareAddr, kind uint16, payload ...[]byte) []byte {
	f := append(append(bytes.Clone(to), from...), byte(kind>>8), byte(kind))
	f = append(f, bytes.Join(payload, nil)...)
	return append(f, make([]byte, max(0, 60-len(f)))...)
}

func ipv4(from string) []byte {
	h := make([]byte, 20)
	h[0], h[3], h[8], h[9] = 0x45, 46, 64, 17 // the length that fills a minimum-size frame
	copy(h[12:], netip.MustParseAddr(from).AsSlice())
	copy(h[16:], netip.MustParseAddr("10.0.0.2").AsSlice())
	sum := uint32(0)
	for i := 0; i < len(h); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(h[i:]))
	}
	binary.BigEndian.PutUint16(h[10:], ^uint16(sum+sum>>16))
	return h
}

func ipv6(from string, next byte, rest ...[]byte) []byte {
	payload := bytes.Join(rest, nil)
	h := make([]byte, 40)
	h[0], h[6] = 0x60, next
	binary.BigEndian.PutUint16(h[4:], uint16(len(payload)))
	copy(h[8:], netip.MustParseAddr(from).AsSlice())
	copy(h[24:], netip.MustParseAddr("ff02::1").AsSlice())
	return append(h, payload...)
}

// icmp builds an ICMPv6 message of a type about an address.
func icmp(kind byte, about string) []byte {
	return append([]byte{kind, 0, 0, 0, 0, 0, 0, 0}, netip.MustParseAddr(about).AsSlice()...)
}

func arp(mac net.HardwareAddr, from string) []byte {
	a := append([]byte{0, 1, 8, 0, 6, 4, 0, 2}, mac...)
	return append(append(a, netip.MustParseAddr(from).AsSlice()...), make([]byte, 10)...)
}

// ways lists this kernel's mechanisms for attaching a program to a tap. TCX came with Linux 6.6.
var ways = map[string]func(int, direction, *ebpf.Program) error{"clsact": attachClsact}

func init() {
	if version, err := features.LinuxVersionCode(); err != nil || version >= 6<<16|6<<8 {
		ways["tcx"] = attachTCX
	}
}

func TestFirewallDropsSpoofedPackets(t *testing.T) {
	me, other := macs[0], macs[1]
	multicast := net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}
	bridges := net.HardwareAddr{1, 0x80, 0xc2, 0, 0, 0xe}
	option := []byte{nextICMP, 0, 0, 0, 0, 0, 0, 0}
	cases := []struct {
		name        string
		frame       []byte
		bound, free bool // whether it passes with Addrs, and without
	}{
		{"own address", frame(other, me, typeIPv4, ipv4("10.0.0.1")), true, true},
		{"before it has one", frame(all, me, typeIPv4, ipv4("0.0.0.0")), true, true},
		{"another's MAC", frame(all, other, typeIPv4, ipv4("10.0.0.1")), false, false},
		{"another's address", frame(other, me, typeIPv4, ipv4("10.0.0.9")), false, true},
		{"ARP for itself", frame(all, me, typeARP, arp(me, "10.0.0.1")), true, true},
		{"ARP for another", frame(all, me, typeARP, arp(me, "10.0.0.9")), false, true},
		{"ARP with another's MAC", frame(all, me, typeARP, arp(other, "10.0.0.1")), false, false},
		{"announcement", frame(all, me, typeRARP, arp(me, "0.0.0.0")), true, true},
		{"to other switches", frame(bridges, me, 0x88cc), false, false},
		{"other protocol", frame(other, me, 0x8863), false, true},
		{"with a tag", frame(other, me, typeVLAN, []byte{0, 5, 8, 0}, ipv4("10.0.0.1")), false, false},
		{"v6 own", frame(other, me, typeIPv6, ipv6("fd00::1", 17, make([]byte, 8))), true, true},
		{"v6 own link-local", frame(other, me, typeIPv6, ipv6("fe80::ff:fe00:1", 17, make([]byte, 8))), true, true},
		{"v6 another's", frame(other, me, typeIPv6, ipv6("fe80::1", 17, make([]byte, 8))), false, true},
		{"v6 echo", frame(multicast, me, typeIPv6, ipv6("fd00::1", nextICMP, icmp(128, "::"))), true, true},
		{"v6 answer for itself", frame(multicast, me, typeIPv6, ipv6("fd00::1", nextICMP, icmp(neighbourAdvertisement, "fd00::1"))), true, true},
		{"v6 answer for another", frame(multicast, me, typeIPv6, ipv6("fd00::1", nextICMP, icmp(neighbourAdvertisement, "fd00::9"))), false, true},
		{"v6 the same behind an option", frame(multicast, me, typeIPv6, ipv6("fd00::1", nextHop, option, icmp(neighbourAdvertisement, "fd00::9"))), false, true},
		{"v6 behind two", frame(multicast, me, typeIPv6, ipv6("fd00::1", nextHop, append([]byte{nextOptions}, option[1:]...), option, icmp(neighbourAdvertisement, "fd00::9"))), false, true},
		{"v6 groups behind an option", frame(multicast, me, typeIPv6, ipv6("fd00::1", nextHop, option, icmp(143, "::"))), true, true},
		{"v6 router", frame(multicast, me, typeIPv6, ipv6("fd00::1", nextICMP, icmp(routerAdvertisement, "::"))), false, true},
	}
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, way)
			check(t, l.gate.Until(linux.SinceBoot()+time.Hour))
			for _, addresses := range [][]netip.Addr{addrs[0], nil} {
				l.rules(Rules{Addrs: addresses}, Rules{})
				var stay uint64
				before := l.drops(0)
				for _, c := range cases {
					want := c.bound && addresses != nil || c.free && addresses == nil
					if got := l.arrives(0, c.frame); got != want {
						t.Errorf("%s, with addresses %v: arrives %v", c.name, addresses, got)
					}
					if !want {
						stay++
					}
				}
				if d := l.drops(0); d.Forged-before.Forged != stay || d.Closed != 0 {
					t.Errorf("%+v after %+v, and %d frames stayed", d, before, stay)
				}
			}
		})
	}
}

func TestFirewallDropsAllAfterLeaseExpiry(t *testing.T) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, way)
			l.rules(Rules{Addrs: addrs[0]}, Rules{Addrs: addrs[1]})
			both := func(when string, want bool) {
				t.Helper()
				for i := range macs {
					if got := l.arrives(i, frame(macs[1-i], macs[i], typeIPv4, ipv4(addrs[i][0].String()))); got != want {
						t.Errorf("%s: a frame from %d arrives: %v", when, i, got)
					}
				}
			}
			both("never granted", false)
			check(t, l.gate.Until(linux.SinceBoot()+time.Hour))
			both("granted", true)
			check(t, l.gate.Until(linux.SinceBoot()))
			both("over", false)
			if d := l.drops(0); d != (Drops{Closed: 2}) {
				t.Errorf("%+v after two frames outside the lease", d)
			}

			// With only the receiving side's lease expired, nothing gets in either.
			check(t, l.gate.Until(linux.SinceBoot()+time.Hour))
			other, err := Open(t.TempDir())
			check(t, err)
			check(t, l.net.Do(func() error { return other.attach(l.taps[1].Index, Rules{MAC: macs[1]}, way) }))
			both("another host's lease", false)
			check(t, other.Close())
			both("nobody holds that host's gate any more", false)
		})
	}
}

func TestFirewallSeparatesVLANs(t *testing.T) {
	plain := frame(macs[1], macs[0], typeIPv4, ipv4("10.0.0.1"))
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, way)
			check(t, l.gate.Until(linux.SinceBoot()+time.Hour))
			for _, c := range []struct {
				a, b uint16
				want bool
			}{{0, 0, true}, {5, 5, true}, {5, 6, false}, {5, 0, false}, {0, 5, false}, {4094, 4094, true}} {
				l.rules(Rules{VLAN: c.a}, Rules{VLAN: c.b})
				if got := l.arrives(0, plain); got != c.want {
					t.Errorf("from VLAN %d to %d: %v", c.a, c.b, got)
				}
			}
			// The frame is tagged on the bridge, as a port without a firewall shows.
			l.rules(Rules{VLAN: 5}, Rules{})
			check(t, l.net.Do(func() error {
				port := &netlink.Tuntap{Name: "c", Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI, NonPersist: true, Queues: 1}
				br, err := netlink.LinkByName("br")
				check(t, errors.Join(err, netlink.LinkAdd(port)))
				check(t, errors.Join(netlink.LinkSetMaster(port, br), netlink.LinkSetUp(port)))
				check(t, l.taps[1].Fds[0].Close())
				l.taps[1] = port
				return unix.SetNonblock(int(port.Fds[0].Fd()), true)
			}))
			l.arrives(0, plain)
			tagged := append(append(bytes.Clone(plain[:12]), 0x81, 0, 0, 5), plain[12:]...)
			l.drain(1)
			_, err := unix.Write(int(l.taps[0].Fds[0].Fd()), plain)
			check(t, err)
			if got := l.drain(1); len(got) != 1 || !bytes.Equal(got[0], tagged) {
				t.Errorf("on the bridge: %x, want %x", got, tagged)
			}
		})
	}
}

// A guest's DHCP request stays on its tap, and the host's reply gets through.
func TestFirewallKeepsDHCPOnTheTap(t *testing.T) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, way)
			check(t, l.gate.Until(linux.SinceBoot()+time.Hour))
			ask := ipv4("0.0.0.0")
			ask = append(ask, 0, 68, 0, 67, 0, 26, 0, 0)
			question := frame(all, macs[0], typeIPv4, ask, make([]byte, 18))
			for _, served := range []bool{false, true} {
				l.rules(Rules{Addrs: addrs[0], DHCP: served, VLAN: 7}, Rules{VLAN: 7})
				if got := l.arrives(0, question); got == served {
					t.Errorf("the host answers: %v; the question goes on: %v", served, got)
				}
			}
			for mark, want := range map[int]bool{0: false, Mark: true} {
				l.drain(0)
				answer := frame(all, macs[1], typeIPv4, ipv4("10.0.0.9"))
				check(t, l.net.Do(func() error {
					s, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
					check(t, err)
					check(t, unix.SetsockoptInt(s, unix.SOL_SOCKET, unix.SO_MARK, mark))
					err = unix.Sendto(s, answer, 0, &unix.SockaddrLinklayer{Ifindex: l.taps[0].Index, Halen: 6})
					if errors.Is(err, unix.ENOBUFS) == want { // a drop is reported as ENOBUFS
						t.Errorf("with mark %#x: %v", mark, err)
					}
					return unix.Close(s)
				}))
				if got := l.drain(0); (len(got) == 1) != want {
					t.Errorf("with mark %#x the guest gets %x", mark, got)
				}
			}
		})
	}
}

// BenchmarkGate measures the cost of one packet in each direction, without the bridge.
func BenchmarkGate(b *testing.B) {
	testenv.Root(b)
	g, err := Open(b.TempDir())
	if err == nil {
		err = g.Until(linux.SinceBoot() + time.Hour)
	}
	drops, merr := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 16, MaxEntries: 1})
	if err = errors.Join(err, merr); err != nil {
		b.Fatal(err)
	}
	rules := Rules{MAC: macs[0], Addrs: addrs[0], DHCP: true}
	for _, d := range directions {
		b.Run(d.name, func(b *testing.B) {
			packet := frame(macs[1], macs[0], typeIPv4, ipv4("10.0.0.1"), make([]byte, 1400))
			if d.name == "cairn_entering" {
				packet = frame(macs[0], macs[1], typeIPv4, ipv4("10.0.0.2"), make([]byte, 1400))
			}
			p, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: d.name, Type: ebpf.SchedCLS, License: "Apache-2.0", Instructions: d.code(&rules, mapFDs{lease: g.lease.FD(), drops: drops.FD()})})
			if err != nil {
				b.Fatal(err)
			}
			next := int32(verdictNext)
			verdict, each, err := p.Benchmark(packet, b.N, nil)
			if err != nil || verdict != uint32(next) {
				b.Fatalf("verdict %d, %v", verdict, err)
			}
			b.ReportMetric(float64(each.Nanoseconds()), "ns/packet")
			if err := p.Close(); err != nil {
				b.Fatal(err)
			}
		})
	}
	if err := errors.Join(g.Close(), drops.Close()); err != nil {
		b.Fatal(err)
	}
}

func TestOpenSharesGatePerDirectory(t *testing.T) {
	testenv.Root(t)
	dir := t.TempDir() + "/host" // does not exist yet
	a, err := Open(dir)
	check(t, err)
	b, err := Open(dir)
	check(t, err)
	check(t, a.Until(5*time.Second))
	check(t, a.Close())
	if end, err := b.End(); end != 5*time.Second || err != nil {
		t.Errorf("another process reads %v, %v", end, err)
	}
	check(t, b.Close())
	// If no process holds the map, or the record predates a reboot, Open creates a new, closed
	// gate.
	check(t, os.WriteFile(dir+"/gate", []byte("1 cairn_OTHER\n"), 0o600))
	c, err := Open(dir)
	check(t, err)
	if end, err := c.End(); end != 0 || err != nil {
		t.Errorf("a new gate is open until %v, %v", end, err)
	}
	check(t, c.Close())
}

func TestAttachRejectsInvalidRules(t *testing.T) {
	for _, r := range []Rules{
		{}, {MAC: all}, {MAC: macs[0][:5]}, {MAC: macs[0], VLAN: 4095}, {MAC: macs[0], Addrs: make([]netip.Addr, addrsMax+1)},
	} {
		if err := (&Gate{}).Attach(1, r); status.Of(err) != status.Invalid {
			t.Errorf("%+v: %v", r, err)
		}
	}
}
