package gate

import (
	"encoding/binary"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
)

// packet builds an IP packet between the lab's guests, with the start of a protocol header.
func packet(v6 bool, from int, protocol byte, header ...byte) []byte {
	to := 1 - from
	kind, body := uint16(typeIPv4), ipv4(addrs[from][0].String())
	if v6 {
		kind, body = typeIPv6, ipv6(addrs[from][1].String(), protocol, header, make([]byte, 20))
		copy(body[24:], addrs[to][1].AsSlice())
		return frame(macs[to], macs[from], kind, body)
	}
	rest := append(header, make([]byte, 26-len(header))...) // the length that ipv4 declares
	body[9], body[10], body[11] = protocol, 0, 0
	copy(body[16:], addrs[to][0].AsSlice())
	sum := uint32(0)
	for i := 0; i < len(body); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(body[i:]))
	}
	binary.BigEndian.PutUint16(body[10:], ^uint16(sum+sum>>16))
	return frame(macs[to], macs[from], kind, body, rest)
}

func tcp(from, to uint16, flags byte) []byte {
	h := make([]byte, 20)
	binary.BigEndian.PutUint16(h, from)
	binary.BigEndian.PutUint16(h[2:], to)
	h[13] = flags
	return h
}

func udp(from, to uint16) []byte { return tcp(from, to, 0)[:8] }

// A guest with inbound rules receives replies to its own traffic and what the rules allow.
func TestFirewallInboundRules(t *testing.T) {
	const syn, synAck, ack = 2, 0x12, 0x10
	for name, way := range ways {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, way)
			check(t, l.gate.Until(linux.SinceBoot()+time.Hour))
			for _, allow := range [][]Allow{nil, {{Protocol: unix.IPPROTO_TCP, First: 22, Last: 22}, {Protocol: unix.IPPROTO_TCP, First: 8000, Last: 8080},
				{Protocol: unix.IPPROTO_UDP, First: 53, Last: 53}, {Protocol: unix.IPPROTO_ICMP}}} {
				l.rules(Rules{}, Rules{Walled: true, Allow: allow, VLAN: 0})
				for _, v6 := range []bool{false, true} {
					echo, reply, icmp := byte(8), byte(0), byte(unix.IPPROTO_ICMP)
					if v6 {
						echo, reply, icmp = 128, 129, unix.IPPROTO_ICMPV6
					}
					for _, c := range []struct {
						what   string
						in     []byte
						always bool // otherwise only with rules
						never  bool
					}{
						{"a connection to port 22", packet(v6, 0, unix.IPPROTO_TCP, tcp(9, 22, syn)...), false, false},
						{"a connection to port 8080", packet(v6, 0, unix.IPPROTO_TCP, tcp(9, 8080, syn)...), false, false},
						{"a connection to port 8081", packet(v6, 0, unix.IPPROTO_TCP, tcp(9, 8081, syn)...), false, true},
						{"the answer to one", packet(v6, 0, unix.IPPROTO_TCP, tcp(80, 9, synAck)...), true, false},
						{"one that goes on", packet(v6, 0, unix.IPPROTO_TCP, tcp(80, 9, ack)...), true, false},
						{"a question by UDP", packet(v6, 0, unix.IPPROTO_UDP, udp(9, 53)...), false, false},
						{"another", packet(v6, 0, unix.IPPROTO_UDP, udp(9, 54)...), false, true},
						{"an echo's request", packet(v6, 0, icmp, echo, 0), false, false},
						{"its answer", packet(v6, 0, icmp, reply, 0), true, false},
						{"another protocol", packet(v6, 0, unix.IPPROTO_SCTP, tcp(9, 22, 0)...), false, true},
					} {
						if got, want := l.arrives(0, c.in), c.always || !c.never && allow != nil; got != want {
							t.Errorf("v6 %v, %d rules, %s: arrives %v", v6, len(allow), c.what, got)
						}
					}
					answer := packet(v6, 0, unix.IPPROTO_UDP, udp(123, 4000)...)
					if l.arrives(0, answer) {
						t.Error("an answer to nothing arrives")
					}
					if !l.arrives(1, packet(v6, 1, unix.IPPROTO_UDP, udp(4000, 123)...)) || !l.arrives(0, answer) {
						t.Errorf("v6 %v: the guest hears no answer", v6)
					}
					if l.arrives(0, packet(v6, 0, unix.IPPROTO_UDP, udp(124, 4000)...)) {
						t.Error("another port answers")
					}
				}
				if !l.arrives(0, frame(all, macs[0], typeARP, arp(macs[0], "10.0.0.1"))) {
					t.Error("nobody asks for its address")
				}
				if !l.arrives(0, packet(false, 0, unix.IPPROTO_UDP, udp(67, 68)...)) {
					t.Error("it gets no address")
				}
			}
		})
	}
}
