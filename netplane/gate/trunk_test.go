package gate

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
)

// eachWay runs a test in a lab with a valid lease, for each mechanism of attaching.
func eachWay(t *testing.T, test func(t *testing.T, l *lab)) {
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, way)
			check(t, l.gate.Until(linux.SinceBoot()+time.Hour))
			test(t, l)
		})
	}
}

// tagged inserts a tag into a frame.
func tagged(f []byte, kind, tag uint16) []byte {
	return slices.Concat(f[:12], []byte{byte(kind >> 8), byte(kind), byte(tag >> 8), byte(tag)}, f[12:])
}

// received returns what one guest receives when the other sends a frame, or nil.
func (l *lab) received(from int, frame []byte) []byte {
	l.t.Helper()
	l.drain(1 - from)
	_, err := unix.Write(int(l.taps[from].Fds[0].Fd()), frame)
	check(l.t, err)
	return bytes.Join(l.drain(1-from), nil)
}

func TestTrunkCarriesOnlyItsVLANs(t *testing.T) {
	eachWay(t, func(t *testing.T, l *lab) {
		out, in := packet(false, 0, unix.IPPROTO_UDP, udp(1, 2)...), packet(false, 1, unix.IPPROTO_UDP, udp(1, 2)...)
		for _, native := range []uint16{0, 5} {
			trunk := Rules{VLAN: native, Trunks: []VLANRange{{10, 10}, {20, 29}}}
			for vlan, carried := range map[uint16]bool{9: false, 10: true, 11: false, 19: false, 20: true, 29: true, 30: false} {
				l.rules(trunk, Rules{VLAN: vlan})
				var there, back []byte
				if carried {
					there, back = out, tagged(in, typeVLAN, vlan)
				}
				if got := l.received(0, tagged(out, typeVLAN, vlan)); !bytes.Equal(got, there) {
					t.Errorf("native VLAN %d, to VLAN %d: %x", native, vlan, got)
				}
				if got := l.received(1, in); !bytes.Equal(got, back) {
					t.Errorf("native VLAN %d, from VLAN %d: %x", native, vlan, got)
				}
				if got := l.received(0, out); len(got) > 0 {
					t.Errorf("native VLAN %d: an untagged frame reaches VLAN %d", native, vlan)
				}
			}
			l.rules(trunk, Rules{VLAN: native})
			if !l.arrives(0, out) || !l.arrives(1, in) {
				t.Errorf("native VLAN %d is not carried untagged", native)
			}
			before := l.drops(0).Forged
			refused := [][]byte{
				tagged(out, typeVLAN, 0), tagged(out, typeVLAN, 5), tagged(out, typeProviderVLAN, 10), tagged(out, typeOldProviderVLAN, 10),
				tagged(tagged(out, typeVLAN, 30), typeVLAN, 10), tagged(tagged(out, typeProviderVLAN, 30), typeVLAN, 10),
				tagged(frame(all, macs[1], typeIPv4, ipv4("10.0.0.1")), typeVLAN, 10), tagged(frame(all, macs[0], typeARP, arp(macs[1], "10.0.0.1")), typeVLAN, 10),
			}
			for _, f := range refused {
				l.received(0, f)
			}
			if got := l.drops(0).Forged - before; got != uint64(len(refused)) {
				t.Errorf("native VLAN %d: %d of %d frames with a wrong tag or sender were dropped", native, got, len(refused))
			}
		}
	})
}

func TestInboundRulesApplyToEachVLANOfATrunk(t *testing.T) {
	eachWay(t, func(t *testing.T, l *lab) {
		trunks := []VLANRange{{10, 11}}
		l.rules(Rules{VLAN: 5, Trunks: trunks}, Rules{VLAN: 5, Trunks: trunks, Walled: true, Allow: []Allow{{Protocol: unix.IPPROTO_TCP, First: 22, Last: 22}}})
		for port, want := range map[uint16]bool{22: true, 23: false} {
			if got := l.arrives(0, tagged(packet(false, 0, unix.IPPROTO_TCP, tcp(9, port, 2)...), typeVLAN, 10)); got != want {
				t.Errorf("a connection to port %d arrives: %v", port, got)
			}
		}
		question, answer := packet(false, 1, unix.IPPROTO_UDP, udp(4000, 123)...), packet(false, 0, unix.IPPROTO_UDP, udp(123, 4000)...)
		if !l.arrives(1, tagged(question, typeVLAN, 10)) || !l.arrives(0, tagged(answer, typeVLAN, 10)) {
			t.Error("a UDP reply is dropped")
		}
		if l.arrives(0, tagged(answer, typeVLAN, 11)) || l.arrives(0, answer) {
			t.Error("a UDP reply arrives from another VLAN")
		}
		if !l.arrives(1, question) || !l.arrives(0, answer) {
			t.Error("a UDP reply is dropped on the native VLAN")
		}
	})
}

func TestExtraMACsSendAndReceive(t *testing.T) {
	eachWay(t, func(t *testing.T, l *lab) {
		extra, other := net.HardwareAddr{2, 0, 0, 0, 0, 7}, net.HardwareAddr{2, 0, 0, 0, 0, 8}
		l.rules(Rules{Addrs: addrs[0], ExtraMACs: []net.HardwareAddr{extra}}, Rules{})
		for what, c := range map[string]struct {
			from  int
			frame []byte
			want  bool
		}{
			"from the extra MAC":     {0, frame(all, extra, typeIPv4, ipv4("10.0.0.1")), true},
			"its ARP":                {0, frame(all, extra, typeARP, arp(extra, "10.0.0.1")), true},
			"its link-local address": {0, frame(macs[1], extra, typeIPv6, ipv6("fe80::ff:fe00:7", 17, make([]byte, 8))), true},
			"another IP address":     {0, frame(all, extra, typeIPv4, ipv4("10.0.0.9")), false},
			"from another MAC":       {0, frame(all, other, typeIPv4, ipv4("10.0.0.1")), false},
			"to the extra MAC":       {1, frame(extra, macs[1], typeIPv4, ipv4("10.0.0.2")), true},
			"to another MAC":         {1, frame(other, macs[1], typeIPv4, ipv4("10.0.0.2")), false},
		} {
			if got := l.arrives(c.from, c.frame); got != c.want {
				t.Errorf("%s: arrives %v", what, got)
			}
		}
	})
}

func TestInboundRulesBySource(t *testing.T) {
	eachWay(t, func(t *testing.T, l *lab) {
		// The sender is 10.0.0.1 and fd00::1. The last two prefixes have its bits in the other family.
		for from, want := range map[string][2]bool{
			"10.0.0.1/32": {true, false}, "10.0.0.0/31": {true, false}, "10.0.0.2/31": {}, "8.0.0.0/5": {true, false}, "8.0.0.0/7": {}, "0.0.0.0/0": {true, false},
			"fd00::1/128": {false, true}, "fd00::2/127": {}, "fc00::/7": {false, true}, "::/0": {false, true}, "a00:1::/32": {}, "253.0.0.0/8": {},
		} {
			for _, protocol := range []byte{0, unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_ICMP} {
				l.rules(Rules{}, Rules{Walled: true, Allow: []Allow{{protocol, 22, 22, netip.MustParsePrefix(from)}}})
				for family, v6 := range []bool{false, true} {
					echo := packet(v6, 0, unix.IPPROTO_ICMP, 8, 0)
					if v6 {
						echo = packet(v6, 0, unix.IPPROTO_ICMPV6, 128, 0)
					}
					for needs, p := range map[byte][]byte{unix.IPPROTO_TCP: packet(v6, 0, unix.IPPROTO_TCP, tcp(9, 22, 2)...), unix.IPPROTO_ICMP: echo,
						unix.IPPROTO_UDP: packet(v6, 0, unix.IPPROTO_UDP, udp(9, 22)...), 0: packet(v6, 0, unix.IPPROTO_TCP, tcp(9, 23, 2)...)} {
						if got := l.arrives(0, p); got != (want[family] && (protocol == 0 || protocol == needs)) {
							t.Errorf("protocol %d from %s is allowed; IPv6 %v, protocol %d arrives: %v", protocol, from, v6, needs, got)
						}
					}
				}
			}
		}
	})
}

func TestKernelAcceptsTheLargestRules(t *testing.T) {
	eachWay(t, func(t *testing.T, l *lab) {
		r := Rules{VLAN: 1, DHCP: true, Walled: true, BytesPerSecond: 1 << 63}
		for i := range byte(32) {
			addr := netip.AddrFrom16([16]byte{0xfd, i, i, i, 7: i, 9: i, 15: i})
			r.Addrs, r.Trunks = append(r.Addrs, addr), append(r.Trunks, VLANRange{10 * uint16(i+1), 10*uint16(i+1) + 5})
			r.Allow = append(r.Allow, Allow{[]byte{0, unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_ICMP}[i%4], uint16(i), 100 + uint16(i), netip.PrefixFrom(addr, 128-int(i))})
			if i < macsMax {
				r.ExtraMACs = append(r.ExtraMACs, net.HardwareAddr{2, i, i, i, i, i})
			}
		}
		l.rules(r, Rules{VLAN: 15})
		if got := l.received(0, tagged(frame(all, r.ExtraMACs[15], typeIPv4, ipv4("0.0.0.0")), typeVLAN, 15)); len(got) == 0 {
			t.Error("nothing passes")
		}
	})
}

// The bounds follow from the measured time, so they hold on a machine of any speed.
func TestBandwidthLimitInEachDirection(t *testing.T) {
	const rate = 100_000
	for from := range macs {
		eachWay(t, func(t *testing.T, l *lab) {
			l.rules(Rules{BytesPerSecond: rate}, Rules{})
			f := frame(macs[1-from], macs[from], 0x88b5, make([]byte, 986))
			began, passed, dropped := time.Now(), 0, uint64(0)
			for ; passed < 2*rate*int(burst)/int(time.Second); dropped++ { // twice the burst, so the limit must let packets pass again
				if l.arrives(from, f) {
					passed, dropped = passed+len(f), dropped-1
				}
				if dropped == 1 {
					l.rules(Rules{BytesPerSecond: rate}, Rules{}) // grants no new burst
				}
			}
			if most := int((time.Since(began)+burst).Seconds()*rate) + len(f); passed > most {
				t.Errorf("from tap %d: %d bytes passed, and at most %d may", from, passed, most)
			}
			if !l.arrives(1-from, frame(macs[from], macs[1-from], 0x88b5)) {
				t.Errorf("from tap %d: the other direction is limited too", from)
			}
			check(t, l.net.Do(func() error {
				got, err := LimitedOf(l.taps[0].Index)
				if got != dropped {
					t.Errorf("from tap %d: %d drops are counted, not %d", from, got, dropped)
				}
				return err
			}))
		})
	}
}
