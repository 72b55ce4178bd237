// This file generates the eBPF programs for the lease check, anti-spoofing and VLAN tagging.

package gate

import (
	"encoding/binary"
	"fmt"

	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// Stack offsets of the program's variables, from the top down. Every compared field is at an even
// offset, both in the headers and on the stack.
const (
	ethernet = -64 // 14 bytes: destination, source, type
	inner    = -48 // up to 40 bytes of the header that follows
)

// Fields of the kernel's struct __sk_buff.
const (
	skbLength  = 0
	skbMark    = 8
	skbTagged  = 20 // vlan_present
	skbTag     = 24 // vlan_tci, 0 without
	skbTagType = 28 // vlan_proto
)

// Return values of a program.
const (
	verdictNext = -1 // continue with other programs, then pass
	verdictDrop = 2
)

// EtherTypes, IPv6 next-header values and ICMPv6 message types.
const (
	typeIPv4, typeARP, typeRARP, typeVLAN, typeIPv6 = 0x0800, 0x0806, 0x8035, 0x8100, 0x86dd

	typeProviderVLAN, typeOldProviderVLAN = 0x88a8, 0x9100

	nextHop, nextRouting, nextOptions, nextICMP = 0, 43, 60, 58

	routerAdvertisement, neighbourAdvertisement, redirect = 134, 136, 137
)

// code is a program under construction. Register 6 holds the packet throughout.
type code struct {
	asm.Instructions
	labels int
}

func (c *code) add(ins ...asm.Instruction) { c.Instructions = append(c.Instructions, ins...) }

// here labels the next instruction as a jump target.
func (c *code) here(label string) { c.add(asm.Mov.Reg(asm.R6, asm.R6).WithSymbol(label)) }

func (c *code) label() string {
	c.labels++
	return fmt.Sprintf("l%d", c.labels)
}

// load copies n bytes of the packet, from the offset in register 8, to the stack. It jumps to the
// label short if the packet is too short.
func (c *code) load(to int32, n int32, short string) {
	c.add(
		asm.Mov.Reg(asm.R1, asm.R6),
		asm.Mov.Reg(asm.R2, asm.R8),
		asm.Mov.Reg(asm.R3, asm.RFP), asm.Add.Imm(asm.R3, to),
		asm.Mov.Imm(asm.R4, n),
		asm.FnSkbLoadBytes.Call(),
		asm.JNE.Imm(asm.R0, 0, short),
	)
}

// unless jumps to label if the stack at the given offset differs from b, whose length must be even.
func (c *code) unless(at int, b []byte, label string) {
	for i := 0; i < len(b); i += 2 {
		c.add(asm.LoadMem(asm.R1, asm.RFP, int16(at+i), asm.Half), asm.JNE.Imm(asm.R1, int32(binary.NativeEndian.Uint16(b[i:])), label))
	}
}

// among jumps to label if the stack at the given offset holds none of the addresses.
func (c *code) among(at int, addrs [][]byte, label string) {
	found := c.label()
	for _, a := range addrs {
		next := c.label()
		c.unless(at, a, next)
		c.add(asm.Ja.Label(found))
		c.here(next)
	}
	c.add(asm.Ja.Label(label))
	c.here(found)
}

// begin drops every packet once the lease has expired, and loads the Ethernet header.
func (c *code) begin(lease int) {
	c.add(
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.FnKtimeGetBootNs.Call(),
		asm.LoadMapValue(asm.R1, lease, 0),
		asm.LoadMem(asm.R1, asm.R1, 0, asm.DWord),
		asm.JGE.Reg(asm.R0, asm.R1, "closed"),
		asm.Mov.Imm(asm.R8, 0),
	)
	c.load(ethernet, 14, "drop")
}

// end emits the verdicts and a drop counter for each reason, in the order of the fields of Drops.
func (c *code) end(drops int, reasons ...string) {
	c.add(asm.Mov.Imm(asm.R0, verdictNext), asm.Return())
	for i, label := range reasons {
		c.add(
			asm.LoadMapValue(asm.R1, drops, uint32(8*i)).WithSymbol(label),
			asm.Mov.Imm(asm.R2, 1),
			asm.AddAtomic.Mem(asm.R1, asm.R2, asm.DWord, 0),
			asm.Ja.Label("drop"),
		)
	}
	c.add(asm.Mov.Imm(asm.R0, verdictDrop).WithSymbol("drop"), asm.Return())
}

// loadVLAN loads the packet's VLAN ID, or 0, into register 1. Linux 6.1 leaves the ID in place when a
// bridge removes the tag, so the ID counts only if the packet is marked as tagged.
func (c *code) loadVLAN() {
	loaded := c.label()
	c.add(asm.LoadMem(asm.R1, asm.R6, skbTagged, asm.Word), asm.JEq.Imm(asm.R1, 0, loaded))
	c.add(asm.LoadMem(asm.R1, asm.R6, skbTag, asm.Word), asm.And.Imm(asm.R1, 0xfff))
	c.here(loaded)
}

// inTrunks jumps to label unless the packet has the 802.1Q tag of one of the trunks.
func (c *code) inTrunks(r *Rules, label string) {
	if len(r.Trunks) == 0 {
		c.add(asm.Ja.Label(label))
		return
	}
	found := c.label()
	c.add(asm.LoadMem(asm.R1, asm.R6, skbTagType, asm.Word), asm.JNE.Imm(asm.R1, network(typeVLAN), label))
	c.loadVLAN()
	for _, t := range r.Trunks {
		c.add(asm.Mov.Reg(asm.R2, asm.R1), asm.Sub.Imm(asm.R2, int32(t.First)), asm.JLE.Imm(asm.R2, int32(t.Last-t.First), found))
	}
	c.add(asm.Ja.Label(label))
	c.here(found)
}

// toGuest builds the program for packets to the guest. It passes only packets of the guest's VLAN,
// whose tag it strips, and of its trunks. It drops unicast packets for other MAC addresses, which the
// bridge floods when it does not know the destination.
func toGuest(r *Rules, m mapFDs) asm.Instructions {
	c := &code{}
	c.begin(m.lease)
	c.add(
		asm.LoadMem(asm.R1, asm.R6, skbMark, asm.Word),
		asm.JEq.Imm(asm.R1, Mark, "pass"),
	)
	c.loadVLAN()
	c.add(asm.JEq.Imm(asm.R1, int32(r.VLAN), "destination"))
	c.inTrunks(r, "drop")
	c.here("destination")
	c.add(
		asm.LoadMem(asm.R1, asm.RFP, ethernet, asm.Byte),
		asm.And.Imm(asm.R1, 1),
		asm.JNE.Imm(asm.R1, 0, "mine"), // multicast or broadcast
	)
	c.among(ethernet, r.macs(), "drop")
	c.here("mine")
	if r.Walled {
		c.filterInbound(r, m.peers)
	}
	c.limit(r, m.limit, limitEntering)
	if r.VLAN != 0 {
		c.loadVLAN()
		c.add(asm.JNE.Imm(asm.R1, int32(r.VLAN), "pass"))
		c.add(asm.Mov.Reg(asm.R1, asm.R6), asm.FnSkbVlanPop.Call(), asm.JNE.Imm(asm.R0, 0, "drop"))
	}
	c.here("pass")
	c.end(m.drops, "closed")
	return c.Instructions
}

// fromGuest builds the program for packets from the guest.
func fromGuest(r *Rules, m mapFDs) asm.Instructions {
	c := &code{}
	c.begin(m.lease)
	c.add(asm.LoadMem(asm.R1, asm.R6, skbTagged, asm.Word), asm.JEq.Imm(asm.R1, 0, "untagged"))
	c.inTrunks(r, "forged")
	c.here("untagged")
	// The kernel has taken one tag off. A switch that strips that one would obey the next.
	c.add(asm.LoadMem(asm.R1, asm.RFP, ethernet+12, asm.Half))
	for _, tag := range []uint16{typeVLAN, typeProviderVLAN, typeOldProviderVLAN} {
		c.add(asm.JEq.Imm(asm.R1, network(tag), "forged"))
	}
	c.among(ethernet+6, r.macs(), "forged")
	// Guests may not send switch control frames (01:80:c2:00:00:0x).
	c.unless(ethernet, []byte{0x01, 0x80, 0xc2, 0x00}, "sender")
	c.add(asm.LoadMem(asm.R1, asm.RFP, ethernet+4, asm.Byte), asm.JNE.Imm(asm.R1, 0, "sender"))
	c.add(asm.LoadMem(asm.R1, asm.RFP, ethernet+5, asm.Byte), asm.JLT.Imm(asm.R1, 0x10, "forged"))
	c.here("sender")
	c.add(asm.Mov.Imm(asm.R8, 14))
	c.ifType(typeARP, func() { c.arp(r) })
	if len(r.Addrs) > 0 {
		c.ifType(typeIPv4, func() {
			c.load(inner, 20, "forged")
			c.among(inner+12, r.sources(false), "forged")
			if r.DHCP {
				c.dhcp()
			}
		})
		c.ifType(typeIPv6, func() { c.ipv6(r) })
		c.ifType(typeRARP, func() {}) // QEMU announces a NIC with RARP
		c.add(asm.Ja.Label("forged"))
	}
	c.here("tag")
	c.limit(r, m.limit, limitLeaving)
	if r.VLAN != 0 {
		c.add(
			asm.LoadMem(asm.R1, asm.R6, skbTagged, asm.Word), asm.JNE.Imm(asm.R1, 0, "tagged"),
			asm.Mov.Reg(asm.R1, asm.R6),
			asm.Mov.Imm(asm.R2, network(typeVLAN)),
			asm.Mov.Imm(asm.R3, int32(r.VLAN)),
			asm.FnSkbVlanPush.Call(),
			asm.JNE.Imm(asm.R0, 0, "drop"),
		)
	}
	c.here("tagged")
	if r.Walled {
		c.remember(m.peers)
	}
	c.end(m.drops, "closed", "forged")
	return c.Instructions
}

// network converts a 16-bit number to network byte order.
func network(n uint16) int32 {
	return int32(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n)))
}

// ifType emits the checks for one EtherType. A frame that passes them proceeds to VLAN tagging.
func (c *code) ifType(frame uint16, checks func()) {
	other := c.label()
	c.add(asm.LoadMem(asm.R1, asm.RFP, ethernet+12, asm.Half), asm.JNE.Imm(asm.R1, network(frame), other))
	checks()
	c.add(asm.Ja.Label("tag"))
	c.here(other)
}

// arp checks that an ARP packet claims only the guest's own addresses.
func (c *code) arp(r *Rules) {
	c.load(inner, 28, "forged")
	c.among(inner+8, r.macs(), "forged")
	if len(r.Addrs) > 0 {
		c.among(inner+14, r.sources(false), "forged")
	}
}

// dhcp drops UDP packets to port 67, which the host answers itself.
func (c *code) dhcp() {
	c.add(asm.LoadMem(asm.R1, asm.RFP, inner+9, asm.Byte), asm.JNE.Imm(asm.R1, unix.IPPROTO_UDP, "tag"), asm.Mov.Imm(asm.R8, 14+20))
	c.load(inner, 4, "tag")
	c.add(asm.LoadMem(asm.R1, asm.RFP, inner+2, asm.Half), asm.JEq.Imm(asm.R1, network(67), "drop"))
}

// ipv6 checks the source address and the neighbour discovery messages that advertise addresses and
// routers. One extension header may precede the message; a packet with more is dropped.
func (c *code) ipv6(r *Rules) {
	c.load(inner, 40, "forged")
	c.among(inner+8, r.sources(true), "forged")
	c.add(asm.LoadMem(asm.R7, asm.RFP, inner+6, asm.Byte), asm.Mov.Imm(asm.R8, 14+40))
	options := []int32{nextHop, nextRouting, nextOptions}
	for _, next := range options {
		c.add(asm.JEq.Imm(asm.R7, next, "options"))
	}
	c.add(asm.Ja.Label("message"))
	c.here("options")
	c.load(inner, 2, "forged")
	c.add(asm.LoadMem(asm.R7, asm.RFP, inner, asm.Byte))
	for _, next := range options {
		c.add(asm.JEq.Imm(asm.R7, next, "forged"))
	}
	c.add(
		asm.LoadMem(asm.R1, asm.RFP, inner+1, asm.Byte), // header length in units of 8 bytes, excluding the first 8
		asm.LSh.Imm(asm.R1, 3), asm.Add.Imm(asm.R1, 8), asm.Add.Reg(asm.R8, asm.R1),
	)
	c.here("message")
	c.add(asm.JNE.Imm(asm.R7, nextICMP, "tag"))
	c.load(inner, 2, "forged")
	c.add(
		asm.LoadMem(asm.R1, asm.RFP, inner, asm.Byte),
		asm.JEq.Imm(asm.R1, routerAdvertisement, "forged"),
		asm.JEq.Imm(asm.R1, redirect, "forged"),
		asm.JNE.Imm(asm.R1, neighbourAdvertisement, "tag"),
	)
	c.load(inner, 24, "forged")
	c.among(inner+8, r.sources(true), "forged")
}
