// This file finds an existing NIC, and compares it with the request to add it.

package vmops

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// compareNICs compares a VM's first NICs with want. With none, it must have no NIC.
func compareNICs(d *admin.Differences, vm *pb.VM, want []*pb.NIC, none bool) {
	if none || len(vm.Nics) < len(want) {
		d.Compare("number of NICs", len(vm.Nics), len(want))
		return
	}
	for i, n := range want {
		compareNIC(d, vm.Nics[i], n)
	}
}

// canonicalAddress gives an IP address, which may have a prefix length, its usual spelling.
func canonicalAddress(text string) string {
	host, _, _ := strings.Cut(text, "/")
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.String() + text[len(host):]
	}
	return text
}

func compareNIC(d *admin.Differences, has, want *pb.NIC) {
	for _, addr := range want.Addrs { // the state adds prefix lengths, and addresses of the other family
		if !slices.ContainsFunc(has.Addrs, func(a string) bool { return strings.HasPrefix(canonicalAddress(a)+"/", canonicalAddress(addr)+"/") }) {
			d.Compare(has.Name+"'s address", cmp.Or(strings.Join(has.Addrs, ","), "none"), addr)
		}
	}
	if want.Network == "" && want.Vlan == 0 {
		d.Compare(has.Name+"'s vlan", has.Vlan, 0)
	}
	d.Given(has.Name+"'s MAC address", has.Mac, strings.ToLower(want.Mac))
	skip := "addrs mac"
	if opensNIC(want.Allow) && len(has.Allow) == 0 {
		skip += " allow"
	}
	d.Fields(has.Name+"'s ", has, admin.WithoutFields(proto.Clone(want), skip))
}

// ensureNIC identifies a NIC by its MAC address if the request has one, and otherwise by its network.
func (s VMService) ensureNIC(ctx context.Context, name string, want *pb.NIC, add func() (NIC, error)) (NIC, error) {
	what := "this NIC of VM " + name
	return admin.Ensure(s.Session, what, func() (NIC, error) {
		vm, err := s.Get(ctx, name)
		for _, n := range vm.GetNics() {
			sameNetwork := want.Network != "" && n.Network == want.Network || n.Bridge == want.Bridge && n.Vlan == want.Vlan
			if !strings.EqualFold(n.Mac, want.Mac) && (want.Mac != "" || !sameNetwork) {
				continue
			}
			var d admin.Differences
			if compareNIC(&d, n, want); len(d) == 0 {
				return nicViews(&pb.VM{Nics: []*pb.NIC{n}}, nil)[0], s.checkPlugged(ctx, vm, n.Name)
			}
			err = d.Err(what)
		}
		return NIC{}, cmp.Or(err, admin.ErrAbsent)
	}, add)
}

// checkPlugged refuses a NIC that is in the definition of a running VM, but not in its guest.
func (s VMService) checkPlugged(ctx context.Context, vm *pb.VM, nic string) error {
	if vm.Host == "" {
		return nil
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ShowVM, &pb.VMRef{Vm: vm.Name})
	for _, n := range rep.GetNics() {
		if n.GetNic().GetName() == nic {
			return nil
		}
	}
	return cmp.Or(err, status.Errorf(status.Conflict, "%s is defined, but the running VM %s does not have it: stop and start the VM, or remove the NIC and retry", nic, vm.Name))
}

func init() { admin.ObjectKinds["NIC"] = admin.ObjectKind{Read: readNIC} }

func readNIC(ctx context.Context, s *admin.Session, name string) (any, error) {
	name, nic, _ := strings.Cut(name, "/")
	vm, err := VMs(s).Get(ctx, name)
	return admin.FirstThat(vm.GetNics(), err, func(n *pb.NIC) bool { return n.Name == nic })
}
