// This file generates the eBPF code for a NIC's inbound firewall rules.

package gate

import (
	"encoding/binary"
	"net"
	"net/netip"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// Allow is an inbound rule: traffic that other machines may initiate towards a guest whose inbound
// firewall is enabled (Rules.Walled).
type Allow struct {
	Protocol    byte         // IP protocol: ICMP (covers ICMPv6 too), TCP or UDP; 0: any
	First, Last uint16       // port range for TCP and UDP
	From        netip.Prefix // the source addresses; the zero Prefix: any
}

// allowMax limits the number of rules of a NIC, and thus the length of its programs.
const allowMax = 32

// The inbound firewall admits replies to traffic that the guest initiated, and whatever the rules
// allow.
//
// For TCP it checks only the initial SYN, without which no connection exists. Connections therefore
// survive a live migration although the target host has no state for them. For UDP it remembers the
// peers to which the guest has sent. ARP, neighbour discovery, ICMP errors and non-initial
// fragments are always admitted.

const (
	peer     = -96  // 24 bytes: peer address, peer port, guest port, VLAN, EtherType
	sentAt   = -104 // 8 bytes
	peersMax = 4096 // UDP peers remembered per NIC; the oldest is evicted first

	// answersFor is how long UDP replies are admitted after the guest's last packet.
	answersFor = 3 * time.Minute
)

func newPeers() (*ebpf.Map, error) {
	return ebpf.NewMap(&ebpf.MapSpec{Name: "cairn_peers", Type: ebpf.LRUHash, KeySize: 24, ValueSize: 8, MaxEntries: peersMax})
}

// parseIP extracts the peer's address, which is at offset at4 in IPv4 and at6 in IPv6, the protocol
// (register 9) and the offset of that protocol's header (register 8).
func (c *code) parseIP(at4, at6 int, notIP, fragment, short string) {
	six, options, found := c.label(), c.label(), c.label()
	c.add(asm.Mov.Imm(asm.R1, 0))
	for i := 0; i < 24; i += 8 {
		c.add(asm.StoreMem(asm.RFP, int16(peer+i), asm.R1, asm.DWord))
	}
	c.loadVLAN()
	c.add(
		asm.StoreMem(asm.RFP, peer+20, asm.R1, asm.Half),
		asm.LoadMem(asm.R1, asm.RFP, ethernet+12, asm.Half),
		asm.StoreMem(asm.RFP, peer+22, asm.R1, asm.Half),
		asm.Mov.Imm(asm.R8, 14),
		asm.JEq.Imm(asm.R1, network(typeIPv6), six),
		asm.JNE.Imm(asm.R1, network(typeIPv4), notIP),
	)
	c.load(inner, 20, short)
	c.add(
		asm.LoadMem(asm.R1, asm.RFP, inner+6, asm.Half), asm.And.Imm(asm.R1, network(0x1fff)), asm.JNE.Imm(asm.R1, 0, fragment),
		asm.LoadMem(asm.R9, asm.RFP, inner+9, asm.Byte),
		asm.LoadMem(asm.R8, asm.RFP, inner, asm.Byte), asm.And.Imm(asm.R8, 0xf), asm.LSh.Imm(asm.R8, 2), asm.Add.Imm(asm.R8, 14),
		asm.LoadMem(asm.R1, asm.RFP, int16(inner+at4), asm.Word), asm.StoreMem(asm.RFP, peer, asm.R1, asm.Word),
		asm.Ja.Label(found),
	)
	c.here(six)
	c.load(inner, 40, short)
	c.add(
		asm.LoadMem(asm.R9, asm.RFP, inner+6, asm.Byte), asm.Mov.Imm(asm.R8, 14+40),
		asm.LoadMem(asm.R1, asm.RFP, int16(inner+at6), asm.DWord), asm.StoreMem(asm.RFP, peer, asm.R1, asm.DWord),
		asm.LoadMem(asm.R1, asm.RFP, int16(inner+at6+8), asm.DWord), asm.StoreMem(asm.RFP, peer+8, asm.R1, asm.DWord),
		asm.JEq.Imm(asm.R9, nextHop, options), asm.JEq.Imm(asm.R9, nextRouting, options), asm.JEq.Imm(asm.R9, nextOptions, options),
		asm.Ja.Label(found),
	)
	c.here(options)
	c.load(inner, 2, short)
	c.add(
		asm.LoadMem(asm.R9, asm.RFP, inner, asm.Byte),
		asm.LoadMem(asm.R1, asm.RFP, inner+1, asm.Byte), asm.LSh.Imm(asm.R1, 3), asm.Add.Imm(asm.R1, 8), asm.Add.Reg(asm.R8, asm.R1),
	)
	c.here(found)
}

// ports stores the peer's and the guest's port of a datagram.
func (c *code) ports(others, guests int16) {
	c.add(
		asm.LoadMem(asm.R1, asm.RFP, inner+others, asm.Half), asm.StoreMem(asm.RFP, peer+16, asm.R1, asm.Half),
		asm.LoadMem(asm.R1, asm.RFP, inner+guests, asm.Half), asm.StoreMem(asm.RFP, peer+18, asm.R1, asm.Half),
	)
}

// remember records the peer of an outgoing UDP datagram.
func (c *code) remember(peers int) {
	c.parseIP(16, 24, "known", "known", "known")
	c.add(asm.JNE.Imm(asm.R9, unix.IPPROTO_UDP, "known"))
	c.load(inner, 4, "known")
	c.ports(2, 0)
	c.add(
		asm.FnKtimeGetBootNs.Call(), asm.StoreMem(asm.RFP, sentAt, asm.R0, asm.DWord),
		asm.LoadMapPtr(asm.R1, peers),
		asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, peer),
		asm.Mov.Reg(asm.R3, asm.RFP), asm.Add.Imm(asm.R3, sentAt),
		asm.Mov.Imm(asm.R4, 0),
		asm.FnMapUpdateElem.Call(),
	)
	c.here("known")
}

// filterInbound drops the packets that the inbound firewall does not admit.
func (c *code) filterInbound(r *Rules, peers int) {
	c.parseIP(12, 8, "not ip", "in", "drop")
	c.allowed(r, 0)
	c.ifProtocol(unix.IPPROTO_TCP, 14, func() {
		c.add(asm.LoadMem(asm.R1, asm.RFP, inner+13, asm.Byte), asm.And.Imm(asm.R1, 0x12), asm.JNE.Imm(asm.R1, 0x02, "in")) // SYN without ACK
		c.allowed(r, unix.IPPROTO_TCP)
		c.add(asm.Ja.Label("drop"))
	})
	c.ifProtocol(unix.IPPROTO_UDP, 4, func() {
		c.allowed(r, unix.IPPROTO_UDP)
		for _, dhcp := range [][]byte{{0, 67, 0, 68}, {2, 35, 2, 34}} { // DHCP replies answer a broadcast, so their sender is not a remembered peer
			next := c.label()
			c.unless(inner, dhcp, next)
			c.add(asm.Ja.Label("in"))
			c.here(next)
		}
		c.ports(0, 2)
		c.add(
			asm.LoadMapPtr(asm.R1, peers),
			asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, peer),
			asm.FnMapLookupElem.Call(),
			asm.JEq.Imm(asm.R0, 0, "drop"),
			asm.LoadMem(asm.R7, asm.R0, 0, asm.DWord),
			asm.FnKtimeGetBootNs.Call(), asm.Sub.Reg(asm.R0, asm.R7),
			asm.LoadImm(asm.R1, answersFor.Nanoseconds(), asm.DWord),
			asm.JLT.Reg(asm.R0, asm.R1, "in"),
			asm.Ja.Label("drop"),
		)
	})
	c.ifProtocol(unix.IPPROTO_ICMP, 2, func() { c.filterICMP(r, 8, 13, 17) })
	c.ifProtocol(unix.IPPROTO_ICMPV6, 2, func() { c.filterICMP(r, 128) })
	c.add(asm.Ja.Label("drop"))
	c.here("not ip")
	c.add(asm.LoadMem(asm.R1, asm.RFP, ethernet+12, asm.Half), asm.JNE.Imm(asm.R1, network(typeARP), "drop"))
	c.here("in")
}

// ifProtocol loads header bytes of one protocol's header and emits its checks, which must decide
// the verdict.
func (c *code) ifProtocol(protocol, header int32, checks func()) {
	next := c.label()
	c.add(asm.JNE.Imm(asm.R9, protocol, next))
	c.load(inner, header, "drop")
	checks()
	c.here(next)
}

// allowed admits the packets that one of the rules of a protocol matches.
func (c *code) allowed(r *Rules, protocol byte) {
	for _, a := range r.Allow {
		if a.Protocol != protocol {
			continue
		}
		next := c.label()
		c.unlessFrom(a.From, next)
		if protocol == unix.IPPROTO_TCP || protocol == unix.IPPROTO_UDP {
			c.add(
				asm.LoadMem(asm.R1, asm.RFP, inner+2, asm.Half), asm.HostTo(asm.BE, asm.R1, asm.Half),
				asm.JLT.Imm(asm.R1, int32(a.First), next), asm.JGT.Imm(asm.R1, int32(a.Last), next),
			)
		}
		c.add(asm.JNE.Imm(asm.R6, 0, "in")) // always; the kernel refuses code that no branch leads to
		c.here(next)
	}
}

// unlessFrom jumps to label if the peer's address is outside a prefix.
func (c *code) unlessFrom(p netip.Prefix, label string) {
	if !p.IsValid() {
		return
	}
	family := uint16(typeIPv6)
	if p.Addr().Is4() {
		family = typeIPv4
	}
	c.add(asm.LoadMem(asm.R1, asm.RFP, peer+22, asm.Half), asm.JNE.Imm(asm.R1, network(family), label))
	addr, mask := p.Masked().Addr().AsSlice(), net.CIDRMask(p.Bits(), p.Addr().BitLen())
	for i := 0; 8*i < p.Bits(); i += 2 {
		c.add(
			asm.LoadMem(asm.R1, asm.RFP, int16(peer+i), asm.Half),
			asm.And.Imm(asm.R1, int32(binary.NativeEndian.Uint16(mask[i:]))),
			asm.JNE.Imm(asm.R1, int32(binary.NativeEndian.Uint16(addr[i:])), label),
		)
	}
}

// filterICMP admits all ICMP messages except the given request types, which need an ICMP rule.
func (c *code) filterICMP(r *Rules, questions ...int32) {
	c.allowed(r, unix.IPPROTO_ICMP)
	c.add(asm.LoadMem(asm.R1, asm.RFP, inner, asm.Byte))
	for _, q := range questions {
		c.add(asm.JEq.Imm(asm.R1, q, "drop"))
	}
	c.add(asm.Ja.Label("in"))
}
