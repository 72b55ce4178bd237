// This file manages the NICs of VMs and the networks that they connect to.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// NIC is the JSON form of a VM's network interface.
type NIC struct {
	_ struct{} `doc:"a network interface of a VM"`

	Name    string   `json:"name" doc:"name"`
	MAC     string   `json:"mac" doc:"its MAC address"`
	Bridge  string   `json:"bridge,omitempty" doc:"bridge on the host; absent for NAT"`
	VLAN    uint32   `json:"vlan,omitempty" doc:"VLAN tag; 0 for none"`
	Network string   `json:"network,omitempty" doc:"its VM network"`
	Addrs   []string `json:"addresses" doc:"its IP addresses"`
	Allow   []string `json:"allow,omitempty" doc:"inbound firewall rules; without any, everything is allowed"`

	Gateways  []string `json:"gateways,omitempty" doc:"default gateways"`
	DNS       []string `json:"dns,omitempty" doc:"DNS servers"`
	MTU       uint32   `json:"mtu,omitempty" doc:"MTU in bytes"`
	Trunks    []string `json:"trunks,omitempty" doc:"VLANs that the guest tags itself, such as 20 or 30-39"`
	ExtraMACs []string `json:"extraMACs,omitempty" doc:"further MAC addresses that the guest may use"`
	Bandwidth uint64   `json:"bandwidthBytes,omitempty" doc:"limit of each NIC, per second in each direction"`

	Model    string `json:"model,omitempty" doc:"e1000e; absent for virtio"`
	BootFile string `json:"bootFile,omitempty" doc:"file for network boot"`

	// The fields below are set for a running VM. The counters start when the tap device is created.
	ModelInUse string `json:"modelInUse,omitempty" doc:"the running guest's model, if it differs"` // virtio or e1000e, if that differs from the model of the next start

	Tap     string `json:"tap,omitempty" doc:"its tap device"`
	RxBytes uint64 `json:"rxBytes,omitempty" doc:"bytes received by the guest"`
	TxBytes uint64 `json:"txBytes,omitempty" doc:"bytes sent by the guest"`
	Forged  uint64 `json:"forged,omitempty" doc:"packets dropped for a spoofed source address"`
	Closed  uint64 `json:"closed,omitempty" doc:"packets dropped while the host was fenced off the network"`
	Limited uint64 `json:"limited,omitempty" doc:"packets dropped by the bandwidth limit"`
}

func nicViews(vm *pb.VM, running []*pb.NICState) (out []NIC) {
	for _, n := range vm.Nics {
		w := NIC{Name: n.Name, MAC: n.Mac, Bridge: n.Bridge, VLAN: n.Vlan, Network: n.Network, Addrs: append([]string{}, n.Addrs...), Allow: n.Allow}
		w.Gateways, w.DNS, w.MTU, w.Trunks, w.ExtraMACs, w.Bandwidth = n.Gateways, n.Dns, n.Mtu, n.Trunks, n.ExtraMacs, n.BandwidthBytes
		w.Model, w.BootFile = n.Model, n.BootFile
		if n.Bridge == state.UserMode {
			w.Bridge = ""
		}
		for _, r := range running {
			if r.GetNic().GetName() == n.Name {
				w.Tap, w.RxBytes, w.TxBytes, w.Forged, w.Closed, w.Limited = r.Tap, r.RxBytes, r.TxBytes, r.Forged, r.Closed, r.Limited
				if r.Nic.Model != n.Model {
					w.ModelInUse = cmp.Or(r.Nic.Model, state.ModelVirtio)
				}
			}
		}
		out = append(out, w)
	}
	return out
}

// String describes the NIC in one line.
func (w NIC) String() string {
	at := "via NAT"
	if w.Bridge != "" {
		at = "on " + w.Bridge
	}
	if w.VLAN > 0 {
		at += fmt.Sprintf(", VLAN %d", w.VLAN)
	}
	text := fmt.Sprintf("%s %s, %s", w.MAC, at, units.Dash(strings.Join(w.Addrs, " ")))
	if w.ModelInUse != "" {
		text += fmt.Sprintf("; %s, from the next start %s", w.ModelInUse, cmp.Or(w.Model, state.ModelVirtio))
	} else if w.Model != "" {
		text += "; " + w.Model
	}
	if w.BootFile != "" {
		text += "; boot file " + w.BootFile
	}
	if w.MTU > 0 {
		text += fmt.Sprintf("; MTU %d", w.MTU)
	}
	if len(w.Trunks) > 0 {
		text += "; trunks " + strings.Join(w.Trunks, " ")
	}
	if len(w.ExtraMACs) > 0 {
		text += "; also " + strings.Join(w.ExtraMACs, " ")
	}
	if w.Bandwidth > 0 {
		text += "; limit " + ids.FormatSize(w.Bandwidth) + "/s"
	}
	if len(w.Allow) > 0 {
		text += "; allows " + strings.Join(w.Allow, " ")
	}
	if w.Tap != "" {
		text += fmt.Sprintf("; in %s, out %s", ids.FormatSize(w.RxBytes), ids.FormatSize(w.TxBytes))
	}
	if w.Forged > 0 {
		text += fmt.Sprintf("; %s dropped", units.Count(w.Forged, "spoofed packet"))
	}
	if w.Limited > 0 {
		text += fmt.Sprintf("; %s over the limit", units.Count(w.Limited, "packet"))
	}
	return text
}

// nicForm describes the NIC syntax in error messages.
const nicForm = "use bridge=BRIDGE[,vlan=N][,mac=MAC][,ip=ADDRESS][,allow=tcp:PORT][,model=e1000e][,boot-file=URL], network=NETWORK[,…], or user[,forward=PORT:PORT]; further options are gateway, dns, mtu, trunk, extra-mac and bandwidth"

// ParseNIC parses a NIC specification. For a NIC on a named network, the bridge and the VLAN stay
// empty until ResolveNetworks fills them in.
func ParseNIC(text string) (*pb.NIC, error) {
	n := &pb.NIC{}
	for part := range strings.SplitSeq(text, ",") {
		k, v, _ := strings.Cut(part, "=")
		switch {
		case part == "user":
			n.Bridge = state.UserMode
		case k == "bridge" && v != "":
			n.Bridge = v
		case k == "network" && v != "":
			n.Network = v
		case k == "vlan":
			id, err := strconv.ParseUint(v, 10, 12)
			if err != nil || id == 0 {
				return nil, status.Errorf(status.Invalid, "NIC %q: invalid VLAN %q: it must be between 1 and 4094", text, v)
			}
			n.Vlan = uint32(id)
		case k == "mac" && v != "":
			n.Mac = v
		case k == "ip" && v != "":
			n.Addrs = append(n.Addrs, v)
		case k == "allow" && v != "":
			n.Allow = append(n.Allow, v)
		case k == "gateway" && v != "":
			n.OwnGateways = append(n.OwnGateways, v)
		case k == "dns" && v != "":
			n.OwnDns = append(n.OwnDns, v)
		case k == "trunk" && v != "":
			n.Trunks = append(n.Trunks, v)
		case k == "extra-mac" && v != "":
			n.ExtraMacs = append(n.ExtraMacs, v)
		case k == "mtu":
			mtu, err := strconv.ParseUint(v, 10, 32)
			if n.Mtu = uint32(mtu); err != nil {
				return nil, status.Errorf(status.Invalid, "NIC %q: invalid MTU %q: use a number of bytes, such as 9000", text, v)
			}
		case k == "bandwidth":
			var err error
			if n.BandwidthBytes, err = units.ParseRate(v); err != nil {
				return nil, fmt.Errorf("NIC %q: %w", text, err)
			}
		case k == "model":
			var err error
			if n.Model, err = nicModel(v); err != nil {
				return nil, fmt.Errorf("NIC %q: %w", text, err)
			}
		case k == "boot-file" && v != "":
			n.BootFile = v
		case k == "forward":
			host, guest, _ := strings.Cut(v, ":")
			for _, port := range []string{host, guest} {
				if p, err := strconv.ParseUint(port, 10, 16); err != nil || p == 0 {
					return nil, status.Errorf(status.Invalid, "NIC %q: invalid forward=%s: use HOSTPORT:GUESTPORT, for example forward=2222:22", text, v)
				}
			}
			n.Forwards = append(n.Forwards, v)
		default:
			return nil, status.Errorf(status.Invalid, "NIC %q: invalid option %q: %s", text, part, nicForm)
		}
	}
	if (n.Bridge == "") == (n.Network == "") {
		return nil, status.Errorf(status.Invalid, "NIC %q must be on exactly one network: %s", text, nicForm)
	}
	return n, nil
}

// ParseNICs parses several NIC specifications.
func ParseNICs(texts []string) (out []*pb.NIC, err error) {
	for _, text := range texts {
		n, err := ParseNIC(text)
		if err != nil {
			return nil, err
		}
		out = append(out, n)
	}
	return out, nil
}

// List returns all VM networks.
func (s NetworkService) List(ctx context.Context) ([]*pb.Network, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Networks{Networks: true}})
	return rep.GetNetworks(), err
}

// ResolveNetworks turns parsed NICs into those to store. It sets the bridge and the VLAN of each that
// names a network, and drops the rule allowAll.
func (s VMService) ResolveNetworks(ctx context.Context, nics []*pb.NIC) error {
	for _, n := range nics {
		if opensNIC(n.Allow) {
			n.Allow = nil
		}
	}
	if !slices.ContainsFunc(nics, func(n *pb.NIC) bool { return n.Bridge == "" }) {
		return nil
	}
	all, err := Networks(s.Session).List(ctx)
	if err != nil {
		return err
	}
	for _, n := range nics {
		if n.Bridge != "" {
			continue
		}
		at := slices.IndexFunc(all, func(net *pb.Network) bool { return net.Name == n.Network })
		if at < 0 {
			return state.NoNetwork(n.Network)
		}
		n.Bridge, n.Vlan = all[at].Bridge, all[at].Vlan
	}
	return nil
}

// AddNIC describes a new NIC of a VM.
type AddNIC struct {
	request.Creates

	VM  string `json:"-" path:"name" doc:"name of the VM"`
	NIC string `json:"nic" sample:"network=lan" doc:"the NIC as in cairn vm nic add, such as network=lan,allow=tcp:22"`
	Crossing
}

// AddNIC adds a NIC to a VM, and hot-plugs it if the VM is running.
func (s VMService) AddNIC(ctx context.Context, r AddNIC) (NIC, error) {
	name := r.VM
	card, err := ParseNIC(r.NIC)
	if err != nil {
		return NIC{}, err
	}
	if s.IfNotExists() {
		return s.ensureNIC(ctx, name, card, func() (NIC, error) { return s.AddNIC(ctx, r) })
	}
	if err := cmp.Or(s.ResolveNetworks(ctx, []*pb.NIC{card}), s.checkHostAddrs(ctx, card, card.Addrs)); err != nil {
		return NIC{}, err
	}
	if err := s.checkAddition(ctx, name, r.Crossing, VMParts{Nics: []*pb.NIC{card}}); err != nil {
		return NIC{}, err
	}
	vm, had, err := s.changeNICs(ctx, name, func(vm *pb.VM) error { vm.Nics = append(vm.Nics, card); return nil })
	if err != nil {
		return NIC{}, err
	}
	at := slices.IndexFunc(vm.Nics, func(n *pb.NIC) bool {
		return !slices.ContainsFunc(had.Nics, func(o *pb.NIC) bool { return o.Name == n.Name })
	})
	added := vm.Nics[at]
	if vm.Host != "" {
		err = metaclient.TellHost(ctx, s.Meta, vm.Host, pb.HostControlClient.PlugNIC, &pb.NICRequest{Vm: name, Nic: added.Name})
	}
	if err != nil {
		ctx, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		vm, _, uerr := s.changeNICs(ctx, name, func(vm *pb.VM) error { return deleteNIC(vm, added.Name) })
		if uerr == nil {
			uerr = s.RenewSeed(ctx, vm)
		}
		return NIC{}, errors.Join(err, uerr)
	}
	return nicViews(&pb.VM{Nics: []*pb.NIC{added}}, nil)[0], s.followNICs(ctx, had, vm)
}

func noNIC(vm, card string) error {
	return status.Errorf(status.NotFound, "VM %s has no NIC %q: `cairn vm show %s` lists them", vm, card, vm)
}

// RemoveNIC names the NIC to remove.
type RemoveNIC struct {
	request.Removes `kind:"NIC" part:"true"`

	VM  string `json:"-" path:"name" doc:"name"`
	NIC string `json:"-" path:"nic" doc:"name of the NIC, such as nic0"`
}

// RemoveNIC removes a NIC from a VM. A running guest must release it first.
func (s VMService) RemoveNIC(ctx context.Context, r RemoveNIC) error {
	vm, err := s.Get(ctx, r.VM)
	if err != nil {
		return err
	}
	if err := cmp.Or(checkChangeable(vm), deleteNIC(vm, r.NIC)); err != nil {
		return err
	}
	if vm.Host != "" {
		err = metaclient.TellHost(ctx, s.Meta, vm.Host, pb.HostControlClient.UnplugNIC, &pb.NICRequest{Vm: r.VM, Nic: r.NIC})
		if err != nil && status.Of(err) != status.NotFound { // NotFound: the running VM does not have it
			return err
		}
	}
	vm, had, err := s.changeNICs(ctx, r.VM, func(vm *pb.VM) error { return deleteNIC(vm, r.NIC) })
	if err != nil {
		return err
	}
	return s.followNICs(ctx, had, vm)
}

func deleteNIC(vm *pb.VM, card string) error {
	n := len(vm.Nics)
	vm.Nics = slices.DeleteFunc(vm.Nics, func(n *pb.NIC) bool { return n.Name == card })
	if len(vm.Nics) == n {
		return noNIC(vm.Name, card)
	}
	return nil
}

// changeNICs changes the NICs in a VM's definition, retrying after concurrent changes, and returns the
// new and the old definition.
func (s VMService) changeNICs(ctx context.Context, name string, change func(*pb.VM) error) (vm, had *pb.VM, err error) {
	for try := 0; ; try++ {
		if had, err = s.Get(ctx, name); err != nil {
			return nil, nil, err
		}
		vm = proto.CloneOf(had)
		if err := cmp.Or(checkChangeable(had), change(vm), checkTimezone(vm)); err != nil {
			return nil, nil, err
		}
		res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: had.Revision}}})
		if !errors.Is(err, status.Conflict) || try == admin.MaxConflictRetries {
			return res.GetVm(), had, err
		}
	}
}

// SetVMNetwork describes changes to a VM network. A nil field changes nothing.
type SetVMNetwork struct {
	request.Creates `kind:"network"`

	Name      string   `json:"-" path:"name" doc:"name of the network"`
	Bridge    *string  `json:"bridge" flag:"bridge" doc:"bridge on the hosts that carries the network"`
	VLAN      *uint32  `json:"vlan,omitempty" flag:"vlan" doc:"VLAN ID, 1 to 4094 (default: untagged)"`
	Subnets   []string `json:"subnets,omitempty" flag:"subnet" doc:"subnet, such as 10.0.5.0/24; one per address family"`
	Ranges    []string `json:"ranges,omitempty" flag:"range" doc:"address range for VMs, FIRST-LAST (default: the whole subnet)"`
	Gateways  []string `json:"gateways,omitempty" flag:"gateway" doc:"default gateway, which may be outside the subnet; one per address family"`
	DNS       []string `json:"dns,omitempty" flag:"dns" doc:"DNS server"`
	Tenants   []string `json:"tenants,omitempty" flag:"tenant" doc:"tenant whose users may attach NICs"`
	MTU       *uint32  `json:"mtu,omitempty" flag:"mtu" doc:"MTU of its NICs in bytes, at most the bridge's; 0 for the guest's default"`
	Bandwidth *uint64  `json:"bandwidthBytes,omitempty" flag:"bandwidth,rate,clears" doc:"limit of each NIC in bytes per second for each direction, such as 100M; 0 for none"`
}

// Set changes a VM network, which it creates if it does not exist.
func (s NetworkService) Set(ctx context.Context, r SetVMNetwork) (VMNetwork, error) {
	all, err := s.List(ctx)
	if err != nil {
		return VMNetwork{}, err
	}
	if at := slices.IndexFunc(all, func(n *pb.Network) bool { return n.Name == r.Name }); at >= 0 {
		return s.change(ctx, all[at], r)
	}
	return s.change(ctx, &pb.Network{Name: r.Name}, r)
}

// Replace is Set, but resets the settings that r leaves out. It does not take a VLAN, a bandwidth limit or subnets away like that.
func (s NetworkService) Replace(ctx context.Context, r SetVMNetwork) (VMNetwork, error) {
	all, err := s.List(ctx)
	if err != nil {
		return VMNetwork{}, err
	}
	compares := s.Repeat != nil && s.Repeat.IfNotExists // then change replaces nothing
	for _, n := range all {
		if n.Name != r.Name || compares {
			continue
		}
		if len(n.Subnets) > 0 && r.Subnets == nil {
			return VMNetwork{}, status.Errorf(status.Invalid, "the request leaves out the subnets of network %s, without which new NICs may use any IP address: "+
				"repeat them (%s), or give an empty list to remove them", n.Name, strings.Join(n.Subnets, ", "))
		}
		if n.Vlan != 0 && r.VLAN == nil || n.BandwidthBytes != 0 && r.Bandwidth == nil {
			return VMNetwork{}, status.Errorf(status.Invalid, "network %s has a VLAN or a bandwidth limit that the request leaves out: repeat vlan (%d) and bandwidthBytes (%d), or give 0 to remove them",
				n.Name, n.Vlan, n.BandwidthBytes)
		}
	}
	return s.change(ctx, &pb.Network{Name: r.Name}, r)
}

func (s NetworkService) change(ctx context.Context, n *pb.Network, r SetVMNetwork) (VMNetwork, error) {
	n.Bridge, n.Vlan, n.Mtu, n.BandwidthBytes = admin.ValueOr(r.Bridge, n.Bridge), admin.ValueOr(r.VLAN, n.Vlan), admin.ValueOr(r.MTU, n.Mtu), admin.ValueOr(r.Bandwidth, n.BandwidthBytes)
	for list, to := range map[*[]string][]string{&n.Subnets: r.Subnets, &n.Ranges: r.Ranges, &n.Gateways: r.Gateways, &n.Dns: r.DNS, &n.Tenants: r.Tenants} {
		if to != nil {
			*list = to
		}
	}
	if s.IfNotExists() {
		if has, err := findNetwork(ctx, s.Session, n.Name); err == nil {
			return NetworkView(has), s.KeepIfSame("network "+n.Name, has, n)
		} else if !errors.Is(err, admin.ErrAbsent) {
			return VMNetwork{}, err
		}
	}
	return NetworkView(n), s.Do(ctx, &pb.Command{Op: &pb.Command_PutNetwork{PutNetwork: &pb.PutNetwork{Network: n}}})
}

// VMNetwork is the JSON form of a VM network.
type VMNetwork struct {
	_ struct{} `doc:"a network for the NICs of VMs"`

	Name     string   `json:"name" doc:"name"`
	Bridge   string   `json:"bridge" doc:"bridge on the hosts"`
	VLAN     uint32   `json:"vlan" doc:"VLAN tag; 0 for none"`
	Subnets  []string `json:"subnets" doc:"its subnets"`
	Ranges   []string `json:"ranges,omitempty" doc:"ranges from which addresses are assigned"`
	Gateways []string `json:"gateways,omitempty" doc:"default gateways"`
	DNS      []string `json:"dns,omitempty" doc:"DNS servers"`
	Tenants  []string `json:"tenants,omitempty" doc:"tenants that may use it"`

	MTU       uint32 `json:"mtu,omitempty" doc:"MTU in bytes"`
	Bandwidth uint64 `json:"bandwidthBytes,omitempty" doc:"limit of each NIC, per second in each direction"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// NetworkView converts a network to its JSON form.
func NetworkView(n *pb.Network) VMNetwork {
	return VMNetwork{Name: n.Name, Bridge: n.Bridge, VLAN: n.Vlan, Subnets: append([]string{}, n.Subnets...), Ranges: n.Ranges, Gateways: n.Gateways, DNS: n.Dns, Tenants: n.Tenants, MTU: n.Mtu, Bandwidth: n.BandwidthBytes, ETag: etag.Of(n)}
}

// RemoveVMNetwork names the network to remove.
type RemoveVMNetwork struct {
	request.Removes `kind:"network"`

	Name string `json:"-" path:"name" doc:"name"`
}

// Remove removes a network from which no VM has an address.
func (s NetworkService) Remove(ctx context.Context, r RemoveVMNetwork) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteNetwork{DeleteNetwork: &pb.DeleteNetwork{Name: r.Name}}})
}

func findNetwork(ctx context.Context, s *admin.Session, name string) (*pb.Network, error) {
	all, err := Networks(s).List(ctx)
	return admin.FirstThat(all, err, func(n *pb.Network) bool { return n.Name == name })
}

func init() { admin.ObjectKinds["network"] = admin.ObjectKind{Read: readNetwork} }

func readNetwork(ctx context.Context, s *admin.Session, name string) (any, error) {
	return findNetwork(ctx, s, name)
}
