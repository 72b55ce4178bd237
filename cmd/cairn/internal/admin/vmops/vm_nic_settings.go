// This file changes the settings of a VM's NIC.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// NICChange describes new settings of a NIC. A nil field changes nothing.
type NICChange struct {
	request.Sets `kind:"guest"`

	VM        string    `json:"-" path:"name" doc:"name of the VM"`
	NIC       string    `json:"-" path:"nic" doc:"name of the NIC, such as nic0"`
	Allow     *[]string `json:"allow,omitempty" flag:"allow,list" doc:"allowed inbound traffic: tcp:PORT, udp:PORT-PORT or icmp, each with an optional @SUBNET of sources; any@SUBNET; none; or all, which removes the rules; may be repeated"`
	Addrs     *[]string `json:"addresses,omitempty" flag:"ip,list" doc:"IP address of the guest, or none to let the guest choose any; may be repeated"`
	Gateways  *[]string `json:"gateways,omitempty" flag:"gateway,list" doc:"default gateway instead of the network's; one per address family"`
	DNS       *[]string `json:"dns,omitempty" flag:"dns,list" doc:"DNS server instead of the network's; may be repeated"`
	Trunks    *[]string `json:"trunks,omitempty" flag:"trunk,list" doc:"VLAN ID or range, such as 20-29, that the guest tags itself; may be repeated"`
	ExtraMACs *[]string `json:"extraMACs,omitempty" flag:"extra-mac,list" doc:"extra MAC address that the guest may use; may be repeated"`
	MTU       *uint32   `json:"mtu,omitempty" flag:"mtu" doc:"MTU in bytes, at most the bridge's; 0 for the guest's default"`
	Bandwidth *uint64   `json:"bandwidthBytes,omitempty" flag:"bandwidth,rate,clears" doc:"limit in bytes per second for each direction, such as 100M; 0 for none"`
	Model     *string   `json:"model,omitempty" flag:"model" doc:"device that the guest sees: virtio, or e1000e for guests without virtio drivers"`
	BootFile  *string   `json:"bootFile,omitempty" flag:"boot-file" doc:"tftp://ADDRESS/FILE for network boot, if cairn assigns the NIC's address; empty removes it"`
}

func (to NICChange) apply(n *pb.NIC) (err error) {
	list := func(change *[]string, was []string) []string { return NonEmpty(admin.ValueOr(change, was)) }
	n.Addrs, n.OwnGateways, n.OwnDns = list(to.Addrs, n.Addrs), list(to.Gateways, n.OwnGateways), list(to.DNS, n.OwnDns)
	n.Trunks, n.ExtraMacs = list(to.Trunks, n.Trunks), list(to.ExtraMACs, n.ExtraMacs)
	n.Mtu, n.BandwidthBytes, n.BootFile = admin.ValueOr(to.MTU, n.Mtu), admin.ValueOr(to.Bandwidth, n.BandwidthBytes), admin.ValueOr(to.BootFile, n.BootFile)
	if to.Addrs != nil && len(n.Addrs) == 0 {
		return status.Errorf(status.Invalid, "give the NIC an address, or %s", state.NoAddress)
	}
	if to.Model != nil {
		n.Model, err = nicModel(*to.Model)
	}
	return cmp.Or(err, setRules(n, admin.ValueOr(to.Allow, n.Allow)))
}

// SetNIC changes a NIC. The firewall of a running VM follows immediately; its guest gets another MTU,
// model or boot file at the next start.
func (s VMService) SetNIC(ctx context.Context, to NICChange) error {
	if !request.AnyFlag(&to) {
		return status.Errorf(status.Invalid, "nothing to change: specify a setting, such as --allow")
	}
	name, card := to.VM, to.NIC
	vm, old, err := s.changeNICs(ctx, name, func(vm *pb.VM) error {
		at := slices.IndexFunc(vm.Nics, func(n *pb.NIC) bool { return n.Name == card })
		if at < 0 {
			return noNIC(name, card)
		}
		n := vm.Nics[at]
		added := slices.DeleteFunc(slices.Clone(admin.ValueOr(to.Addrs, nil)), func(addr string) bool { return slices.Contains(n.Addrs, addr) })
		return cmp.Or(s.checkHostAddrs(ctx, n, added), to.apply(n))
	})
	if err != nil {
		return err
	}
	if to.Addrs != nil || to.BootFile != nil {
		s.warnOfNetworkBoot(vm)
	}
	at := slices.IndexFunc(vm.Nics, func(n *pb.NIC) bool { return n.Name == card })
	was, is := old.Nics[at], vm.Nics[at]
	if vm.Host != "" && is.Bridge != state.UserMode {
		err = metaclient.TellHost(ctx, s.Meta, vm.Host, pb.HostControlClient.PlugNIC, &pb.NICRequest{Vm: name, Nic: card})
		if status.Of(err) == status.Unsupported && is.Mtu > was.Mtu {
			return s.restoreMTU(ctx, old, was, err)
		}
		if err != nil && status.Of(err) != status.NotFound { // NotFound: it is not running yet
			return status.Errorf(status.Of(err), "the definition of VM %s has changed, but the running VM could not follow; run the command again: %w", name, err)
		}
		if !slices.Equal(was.Addrs, is.Addrs) && len(is.Addrs) > 0 {
			s.Say("from now on the guest can send only from the new addresses of %s", card)
		}
	}
	if vm.Host != "" && (was.Mtu != is.Mtu || was.Model != is.Model || was.BootFile != is.BootFile) {
		s.Say("VM %s must be stopped and started to get the MTU, model or boot file of %s; a guest reboot is not enough", name, card)
	}
	return s.followNICs(ctx, old, vm)
}

// restoreMTU takes back an MTU that the VM's host has refused, because the VM could not restart there,
// and probably not fail over either. old and was are the VM and its NIC before the change.
func (s VMService) restoreMTU(ctx context.Context, old *pb.VM, was *pb.NIC, refusal error) error {
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	vm, _, err := s.changeNICs(ctx, old.Name, func(vm *pb.VM) error {
		for _, n := range vm.Nics {
			if n.Name == was.Name {
				n.Mtu = was.Mtu
			}
		}
		return nil
	})
	if err != nil {
		return errors.Join(refusal, err)
	}
	return errors.Join(fmt.Errorf("VM %s keeps its MTU, and any other change is saved: %w", old.Name, refusal), s.followNICs(ctx, old, vm))
}
