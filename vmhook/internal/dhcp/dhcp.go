// Package dhcp builds DHCP replies for a guest (RFC 2131, RFC 2132; IPv4 only).
//
// Answer takes an Ethernet frame from the guest and returns the reply with the address of its NIC.
// The package handles one NIC at a time, allocates nothing and keeps no leases, because addresses
// are assigned permanently in the metadata.
package dhcp

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
)

// Card is the configuration of the NIC that is sent to the guest.
type Card struct {
	MAC     net.HardwareAddr
	Addr    netip.Prefix // IPv4
	Gateway netip.Addr   // none: the zero Addr
	DNS     []netip.Addr // only IPv4 servers are sent
	MTU     uint16       // 0: not sent

	// For network boot: a TFTP server's IPv4 address, and a file name of at most 127 bytes or "".
	BootServer netip.Addr
	BootFile   string
}

// The layout of a frame, with the offsets of its parts. All numbers are big-endian.
//
//	 0 Ethernet     6 destination, 6 source, 2 type
//	14 IPv4         20 without options
//	34 UDP          2 source port, 2 destination port, 2 length, 2 checksum
//	42 BOOTP        1 operation … 4 transaction at 4, 2 flags at 10, 4 client's address at 12,
//	                4 "your" address at 16, 4 server's address at 20, 16 client's MAC at 28,
//	                128 boot file at 108
//	278 options     4 magic, then code, length, value …, 255
const (
	atIP, atUDP, atBOOTP, atOptions = 14, 34, 42, 278

	serverPort, clientPort = 67, 68

	request, reply = 1, 2

	magic = 0x63825363
)

// Option codes and message types.
const (
	optMask, optRouter, optDNS, optMTU, optWanted      = 1, 3, 6, 26, 50
	optLease, optKind, optServer, optEnd, optPad  byte = 51, 53, 54, 255, 0

	optRoutes = 121

	discover, offer, ask, ack, nak = 1, 2, 3, 5, 6
)

// infiniteLease is the lease time that never expires.
const infiniteLease = 0xffffffff

// noGateway is the server address used if the network has no gateway.
var noGateway = netip.AddrFrom4([4]byte{169, 254, 169, 254})

// Answer returns the reply to a guest's frame, or nil if none is due.
func Answer(frame []byte, c *Card) []byte {
	if len(frame) < atOptions+4 || binary.BigEndian.Uint16(frame[12:]) != 0x0800 || frame[atIP] != 0x45 || frame[atIP+9] != 17 ||
		binary.BigEndian.Uint16(frame[atUDP+2:]) != serverPort || frame[atBOOTP] != request ||
		binary.BigEndian.Uint32(frame[atOptions:]) != magic || !slices.Equal(frame[atBOOTP+28:atBOOTP+34], c.MAC) {
		return nil
	}
	server := c.Gateway
	if !server.Is4() {
		server = noGateway
	}
	opts := options(frame[atOptions+4:])
	kind, own := byte(0), c.Addr.Addr().AsSlice()
	if k := opts[optKind]; len(k) == 1 {
		kind = k[0]
	}
	switch kind {
	case discover:
		kind = offer
	case ask:
		wanted := opts[optWanted]
		if wanted == nil { // the client is renewing its address
			wanted = frame[atBOOTP+12 : atBOOTP+16]
		}
		if s := opts[optServer]; s != nil && !slices.Equal(s, server.AsSlice()) {
			return nil // the client chose another server's offer
		}
		if kind = ack; !slices.Equal(wanted, own) {
			kind = nak
		}
	default:
		return nil
	}
	return c.frame(frame, kind, server)
}

// options parses a message's options up to the end option or the first malformed one.
func options(b []byte) map[byte][]byte {
	out := map[byte][]byte{}
	for len(b) > 0 && b[0] != optEnd {
		if b[0] == optPad {
			b = b[1:]
			continue
		}
		if len(b) < 2 || len(b) < 2+int(b[1]) {
			break
		}
		out[b[0]] = b[2 : 2+int(b[1])]
		b = b[2+int(b[1]):]
	}
	return out
}

// frame builds a reply of the given type. It is a broadcast, because the guest may not know its
// address yet.
func (c *Card) frame(to []byte, kind byte, server netip.Addr) []byte {
	f := make([]byte, atOptions, 400)
	copy(f, []byte{255, 255, 255, 255, 255, 255, 0x02, 0, 0, 0, 0, 1, 0x08, 0})
	boot := f[atBOOTP:]
	copy(boot, []byte{reply, 1, 6, 0})
	copy(boot[4:], to[atBOOTP+4:atBOOTP+8])      // transaction
	copy(boot[10:12], to[atBOOTP+10:atBOOTP+12]) // flags
	copy(boot[28:44], to[atBOOTP+28:atBOOTP+44])
	f = binary.BigEndian.AppendUint32(f, magic)
	f = append(f, optKind, 1, kind, optServer, 4)
	f = append(f, server.AsSlice()...)
	if kind != nak {
		copy(boot[16:], c.Addr.Addr().AsSlice())
		if c.BootFile != "" {
			copy(boot[20:24], c.BootServer.AsSlice())
			copy(boot[108:235], c.BootFile)
		}
		f = append(f, optLease, 4)
		f = binary.BigEndian.AppendUint32(f, infiniteLease)
		f = append(f, optMask, 4)
		f = append(f, net.CIDRMask(c.Addr.Bits(), 32)...)
		f = c.appendOptional(f)
	}
	f = append(f, optEnd)
	ip := f[atIP:atUDP]
	copy(ip, []byte{0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17})
	binary.BigEndian.PutUint16(ip[2:], uint16(len(f)-atIP))
	copy(ip[12:], server.AsSlice())
	copy(ip[16:], []byte{255, 255, 255, 255})
	binary.BigEndian.PutUint16(ip[10:], checksum(ip))
	binary.BigEndian.PutUint16(f[atUDP:], serverPort)
	binary.BigEndian.PutUint16(f[atUDP+2:], clientPort)
	binary.BigEndian.PutUint16(f[atUDP+4:], uint16(len(f)-atUDP)) // the UDP checksum may be 0 in IPv4
	return f
}

// dnsMax limits the number of name servers sent.
const dnsMax = 8

// appendOptional appends the options that not every NIC has.
func (c *Card) appendOptional(f []byte) []byte {
	if c.Gateway.Is4() {
		f = append(append(f, optRouter, 4), c.Gateway.AsSlice()...)
	}
	if gw := c.Gateway.AsSlice(); c.Gateway.Is4() && !c.Addr.Contains(c.Gateway) { // RFC 3442: a route to it on the link, then the default route
		f = slices.Concat(f, []byte{optRoutes, 14, 32}, gw, []byte{0, 0, 0, 0, 0}, gw)
	}
	var dns []byte
	for _, d := range c.DNS[:min(len(c.DNS), dnsMax)] {
		if d.Is4() {
			dns = append(dns, d.AsSlice()...)
		}
	}
	if len(dns) > 0 {
		f = append(append(f, optDNS, byte(len(dns))), dns...)
	}
	if c.MTU > 0 {
		f = binary.BigEndian.AppendUint16(append(f, optMTU, 2), c.MTU)
	}
	return f
}

func checksum(b []byte) uint16 {
	sum := uint32(0)
	for i := 0; i < len(b); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	for sum > 0xffff {
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}
