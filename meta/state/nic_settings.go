// This file validates and authorizes a NIC's MTU, trunks, extra MACs, bandwidth limit and gateways.

package state

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// WithoutNICSettings says why a host that lacks FeatureNICSettings cannot run a VM.
const WithoutNICSettings = "runs a version of cairn without the MTU, trunks, extra MACs, bandwidth limit or source rules of the VM's NICs: upgrade it"

// Limits of these settings.
const (
	mtuMin, mtuMinIPv6, mtuMax = 576, 1280, 65521 // a tap takes no more
	trunksMax                  = 32
	extraMACsMax               = 16
	bandwidthMin               = 16 << 10
)

// NeedsNICSettings reports whether a VM, which may be nil, has a NIC that needs FeatureNICSettings.
func NeedsNICSettings(vm *pb.VM) bool { return slices.ContainsFunc(vm.GetNics(), needsSettings) }

func needsSettings(n *pb.NIC) bool {
	return n.Mtu != 0 || n.BandwidthBytes != 0 || len(n.Trunks)+len(n.ExtraMacs) > 0 || slices.ContainsFunc(n.Allow, hasSource)
}

// UsesNICSettings reports whether a command needs NICSettingsFormat.
func UsesNICSettings(cmd *pb.Command) bool {
	n := cmd.GetPutNetwork().GetNetwork()
	return n.GetMtu() != 0 || n.GetBandwidthBytes() != 0 || n != nil && CheckNetwork(n) == nil && checkGatewaysInside(n) != nil ||
		slices.ContainsFunc(cmd.GetPutVm().GetVm().GetNics(), func(n *pb.NIC) bool { return needsSettings(n) || len(n.OwnGateways)+len(n.OwnDns) > 0 })
}

// ParseTrunk parses a VLAN ID or a range of them, such as 20-29.
func ParseTrunk(text string) (first, last uint16, err error) {
	from, to, span := strings.Cut(text, "-")
	if !span {
		to = from
	}
	f, ferr := strconv.ParseUint(from, 10, 16)
	l, lerr := strconv.ParseUint(to, 10, 16)
	if ferr != nil || lerr != nil || f == 0 || l < f || l > vlanMax {
		return 0, 0, status.Errorf(status.Invalid, "%.40q is not a valid trunk: use a VLAN ID from 1 to %d, or a range such as 20-29", text, vlanMax)
	}
	return uint16(f), uint16(l), nil
}

func checkLimits(mtu uint32, bandwidth uint64) error {
	switch {
	case mtu != 0 && (mtu < mtuMin || mtu > mtuMax):
		return status.Errorf(status.Invalid, "invalid MTU %d: use %d to %d", mtu, mtuMin, mtuMax)
	case bandwidth != 0 && bandwidth < bandwidthMin:
		return status.Errorf(status.Invalid, "a bandwidth limit of %d bytes per second is too low: use at least 16K, or 0 for none", bandwidth)
	}
	return nil
}

func sameLink(a, b *pb.NIC) bool { return a != nil && a.Bridge == b.Bridge && a.Vlan == b.Vlan }

// setNICSettings completes and validates the settings of a NIC that has its addresses. was is its
// previous definition, or nil.
func (a *apply) setNICSettings(vm *pb.VM, n, was *pb.NIC) error {
	if FormatOf(a.kv) < NICSettingsFormat { // an older leader has accepted fields that it does not know
		return nil
	}
	if n.Bridge == UserMode {
		if needsSettings(n) || len(n.OwnGateways)+len(n.OwnDns) > 0 {
			return status.Errorf(status.Invalid, "a NAT interface cannot have an MTU, trunks, extra MACs, a bandwidth limit, gateways or name servers")
		}
		return nil
	}
	if !sameLink(was, n) || !slices.Equal(was.Addrs, n.Addrs) || !slices.Equal(was.OwnGateways, n.OwnGateways) || !slices.Equal(was.OwnDns, n.OwnDns) {
		network := networkAt(a.kv, n.Bridge, n.Vlan)
		if !sameLink(was, n) {
			n.Mtu, n.BandwidthBytes = cmp.Or(n.Mtu, network.GetMtu()), cmp.Or(n.BandwidthBytes, network.GetBandwidthBytes())
		}
		if err := setGateways(n, network); err != nil {
			return err
		}
	}
	if n.Mtu != 0 && n.Mtu < mtuMinIPv6 && hasFamily(n.Addrs, netip.IPv6Unspecified()) {
		return status.Errorf(status.Invalid, "a NIC with an IPv6 address needs an MTU of at least %d", mtuMinIPv6)
	}
	return cmp.Or(checkLimits(n.Mtu, n.BandwidthBytes), checkTrunks(n), a.setExtraMACs(vm, n, was))
}

// hasFamily reports whether one of the prefixes has the IP family of an address.
func hasFamily(prefixes []string, of netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.Contains(p, ":") == of.Is6() })
}

// setGateways gives a NIC its own gateways and name servers, or else its network's. A network's gateway
// serves only the addresses in its subnet.
func setGateways(n *pb.NIC, network *pb.Network) error {
	if len(n.OwnDns) > dnsMax || len(n.OwnDns) > 0 && len(n.Addrs) == 0 {
		return status.Errorf(status.Invalid, "a NIC can have at most %d name servers, and only together with an address", dnsMax)
	}
	for _, text := range n.OwnDns {
		if addr, err := netip.ParseAddr(text); err != nil || addr.Zone() != "" {
			return status.Errorf(status.Invalid, "name server %.60q is not a valid IP address", text)
		}
	}
	if n.Gateways, n.Dns = nil, n.OwnDns; len(n.Dns) == 0 && len(n.Addrs) > 0 {
		n.Dns = network.GetDns()
	}
	for _, text := range n.OwnGateways {
		gw, err := netip.ParseAddr(text)
		isOwn := func(addr string) bool { return strings.HasPrefix(addr, gw.String()+"/") }
		if err != nil || !hostAddr(gw) || !hasFamily(n.Addrs, gw) || hasFamily(n.Gateways, gw) || slices.ContainsFunc(n.Addrs, isOwn) {
			return status.Errorf(status.Invalid, "%.60q is not a valid gateway: a NIC can have one for each IP family in which it has an address", text)
		}
		n.Gateways = append(n.Gateways, gw.String())
	}
	if network == nil {
		return nil
	}
	nets, _ := subnetsOf(network) // validated at creation, like the gateways
	own := slices.Clone(n.Gateways)
	for _, text := range network.Gateways {
		gw, _ := netip.ParseAddr(text)
		served := func(addr string) bool {
			p, _ := netip.ParsePrefix(addr)
			return p.Addr().Is4() == gw.Is4() && slices.ContainsFunc(nets, func(s subnet) bool { return s.Contains(p.Addr()) })
		}
		if !hasFamily(own, gw) && slices.ContainsFunc(n.Addrs, served) {
			n.Gateways = append(n.Gateways, text)
		}
	}
	return nil
}

func checkTrunks(n *pb.NIC) error {
	if len(n.Trunks) > trunksMax {
		return status.Errorf(status.TooBig, "too many trunks: %d (the limit is %d); use ranges such as 20-29", len(n.Trunks), trunksMax)
	}
	for _, text := range n.Trunks {
		first, last, err := ParseTrunk(text)
		switch {
		case err != nil:
			return err
		case uint32(first) <= n.Vlan && n.Vlan <= uint32(last):
			return status.Errorf(status.Invalid, "trunk %s includes VLAN %d, which the NIC carries untagged: leave it out", text, n.Vlan)
		case len(n.Addrs) > 0:
			return status.Errorf(status.Invalid, "the guest chooses the IP addresses of a NIC with trunks, and cairn cannot check them: add ip=none, or use a second NIC")
		}
	}
	return nil
}

// setExtraMACs validates a NIC's extra MACs. Several NICs may share one, as VRRP routers do.
func (a *apply) setExtraMACs(vm *pb.VM, n, was *pb.NIC) error {
	if len(n.ExtraMacs) > extraMACsMax {
		return status.Errorf(status.TooBig, "too many extra MACs: %d (the limit is %d)", len(n.ExtraMacs), extraMACsMax)
	}
	for i, text := range n.ExtraMacs {
		mac, err := canonicalMAC(text)
		if err != nil {
			return err
		}
		if by := string(a.kv.Get(key(tCard, mac))); by != "" && by != vm.Name && !slices.Contains(was.GetExtraMacs(), mac) {
			return status.Errorf(status.Exists, "%s already has a NIC with the MAC %s", a.asKnownTo(vm, by), mac)
		}
		n.ExtraMacs[i] = mac
	}
	return nil
}

func canonicalMAC(text string) (string, error) {
	mac, err := net.ParseMAC(text)
	if err != nil || len(mac) != 6 || mac[0]&1 != 0 || mac.String() == "00:00:00:00:00:00" {
		return "", status.Errorf(status.Invalid, "%q is not a valid unicast MAC address, such as 02:00:00:12:34:56", text)
	}
	return mac.String(), nil
}

// checkNICHost refuses a host that would ignore the settings of a VM's NICs. A VM that is already on
// such a host, because the host was downgraded, can only leave it.
func (a *apply) checkNICHost(vm *pb.VM, h *pb.Host, stays bool) error {
	leaves := stays && (InMotion(vm) || vm.GetQueue().GetStep() == StepEvicting)
	if FormatOf(a.kv) < NICSettingsFormat || !NeedsNICSettings(vm) || HasFeature(h, FeatureNICSettings) || leaves {
		return nil
	}
	return status.Errorf(status.Unsupported, "VM %s cannot run on host %s: the host %s", vm.Name, h.Name, WithoutNICSettings)
}

// dropEarlyNICSettings removes the settings that an older leader has stored without authorizing them.
func (a *apply) dropEarlyNICSettings() {
	for _, vm := range VMs(a.kv) {
		was := proto.CloneOf(vm)
		for _, n := range vm.Nics {
			n.Mtu, n.BandwidthBytes, n.Trunks, n.ExtraMacs, n.OwnGateways, n.OwnDns = 0, 0, nil, nil, nil, nil
		}
		if !proto.Equal(was, vm) {
			put(a.kv, key(tVM, vm.Name), vm)
		}
	}
}

// CheckTenantNIC refuses the settings of a NIC on a network that a tenant's users may not choose. was is
// the NIC as it is, or nil. They may keep or give up what an administrator has granted.
func CheckTenantNIC(tenant string, n, was *pb.NIC, network *pb.Network) error {
	s := scope{tenant: tenant}
	if !sameLink(was, n) {
		was = nil
	}
	adds := func(now, before []string) bool {
		return slices.ContainsFunc(now, func(x string) bool { return !slices.Contains(before, x) })
	}
	switch limit := network.GetBandwidthBytes(); {
	case adds(n.Trunks, was.GetTrunks()):
		return s.adminOnly("giving a NIC a VLAN trunk")
	case adds(n.ExtraMacs, was.GetExtraMacs()):
		return s.adminOnly("giving a NIC an extra MAC")
	case was != nil && n.BandwidthBytes != was.BandwidthBytes, was == nil && limit != 0 && n.BandwidthBytes > limit:
		return s.adminOnly("changing a NIC's bandwidth limit")
	}
	return nil
}

// markSeed records, in the command that changes a VM's NICs or its seed, that the seed must follow.
func (a *apply) markSeed(old, vm *pb.VM) {
	seed := VolumeWithRole(vm, RoleSeed)
	if FormatOf(a.kv) < NICSettingsFormat || old == nil || seed == "" || vm.StaleSeed != nil {
		return
	}
	same := func(a, b *pb.NIC) bool {
		return a.Name == b.Name && a.Mac == b.Mac && a.Mtu == b.Mtu && slices.Equal(a.Addrs, b.Addrs) && slices.Equal(a.Gateways, b.Gateways) && slices.Equal(a.Dns, b.Dns)
	}
	if seed != VolumeWithRole(old, RoleSeed) || !slices.EqualFunc(old.Nics, vm.Nics, same) {
		vm.StaleSeed = &pb.SeedChange{NicsOnly: true}
	}
}
