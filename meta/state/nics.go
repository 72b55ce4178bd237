// This file validates the NICs of VMs and assigns their names, MACs and IP addresses.

package state

import (
	"crypto/sha256"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// UserMode takes the place of the bridge name for a NIC that uses user-mode NAT.
const UserMode = ":user"

// NoAddress requests that a NIC gets no IP address.
const NoAddress = "none"

// Limits of a VM's NICs.
const (
	nicsMax     = 8
	addrsMax    = 16 // per NIC
	forwardsMax = 16 // per NIC
)

// nicNames are the possible names of a VM's NICs. The name fixes the slot in which the guest finds
// the NIC after each start (package vmhook/machine).
var nicNames = [nicsMax]string{"nic0", "nic1", "nic2", "nic3", "nic4", "nic5", "nic6", "nic7"}

// Bridges returns the bridges that a VM's host must have.
func Bridges(vm *pb.VM) (out []string) {
	for _, n := range vm.GetNics() {
		if !slices.Contains(out, n.Bridge) {
			out = append(out, n.Bridge)
		}
	}
	return out
}

// WithoutBridge explains why a host cannot provide a NIC on a bridge. The result continues a
// sentence whose subject is the host.
func WithoutBridge(bridge string) string {
	if bridge == UserMode {
		return "does not allow NAT interfaces (user_nics in its configuration)"
	}
	return "has no bridge " + bridge + " for VMs (bridges in its configuration)"
}

// CheckBridge validates a bridge name.
func CheckBridge(name string) error {
	if name == "" || len(name) > 15 || name == "." || name == ".." || strings.ContainsAny(name, "/: \t\n\x00") {
		return status.Errorf(status.Invalid, "%q is not a valid bridge name", name)
	}
	return nil
}

// checkLink validates a bridge and VLAN.
func checkLink(bridge string, vlan uint32) error {
	if bridge == UserMode && vlan == 0 {
		return nil
	}
	if err := CheckBridge(bridge); err != nil {
		return err
	}
	if vlan > vlanMax {
		return status.Errorf(status.Invalid, "invalid VLAN %d: use 1 to %d", vlan, vlanMax)
	}
	return nil
}

// setNICs validates and completes a VM's NICs. The VM keeps the addresses that it already had.
// setNICs does not write to the state.
func (a *apply) setNICs(old, vm *pb.VM) error {
	if len(vm.Nics) > nicsMax {
		return status.Errorf(status.TooBig, "VM %s has %d NICs, and the limit is %d", vm.Name, len(vm.Nics), nicsMax)
	}
	names, taken := map[string]bool{}, map[string]bool{}
	for _, n := range vm.Nics {
		if n.Name != "" && (!slices.Contains(nicNames[:], n.Name) || names[n.Name]) {
			return status.Errorf(status.Invalid, "VM %s: NIC name %q is invalid or already in use: use %s to %s", vm.Name, n.Name, nicNames[0], nicNames[nicsMax-1])
		}
		names[n.Name] = n.Name != ""
	}
	for _, n := range vm.Nics {
		if n.Name == "" {
			n.Name = nicNames[slices.IndexFunc(nicNames[:], func(name string) bool { return !names[name] })] // one is free, because there are no more NICs than names
			names[n.Name] = true
		}
		was := nicNamed(old, n.Name)
		err := a.setNIC(vm, n, was, taken)
		if err == nil {
			err = a.setNICSettings(vm, n, was)
		}
		if err != nil {
			return fmt.Errorf("NIC %s of VM %s: %w", n.Name, vm.Name, err)
		}
	}
	a.markSeed(old, vm)
	return nil
}

func nicNamed(vm *pb.VM, name string) *pb.NIC {
	for _, n := range vm.GetNics() {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// setNIC is setNICs for one NIC. was is its previous definition, and taken holds the MACs and
// addresses of the NICs before it.
func (a *apply) setNIC(vm *pb.VM, n, was *pb.NIC, taken map[string]bool) error {
	if err := checkLink(n.Bridge, n.Vlan); err != nil {
		return err
	}
	if err := a.checkAllow(n); err != nil {
		return err
	}
	n.Slot = ""
	if n.Bridge != UserMode && len(n.Forwards) > 0 || len(n.Forwards) > forwardsMax {
		return status.Errorf(status.Invalid, "only NAT interfaces can have forwarded ports, and at most %d", forwardsMax)
	}
	if err := a.setMAC(vm, n, taken); err != nil {
		return err
	}
	if n.Bridge == UserMode {
		if len(n.Addrs) > 0 {
			return status.Errorf(status.Invalid, "a NAT interface always has the address 10.0.2.15")
		}
		return nil
	}
	if sameLink(was, n) && slices.Equal(was.Addrs, n.Addrs) {
		n.Network, n.Gateways, n.Dns = was.Network, was.Gateways, was.Dns
		for _, addr := range n.Addrs {
			taken[addr] = true
		}
		return nil
	}
	return a.setAddrs(vm, n, networkAt(a.kv, n.Bridge, n.Vlan), taken)
}

// setMAC gives a NIC a unique MAC. Generated MACs are derived from the cluster's name, so they
// differ between clusters that share a network segment.
func (a *apply) setMAC(vm *pb.VM, n *pb.NIC, taken map[string]bool) error {
	for try := uint64(0); n.Mac == ""; try++ {
		sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%s\x00%d\x00%d", ClusterID(a.kv), vm.Name, n.Name, a.now, try))
		mac := net.HardwareAddr(append([]byte{0x02}, sum[:5]...)).String() // locally administered
		if a.kv.Get(key(tCard, mac)) == nil && !taken[mac] {
			n.Mac = mac
		}
	}
	mac, err := canonicalMAC(n.Mac)
	if err != nil {
		return err
	}
	n.Mac = mac
	if by := string(a.kv.Get(key(tCard, n.Mac))); by != "" && by != vm.Name {
		return status.Errorf(status.Exists, "%s already has a NIC with the MAC %s", a.asKnownTo(vm, by), n.Mac)
	}
	if taken[n.Mac] {
		return status.Errorf(status.Invalid, "two NICs have the MAC %s", n.Mac)
	}
	taken[n.Mac] = true
	return nil
}

// asKnownTo returns how to refer to another VM in an error about vm. It hides the names of other
// tenants' VMs.
func (a *apply) asKnownTo(vm *pb.VM, other string) string {
	if own := vm.GetNeeds().GetTenant(); own != "" && VMByName(a.kv, other).GetNeeds().GetTenant() != own {
		return "another VM"
	}
	return "VM " + other
}

// setAddrs gives a NIC the requested addresses, or else one from each subnet.
func (a *apply) setAddrs(vm *pb.VM, n *pb.NIC, network *pb.Network, taken map[string]bool) error {
	var nets []subnet
	n.Network, n.Gateways, n.Dns = "", nil, nil
	if network != nil {
		nets, _ = subnetsOf(network) // validated at creation
		n.Network, n.Gateways, n.Dns = network.Name, network.Gateways, network.Dns
	}
	ask := n.Addrs
	n.Addrs = nil
	switch {
	case len(ask) > addrsMax:
		return status.Errorf(status.TooBig, "too many addresses: %d (the limit is %d)", len(ask), addrsMax)
	case slices.Equal(ask, []string{NoAddress}):
		n.Network, n.Gateways, n.Dns = "", nil, nil
		return nil
	case len(ask) == 0:
		for _, s := range nets {
			addr := fromMAC(s, n.Mac)
			if !addr.IsValid() || a.kv.Get(addrKey(network.Name, addr)) != nil {
				var err error
				if addr, err = a.freeAddr(network, s, taken); err != nil {
					return err
				}
			}
			ask = append(ask, addr.String())
		}
	}
	for _, text := range ask {
		p, err := withPrefixLength(text, nets)
		if err != nil {
			return err
		}
		addr := p.Addr()
		if slices.Contains(n.Gateways, addr.String()) {
			return status.Errorf(status.Invalid, "%s is the gateway of network %s", addr, network.Name)
		}
		if network != nil {
			if by := string(a.kv.Get(addrKey(network.Name, addr))); by != "" && by != vm.Name {
				return status.Errorf(status.Exists, "%s already has %s", a.asKnownTo(vm, by), addr)
			}
		}
		if taken[p.String()] {
			return status.Errorf(status.Invalid, "address %s is listed twice", addr)
		}
		taken[p.String()] = true
		n.Addrs = append(n.Addrs, p.String())
	}
	return nil
}

// fromMAC returns the address that a guest derives by SLAAC when a router advertises the subnet
// (RFC 4291, appendix A). It returns the zero Addr if the subnet is not suitable for that.
func fromMAC(s subnet, mac string) netip.Addr {
	m, err := net.ParseMAC(mac)
	if err != nil || !s.whole || s.Addr().Is4() || s.Bits() != 64 {
		return netip.Addr{}
	}
	b := s.Addr().As16()
	copy(b[8:], []byte{m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5]})
	return netip.AddrFrom16(b)
}

// withPrefixLength parses an address and, if it has no prefix length, adds that of its subnet.
func withPrefixLength(text string, nets []subnet) (netip.Prefix, error) {
	if p, err := netip.ParsePrefix(text); err == nil && hostAddr(p.Addr()) {
		return p, nil
	}
	addr, err := netip.ParseAddr(text)
	if err != nil || !hostAddr(addr) {
		return netip.Prefix{}, status.Errorf(status.Invalid, "%q is not a valid unicast IP address", text)
	}
	for _, s := range nets {
		if s.Contains(addr) {
			return netip.PrefixFrom(addr, s.Bits()), nil
		}
	}
	return netip.Prefix{}, status.Errorf(status.Invalid, "%s is not in a known subnet: add its prefix length, as in %s/24, or create a network with `cairn vm network set`", addr, addr)
}

// hostAddr reports whether an address can be assigned to a machine.
func hostAddr(a netip.Addr) bool {
	return !a.Is4In6() && a.Zone() == "" && !a.IsUnspecified() && !a.IsMulticast() && !a.IsLoopback()
}

func addrKey(network string, addr netip.Addr) []byte {
	b := addr.As16()
	return key(tAddress, network, "\x00", b[:])
}

// freeAddr returns the first unassigned address of a subnet. The index is sorted by address, so the
// search ends at the first gap.
func (a *apply) freeAddr(n *pb.Network, s subnet, taken map[string]bool) (netip.Addr, error) {
	for _, r := range s.ranges {
		next := r.first
		skip := func() { // skip gateways and the addresses of this VM's other NICs
			for slices.Contains(n.Gateways, next.String()) || taken[netip.PrefixFrom(next, s.Bits()).String()] {
				next = next.Next()
			}
		}
		skip()
		a.kv.Scan(key(tAddress, n.Name, "\x00"), addrKey(n.Name, next), func(k, _ []byte) bool {
			used, _ := netip.AddrFromSlice(k[len(k)-16:])
			if used = used.Unmap(); used == next {
				next = next.Next()
				skip()
				return true
			}
			return used.Less(next)
		})
		if !r.last.Less(next) && next.IsValid() {
			return next, nil
		}
	}
	return netip.Addr{}, status.Errorf(status.NoSpace, "network %s has no free address in %s: extend its range, or specify an address with ip=", n.Name, s.Prefix)
}

// indexNICs adds the MACs and addresses of a VM's NICs to the indexes, or removes them.
func (a *apply) indexNICs(vm *pb.VM, on bool) {
	if FormatOf(a.kv) < 6 { // an older leader may have stored NICs without knowing them
		return
	}
	note := func(k []byte) {
		if on {
			a.kv.Set(k, []byte(vm.Name))
		} else {
			a.kv.Delete(k)
		}
	}
	for _, n := range vm.GetNics() {
		note(key(tCard, n.Mac))
		for _, text := range n.Addrs {
			if p, err := netip.ParsePrefix(text); err == nil && n.Network != "" {
				note(addrKey(n.Network, p.Addr()))
			}
		}
	}
}

// nics restricts tenant users to their tenant's networks, and to addresses in those networks'
// ranges.
func (s scope) nics(vm *pb.VM) error {
	old := VMByName(s.kv, vm.GetName())
	for _, n := range vm.GetNics() {
		was := nicNamed(old, n.Name)
		same, net := sameLink(was, n), networkAt(s.kv, n.Bridge, n.Vlan)
		if err := CheckTenantNIC(s.tenant, n, was, net); err != nil {
			return err
		}
		if same && was.Mac == n.Mac && slices.Equal(was.Addrs, n.Addrs) {
			continue
		}
		if !slices.Contains(net.GetTenants(), s.tenant) {
			return s.adminOnly("adding a NIC on this network")
		}
		if n.Mac != "" && (!same || was.Mac != n.Mac) {
			return s.adminOnly("choosing a NIC's MAC")
		}
		if !slices.ContainsFunc(n.Addrs, func(text string) bool { return !inRanges(net, text) }) {
			continue
		}
		return s.adminOnly("choosing an address outside the network's ranges")
	}
	return nil
}

// inRanges reports whether an address is in the ranges from which a network assigns addresses.
func inRanges(n *pb.Network, text string) bool {
	addr, err := netip.ParseAddr(text)
	nets, _ := subnetsOf(n) // validated at creation
	return err == nil && slices.ContainsFunc(nets, func(s subnet) bool {
		return slices.ContainsFunc(s.ranges, func(r addrRange) bool { return !addr.Less(r.first) && !r.last.Less(addr) })
	})
}
