// Package nic creates the host side of guests' bridged NICs.
//
// Each NIC gets a tap device with a NIC firewall (netplane/gate), and a DHCP responder if it has an
// IPv4 address. The tap disappears with the machine, so nothing needs cleaning up. QEMU's side and
// NAT interfaces are handled by vmhook/machine, and addresses are assigned by meta/state.
package nic

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/gate"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// TapName returns the name of the tap of a machine's NIC. Hosts that share a network namespace get
// different names, even while a VM migrates between them.
func TapName(dir, vm, card string) string {
	sum := sha256.Sum256([]byte(dir + "\x00" + vm + "\x00" + card))
	return "vm" + hex.EncodeToString(sum[:6])
}

// Tap creates a NIC's tap with its firewall. The tap is down and not on a bridge, and exists as
// long as any process has the file open. With multiQueue, Queue opens further queues.
func Tap(g *gate.Gate, name, vm string, card *pb.NIC, multiQueue bool) (*os.File, error) {
	rules, err := rulesOf(card)
	if err != nil {
		return nil, err
	}
	tap := &netlink.Tuntap{Name: name, Mode: netlink.TUNTAP_MODE_TAP, NonPersist: true, Queues: 1,
		Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR | netlink.TUNTAP_TUN_EXCL}
	if multiQueue {
		tap.Flags |= netlink.TUNTAP_MULTI_QUEUE
	}
	err = netlink.LinkAdd(tap)
	if old, there := netlink.LinkByName(name); err != nil && there == nil {
		// Left by an earlier QEMU of this VM, which is able to make a tap persistent.
		if err = netlink.LinkDel(old); err == nil {
			err = netlink.LinkAdd(tap)
		}
	}
	if err != nil {
		return nil, status.Errorf(status.IO, "NIC %s of VM %s: %w", card.Name, vm, err)
	}
	high := slices.Clone(rules.MAC)
	high[0] = 0xfe // a bridge adopts the lowest MAC address of its ports
	err = errors.Join(netlink.LinkSetHardwareAddr(tap, high), netlink.LinkSetAlias(tap, "cairn: "+card.Name+" of VM "+vm))
	if err == nil {
		err = g.Attach(tap.Index, rules)
	}
	if err != nil {
		return nil, fmt.Errorf("NIC %s of VM %s: %w", card.Name, vm, errors.Join(err, tap.Fds[0].Close()))
	}
	return tap.Fds[0], nil
}

func rulesOf(card *pb.NIC) (r gate.Rules, err error) {
	if r.MAC, err = net.ParseMAC(card.Mac); err != nil {
		return r, status.Errorf(status.Invalid, "NIC %s: %w", card.Name, err)
	}
	r.VLAN = uint16(card.Vlan)
	for _, text := range card.Addrs {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return r, status.Errorf(status.Invalid, "NIC %s: %w", card.Name, err)
		}
		r.Addrs = append(r.Addrs, p.Addr())
	}
	r.DHCP = dhcpConfig(card) != nil
	r.Walled = len(card.Allow) > 0
	for _, text := range card.Allow {
		if text == state.AllowNothing {
			continue
		}
		a, err := state.ParseAllow(text)
		if err != nil {
			return r, fmt.Errorf("NIC %s: %w", card.Name, err)
		}
		r.Allow = append(r.Allow, gate.Allow{Protocol: protocols[a.Protocol], First: a.First, Last: a.Last, From: a.From})
	}
	for _, text := range card.ExtraMacs {
		mac, err := net.ParseMAC(text)
		if err != nil {
			return r, status.Errorf(status.Invalid, "NIC %s: %w", card.Name, err)
		}
		r.ExtraMACs = append(r.ExtraMACs, mac)
	}
	for _, text := range card.Trunks {
		first, last, err := state.ParseTrunk(text)
		if err != nil {
			return r, fmt.Errorf("NIC %s: %w", card.Name, err)
		}
		r.Trunks = append(r.Trunks, gate.VLANRange{First: first, Last: last})
	}
	r.BytesPerSecond = card.BandwidthBytes
	return r, nil
}

var protocols = map[string]byte{"any": 0, "icmp": unix.IPPROTO_ICMP, "tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}

// Rule replaces the firewall rules of an existing tap.
func Rule(g *gate.Gate, name string, card *pb.NIC) error {
	rules, err := rulesOf(card)
	if err != nil {
		return err
	}
	tap, err := netlink.LinkByName(name)
	if err != nil {
		return status.Errorf(status.NotFound, "tap %s: %w", name, err)
	}
	return g.Attach(tap.Attrs().Index, rules)
}

// Join adds a tap to its bridge and brings it up. It is idempotent.
func Join(name string, card *pb.NIC) error {
	bridge, err := bridgeOf(card.Bridge)
	if err != nil {
		return err
	}
	if err := fits(card, bridge); err != nil {
		return err
	}
	tap, err := netlink.LinkByName(name)
	if err == nil && bridge.MTU != tap.Attrs().MTU { // otherwise the bridge's MTU would drop to the tap's
		err = netlink.LinkSetMTU(tap, bridge.MTU)
	}
	if err == nil { // keep the host from sending its own IPv6 traffic on the tap
		if err = netlink.LinkSetIP6AddrGenMode(tap, nl.IN6_ADDR_GEN_MODE_NONE); errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) {
			err = nil // no IPv6
		}
	}
	if err == nil {
		err = netlink.LinkSetMaster(tap, bridge)
	}
	if err == nil && bridge.VlanFiltering != nil && *bridge.VlanFiltering {
		err = addVLANs(tap, bridge, card)
	}
	if err == nil {
		err = netlink.LinkSetUp(tap)
	}
	if err != nil {
		return status.Errorf(status.IO, "cannot add tap %s to bridge %s: %w", name, card.Bridge, err)
	}
	return nil
}

// addVLANs lets a bridge that filters VLANs pass those of a NIC, with their tags. The firewall adds and
// removes the tag of the NIC's own VLAN, and drops the VLANs that the NIC no longer has.
func addVLANs(tap netlink.Link, bridge *netlink.Bridge, card *pb.NIC) error {
	rules, err := rulesOf(card)
	if err != nil {
		return err
	}
	untagged := uint16(0) // the VLAN in which the bridge carries the frames of a NIC without one
	if rules.VLAN != 0 {
		rules.Trunks = append(rules.Trunks, gate.VLANRange{First: rules.VLAN, Last: rules.VLAN})
	} else if bridge.VlanDefaultPVID != nil {
		untagged = *bridge.VlanDefaultPVID
	}
	for _, t := range rules.Trunks {
		for id := t.First; id <= t.Last && err == nil; id++ {
			if id != untagged {
				err = netlink.BridgeVlanAdd(tap, id, false, false, false, true)
			}
		}
	}
	return err
}

// Fits returns an error unless this host's bridge can carry a NIC.
func Fits(card *pb.NIC) error {
	bridge, err := bridgeOf(card.Bridge)
	if err != nil {
		return err
	}
	return fits(card, bridge)
}

func fits(card *pb.NIC, bridge *netlink.Bridge) error {
	if int(card.Mtu) > bridge.MTU {
		return status.Errorf(status.Unsupported, "NIC %s has an MTU of %d, and this host's bridge %s only %d: raise the bridge's, or lower the NIC's with `cairn vm nic set`",
			card.Name, card.Mtu, card.Bridge, bridge.MTU)
	}
	return nil
}

func bridgeOf(name string) (*netlink.Bridge, error) {
	l, err := netlink.LinkByName(name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil, status.Errorf(status.NotFound, "this host's configuration allows VMs on bridge %s, which does not exist: create it with `ip link add %s type bridge`", name, ids.ShellWord(name))
	}
	if err != nil {
		return nil, status.Errorf(status.IO, "bridge %s: %w", name, err)
	}
	if b, is := l.(*netlink.Bridge); is {
		return b, nil
	}
	return nil, status.Errorf(status.Invalid, "%s is a %s, not a bridge", name, l.Type())
}

// VHost opens /dev/vhost-net, with which the kernel forwards packets between a tap and a guest. It
// returns nil if that is unavailable, and QEMU then forwards them.
func VHost() *os.File {
	f, err := os.OpenFile("/dev/vhost-net", os.O_RDWR, 0)
	if err != nil {
		return nil
	}
	return f
}

// Stat returns a tap's traffic counters from the guest's point of view.
func Stat(name string, card *pb.NIC) (*pb.NICState, error) {
	s := &pb.NICState{Nic: card, Tap: name}
	tap, err := netlink.LinkByName(name)
	if err != nil {
		return s, status.Errorf(status.NotFound, "tap %s: %w", name, err)
	}
	if n := tap.Attrs().Statistics; n != nil {
		s.RxBytes, s.RxPackets, s.TxBytes, s.TxPackets = n.TxBytes, n.TxPackets, n.RxBytes, n.RxPackets
	}
	d, err := gate.DropsOf(tap.Attrs().Index)
	if s.Forged, s.Closed = d.Forged, d.Closed; err == nil && card.BandwidthBytes != 0 {
		s.Limited, err = gate.LimitedOf(tap.Attrs().Index)
	}
	return s, err
}
