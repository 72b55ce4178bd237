// This file attaches the NIC firewall to a tap device and reads its drop counters.

package gate

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// Rules configures the firewall of one NIC.
type Rules struct {
	MAC       net.HardwareAddr   // the guest's MAC address
	ExtraMACs []net.HardwareAddr // the only others that it may use

	// Addrs lists the IP addresses that the guest may send from and answer for, in addition to
	// 0.0.0.0, :: and the link-local addresses derived from its MACs. If it is empty, the guest may
	// use any address, as a router must, and only its MACs are checked.
	Addrs []netip.Addr

	VLAN uint16 // 1 to 4094; 0: untagged

	// Trunks are further VLANs, whose frames keep their tags in the guest. All other rules apply to
	// them too.
	Trunks []VLANRange

	// BytesPerSecond limits the traffic in each direction (see limit.go); 0: no limit.
	BytesPerSecond uint64

	// DHCP means that the host answers the guest's DHCP requests on the tap, and the requests are
	// not forwarded. It requires Addrs.
	DHCP bool

	// Walled blocks all inbound connections except those listed in Allow (see inbound.go).
	Walled bool
	Allow  []Allow
}

// VLANRange is an inclusive range of VLAN IDs.
type VLANRange struct{ First, Last uint16 }

// Mark (SO_MARK) identifies packets that the host sends to a guest through its tap. They carry no
// VLAN tag.
const Mark = 0xca124

// Limits of a NIC, which bound the length of its programs.
const (
	addrsMax  = 32
	macsMax   = 16
	trunksMax = 32
)

// macs returns all MAC addresses of the guest.
func (r *Rules) macs() (all [][]byte) {
	for _, m := range append([]net.HardwareAddr{r.MAC}, r.ExtraMACs...) {
		all = append(all, m)
	}
	return all
}

func (r *Rules) check() error {
	for _, m := range r.macs() {
		if len(m) != 6 || m[0]&1 != 0 {
			return status.Errorf(status.Invalid, "%q is not a valid MAC address for a NIC", net.HardwareAddr(m))
		}
	}
	for _, t := range r.Trunks {
		if t.First == 0 || t.Last < t.First || t.Last > 4094 || t.First <= r.VLAN && r.VLAN <= t.Last {
			return status.Errorf(status.Invalid, "VLANs %d to %d are not a valid trunk of a NIC on VLAN %d", t.First, t.Last, r.VLAN)
		}
	}
	switch {
	case len(r.ExtraMACs) > macsMax || len(r.Trunks) > trunksMax:
		return status.Errorf(status.Invalid, "the NIC has more than %d extra MAC addresses or %d VLAN ranges", macsMax, trunksMax)
	case r.VLAN > 4094:
		return status.Errorf(status.Invalid, "%d is not a valid VLAN ID: the range is 1 to 4094", r.VLAN)
	case len(r.Allow) > allowMax:
		return status.Errorf(status.Invalid, "the NIC has %d firewall rules, the limit is %d", len(r.Allow), allowMax)
	case len(r.Addrs) > addrsMax:
		return status.Errorf(status.Invalid, "the NIC has %d addresses, the limit is %d", len(r.Addrs), addrsMax)
	}
	return nil
}

// sources returns the source addresses of one family that the guest may use.
func (r *Rules) sources(v6 bool) (own [][]byte) {
	for _, a := range r.Addrs {
		if a = a.Unmap(); a.Is6() == v6 {
			own = append(own, a.AsSlice())
		}
	}
	if !v6 {
		return append(own, make([]byte, 4))
	}
	for _, m := range r.macs() {
		own = append(own, []byte{0xfe, 0x80, 8: m[0] ^ 2, 9: m[1], 10: m[2], 11: 0xff, 12: 0xfe, 13: m[3], 14: m[4], 15: m[5]})
	}
	return append(own, make([]byte, 16))
}

// mapFDs are the descriptors of the maps that a tap's programs use.
type mapFDs struct{ lease, drops, peers, limit int }

// direction describes one of the two programs on a tap.
type direction struct {
	name   string // the program's name
	code   func(r *Rules, m mapFDs) asm.Instructions
	tcx    ebpf.AttachType
	clsact uint32
}

// Packets sent by the guest are ingress from the tap's point of view.
var directions = []direction{
	{"cairn_leaving", fromGuest, ebpf.AttachTCXIngress, netlink.HANDLE_MIN_INGRESS},
	{"cairn_entering", toGuest, ebpf.AttachTCXEgress, netlink.HANDLE_MIN_EGRESS},
}

// dropsName names the map that holds a tap's Drops.
const dropsName = "cairn_drops"

// Attach installs the firewall on a tap in the caller's network namespace, replacing any earlier
// lease map and rules. The firewall stays until the tap is deleted. Call Attach before bringing the
// tap up.
func (g *Gate) Attach(ifindex int, r Rules) error { return g.attach(ifindex, r, attachAny) }

func (g *Gate) attach(ifindex int, r Rules, to func(int, direction, *ebpf.Program) error) (err error) {
	if err := r.check(); err != nil {
		return err
	}
	drops, err := keptMap(ifindex, dropsName, 16)
	if err != nil {
		return status.Errorf(status.IO, "NIC firewall: %w", err)
	}
	defer func() { err = errors.Join(err, drops.Close()) }()
	peers, err := newPeers()
	if err != nil {
		return status.Errorf(status.IO, "NIC firewall: %w", err)
	}
	defer func() { err = errors.Join(err, peers.Close()) }()
	limit, err := keptMap(ifindex, limitName, limitBytes)
	if err != nil {
		return status.Errorf(status.IO, "NIC firewall: %w", err)
	}
	defer func() { err = errors.Join(err, limit.Close()) }()
	for _, d := range directions {
		p, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: d.name, Type: ebpf.SchedCLS, License: "Apache-2.0", Instructions: d.code(&r, mapFDs{g.lease.FD(), drops.FD(), peers.FD(), limit.FD()})})
		if err == nil {
			err = errors.Join(to(ifindex, d, p), p.Close())
		}
		if err != nil {
			return status.Errorf(status.IO, "NIC firewall: %w", err)
		}
	}
	return nil
}

// keptMap returns a map of one value that outlasts a change of a tap's rules.
func keptMap(ifindex int, name string, valueBytes uint32) (*ebpf.Map, error) {
	m, err := mapOf(ifindex, name)
	if err != nil || m != nil {
		return m, err
	}
	return ebpf.NewMap(&ebpf.MapSpec{Name: name, Type: ebpf.Array, KeySize: 4, ValueSize: valueBytes, MaxEntries: 1})
}

// attachAny uses TCX where the kernel has it (6.6 and later), and clsact otherwise.
func attachAny(ifindex int, d direction, p *ebpf.Program) error {
	err := attachTCX(ifindex, d, p)
	if errors.Is(err, ebpf.ErrNotSupported) || errors.Is(err, unix.EINVAL) {
		return attachClsact(ifindex, d, p)
	}
	return err
}

func attachTCX(ifindex int, d direction, p *ebpf.Program) error {
	at := link.Head()
	old, err := attached(ifindex, d)
	if err != nil {
		return err
	}
	if old != nil {
		at = link.ReplaceProgram(old)
	}
	// Do not use a BPF link, which would be detached when this process exits.
	err = link.RawAttachProgram(link.RawAttachProgramOptions{Target: ifindex, Program: p, Attach: d.tcx, Anchor: at})
	if old != nil {
		err = errors.Join(err, old.Close())
	}
	return err
}

func attachClsact(ifindex int, d direction, p *ebpf.Program) error {
	err := netlink.QdiscAdd(&netlink.Clsact{LinkIndex: ifindex, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT})
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return err
	}
	return netlink.FilterReplace(&netlink.BpfFilter{
		LinkIndex: ifindex, Parent: d.clsact, Handle: 1, Priority: 1, Protocol: unix.ETH_P_ALL,
		Fd: p.FD(), Name: d.name, DirectAction: true,
	})
}

// attached returns a tap's program for one direction, or nil if it has none.
func attached(ifindex int, d direction) (*ebpf.Program, error) {
	var ids []ebpf.ProgramID
	found, err := link.QueryPrograms(link.QueryOptions{Target: ifindex, Attach: d.tcx})
	switch {
	case err == nil:
		for _, p := range found.Programs {
			ids = append(ids, p.ID)
		}
	case !errors.Is(err, ebpf.ErrNotSupported) && !errors.Is(err, unix.EINVAL):
		return nil, err
	}
	filters, err := netlink.FilterList(&netlink.Device{Index: ifindex}, d.clsact)
	if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) { // no qdisc, no filters
		return nil, err
	}
	for _, f := range filters {
		if b, ok := f.(*netlink.BpfFilter); ok {
			ids = append(ids, ebpf.ProgramID(b.Id))
		}
	}
	for _, id := range ids {
		p, err := ebpf.NewProgramFromID(id)
		if err != nil {
			return nil, err
		}
		info, err := p.Info()
		if err == nil && info.Name == d.name {
			return p, nil
		}
		if err = errors.Join(err, p.Close()); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// Drops counts the packets, in both directions, that a NIC's firewall has dropped since the tap was
// created.
type Drops struct {
	Closed uint64 // dropped because the host's lease had expired
	Forged uint64 // dropped because the source address was spoofed
}

// DropsOf returns a tap's drop counters, or zero if the tap has no firewall.
func DropsOf(ifindex int) (d Drops, err error) {
	m, err := mapOf(ifindex, dropsName)
	if err != nil || m == nil {
		return d, err
	}
	return d, errors.Join(m.Lookup(uint32(0), &d), m.Close())
}

// mapOf returns a map of a tap's firewall, or nil.
func mapOf(ifindex int, name string) (*ebpf.Map, error) {
	p, err := attached(ifindex, directions[0])
	if err != nil || p == nil {
		return nil, err
	}
	info, err := p.Info()
	if err = errors.Join(err, p.Close()); err != nil {
		return nil, err
	}
	ids, _ := info.MapIDs()
	for _, id := range slices.Backward(ids) {
		if m, err := find(id, name); m != nil || err != nil {
			return m, err
		}
	}
	return nil, nil
}
