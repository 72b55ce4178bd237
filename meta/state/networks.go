package state

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements VM networks, which assign addresses to NICs. A NIC belongs to the network of
// its bridge and VLAN, however it was specified. This file and nics.go use these tables in addition
// to those in schema.go:
//
//	N name                  pb.Network
//	A name 0 address(16)    name of the VM that has the address
//	C mac                   name of the VM that has the MAC
const (
	tNetwork = 'N'
	tAddress = 'A'
	tCard    = 'C'
)

// MaxNetworks limits the number of networks, all of which are scanned for each new NIC.
const MaxNetworks = 4096

// Networks returns all networks, ordered by name.
func Networks(kv KV) []*pb.Network { return all[pb.Network](kv, key(tNetwork), nil, 0) }

// networkAt returns the network of a bridge and VLAN, or nil.
func networkAt(kv KV, bridge string, vlan uint32) *pb.Network {
	for _, n := range Networks(kv) {
		if n.Bridge == bridge && n.Vlan == vlan {
			return n
		}
	}
	return nil
}

func (a *apply) putNetwork(op *pb.PutNetwork) (*pb.Result, error) {
	n := op.GetNetwork()
	err := CheckNetwork(n)
	if FormatOf(a.kv) >= NICSettingsFormat {
		err = cmp.Or(err, checkLimits(n.GetMtu(), n.GetBandwidthBytes()))
	} else if err == nil {
		err = checkGatewaysInside(n)
	}
	if err != nil {
		return nil, err
	}
	old := one[pb.Network](a.kv, key(tNetwork, n.Name))
	other := networkAt(a.kv, n.Bridge, n.Vlan)
	switch {
	case other != nil && other.Name != n.Name:
		return nil, status.Errorf(status.Exists, "network %s already uses %s: change it with `cairn vm network set %s`", other.Name, describeLink(n.Bridge, n.Vlan), other.Name)
	case old == nil && len(Networks(a.kv)) >= MaxNetworks:
		return nil, status.Errorf(status.TooBig, "the limit of %d networks has been reached", MaxNetworks)
	case old != nil && (old.Bridge != n.Bridge || old.Vlan != n.Vlan) && a.vmOn(old) != "":
		return nil, status.Errorf(status.Held, "VM %s has an address in network %s, so the network must stay on %s", a.vmOn(old), old.Name, describeLink(old.Bridge, old.Vlan))
	}
	if err := a.checkNameFree("network", n.Name, old != nil); err != nil {
		return nil, err
	}
	put(a.kv, key(tNetwork, n.Name), n)
	if !proto.Equal(old, n) {
		a.event("network %s: %s, %s", n.Name, describeLink(n.Bridge, n.Vlan), strings.Join(n.Subnets, ", "))
	}
	return &pb.Result{}, nil
}

func (a *apply) deleteNetwork(op *pb.DeleteNetwork) (*pb.Result, error) {
	n := one[pb.Network](a.kv, key(tNetwork, op.Name))
	if n == nil {
		return nil, NoNetwork(op.Name)
	}
	if vm := a.vmOn(n); vm != "" {
		return nil, status.Errorf(status.Held, "VM %s has an address in network %s: remove its NIC with `cairn vm nic rm %s` first", vm, n.Name, vm)
	}
	a.kv.Delete(key(tNetwork, n.Name))
	a.event("network %s removed", n.Name)
	return &pb.Result{}, nil
}

// NoNetwork returns the error for an unknown network.
func NoNetwork(name string) error {
	return status.Errorf(status.NotFound, "there is no VM network %q: `cairn vm network ls` lists them", name)
}

// vmOn returns the name of a VM that has an address in a network, or "".
func (a *apply) vmOn(n *pb.Network) (vm string) {
	a.kv.Scan(key(tAddress, n.Name, "\x00"), nil, func(_, v []byte) bool {
		vm = string(v)
		return false
	})
	return vm
}

// describeLink formats a bridge and VLAN for messages.
func describeLink(bridge string, vlan uint32) string {
	if vlan == 0 {
		return "bridge " + bridge
	}
	return fmt.Sprintf("VLAN %d of bridge %s", vlan, bridge)
}

// Limits of a network definition.
const (
	rangesMax  = 16
	dnsMax     = 8
	tenantsMax = 256
	vlanMax    = 4094
)

// CheckNetwork validates a network definition.
func CheckNetwork(n *pb.Network) error {
	if !validName(n.GetName()) {
		return badName("network", n.GetName())
	}
	if n.Bridge == UserMode {
		return status.Errorf(status.Invalid, "network %s has no bridge", n.Name)
	}
	if err := checkLink(n.Bridge, n.Vlan); err != nil {
		return err
	}
	if len(n.Ranges) > rangesMax || len(n.Dns) > dnsMax || len(n.Tenants) > tenantsMax {
		return status.Errorf(status.TooBig, "network %s has more than %d ranges, %d name servers or %d tenants", n.Name, rangesMax, dnsMax, tenantsMax)
	}
	nets, err := subnetsOf(n)
	if err != nil {
		return err
	}
	for _, text := range n.Gateways {
		gw, err := netip.ParseAddr(text)
		if err != nil || !slices.ContainsFunc(nets, func(s subnet) bool { return s.Contains(gw) || hostAddr(gw) && s.Addr().Is4() == gw.Is4() }) {
			return status.Errorf(status.Invalid, "gateway %q is not a valid IP address, or network %s has no subnet of its family", text, n.Name)
		}
	}
	for _, text := range n.Dns {
		if _, err := netip.ParseAddr(text); err != nil {
			return status.Errorf(status.Invalid, "name server %q is not a valid IP address", text)
		}
	}
	for _, t := range n.Tenants {
		if !validName(t) {
			return badName("tenant", t)
		}
	}
	return nil
}

// checkGatewaysInside refuses a valid network whose gateway is outside its subnets.
func checkGatewaysInside(n *pb.Network) error {
	nets, _ := subnetsOf(n)
	for _, text := range n.Gateways {
		if gw, _ := netip.ParseAddr(text); !slices.ContainsFunc(nets, func(s subnet) bool { return s.Contains(gw) }) {
			return status.Errorf(status.Invalid, "gateway %q is not an address in a subnet of network %s", text, n.Name)
		}
	}
	return nil
}

// subnet is the address pool of one IP family.
type subnet struct {
	netip.Prefix
	ranges []addrRange
	whole  bool // no range was specified
}

// addrRange is an inclusive range of addresses within a subnet.
type addrRange struct{ first, last netip.Addr }

// subnetsOf parses a network's subnets and ranges.
func subnetsOf(n *pb.Network) (nets []subnet, err error) {
	for _, text := range n.Subnets {
		p, err := netip.ParsePrefix(text)
		if err != nil || p.Masked() != p || p.Addr().Is4In6() || p.Bits() > p.Addr().BitLen()-2 {
			return nil, status.Errorf(status.Invalid, "%q is not a valid subnet: use a prefix such as 10.0.0.0/24 or fd00::/64 with at least two usable addresses", text)
		}
		if slices.ContainsFunc(nets, func(s subnet) bool { return s.Addr().Is4() == p.Addr().Is4() }) {
			return nil, status.Errorf(status.Invalid, "network %s has two subnets of the same IP family: create a second network on another VLAN", n.Name)
		}
		nets = append(nets, subnet{Prefix: p})
	}
	for _, text := range n.Ranges {
		from, to, _ := strings.Cut(text, "-")
		first, err1 := netip.ParseAddr(from)
		last, err2 := netip.ParseAddr(to)
		at := slices.IndexFunc(nets, func(s subnet) bool { return s.Contains(first) && s.Contains(last) })
		if err1 != nil || err2 != nil || at < 0 || last.Less(first) {
			return nil, status.Errorf(status.Invalid, "%q is not a valid address range in a subnet of network %s: use FIRST-LAST", text, n.Name)
		}
		nets[at].ranges = append(nets[at].ranges, addrRange{first, last})
	}
	for i, s := range nets {
		if len(s.ranges) == 0 { // all but the network address and the last one, which is the IPv4 broadcast address
			nets[i].ranges, nets[i].whole = []addrRange{{s.Addr().Next(), lastOf(s.Prefix).Prev()}}, true
		}
	}
	return nets, nil
}

// lastOf returns a subnet's last address.
func lastOf(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ := netip.AddrFromSlice(b) // the length is unchanged, so this cannot fail
	return last
}
