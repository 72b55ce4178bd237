// This file derives a standby's VM from another cluster's definition, which it trusts no more than a
// tenant's, except for addresses.

package backupops

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (u *standbyUpdate) planVM(ctx context.Context, name string) (p inPlacePlan, err error) {
	s := vmops.VMs(u.TaskRun.Session)
	from, err := VMBackups(s.Session).readRestore(ctx, u.repo, RestoreVM{Backup: name, Name: u.standby.Name})
	if err != nil {
		return p, err
	}
	var leftOut []string
	for _, d := range from.disks {
		if d.leftOut() {
			leftOut = append(leftOut, "the data of disk "+d.Name+" (it is empty or older)")
		}
	}
	old, volumes, err := VMBackups(s.Session).withVolumes(ctx, u.standby.Name)
	switch isNew := u.standby.Subject == nil; {
	case isNew && old != nil:
		err = errNameTaken("VM", old.Name)
	case isNew && status.Of(err) == status.NotFound:
		p, err = planNewStandby(from)
	case err == nil:
		p, err = planInto(from, old, volumes)
	}
	if err != nil {
		return p, err
	}
	for i := range p.parts { // a new disk is encrypted if it is at the source, whatever the first disk is
		p.parts[i].create.Key = ""
	}
	p.omitted = append(leftOut, distrust(p.vm, old)...)
	return p, u.connectNICs(ctx, p.vm, old)
}

func planNewStandby(from *vmRestore) (inPlacePlan, error) {
	p := inPlacePlan{vm: proto.CloneOf(from.original)}
	for _, d := range from.disks {
		part := inPlacePart{backup: d.Backup, create: RestoreBackup{Backup: d.Backup, Name: from.names[d.Name]}, empty: d.Empty}
		if d.leftOut() {
			part.create.Bare = true
		} else if p.vm.Roles[d.Name] != "" {
			part.create.Tags = map[string]string{state.AuxiliaryTag: from.Name}
		}
		p.parts = append(p.parts, part)
	}
	p.vm.Name = from.Name
	return p, state.RenameVolumes(p.vm, from.names)
}

// distrust replaces the settings of vm that only an administrator may choose with those of old, which
// may be nil. It names those that vm thereby lacks. The metadata service keeps old's kernel and transports.
func distrust(vm, old *pb.VM) (omitted []string) {
	note := func(what string, has func(*pb.VM) bool) {
		if has(vm) && !has(cmp.Or(old, &pb.VM{})) {
			omitted = append(omitted, what)
		}
	}
	placed := func(vm *pb.VM) bool {
		n := vm.GetNeeds()
		return len(n.GetLabels())+len(n.GetNetworks()) > 0 || n.GetPriority() > 0 || n.GetTenant() != "" && state.CheckTenantVM(n.Tenant, &pb.VM{Needs: n}, "") != nil
	}
	note("kernel", func(vm *pb.VM) bool { return vm.Kernel+vm.Initrd+vm.Append != "" })
	note("vhost-user-blk", state.UsesVhostUser)
	note("placement rules", placed)
	note("trunks, extra MACs and forwarded ports", func(vm *pb.VM) bool {
		return slices.ContainsFunc(vm.Nics, func(n *pb.NIC) bool { return len(n.Trunks)+len(n.ExtraMacs)+len(n.Forwards) > 0 })
	})
	if n := vm.Needs; old != nil {
		vm.Needs = old.Needs
	} else if placed(vm) {
		n.Labels, n.Networks, n.Priority, n.Group, n.Near, n.Apart = nil, nil, min(n.Priority, 0), "", "", ""
	}
	for _, n := range vm.Nics {
		was := sameNIC(old, n)
		n.Trunks, n.ExtraMacs, n.Forwards = was.GetTrunks(), was.GetExtraMacs(), was.GetForwards()
	}
	return omitted
}

// sameNIC returns the NIC of vm that has the name and the network of n, or nil.
func sameNIC(vm *pb.VM, n *pb.NIC) *pb.NIC {
	for _, o := range vm.GetNics() {
		if o.Name == n.Name && o.Network == n.Network && (n.Network != "" || o.Bridge == n.Bridge && o.Vlan == n.Vlan) {
			return o
		}
	}
	return nil
}

// connectNICs puts the NICs of vm on this cluster's networks.
func (u *standbyUpdate) connectNICs(ctx context.Context, vm, old *pb.VM) error {
	networks, err := vmops.Networks(u.TaskRun.Session).List(ctx)
	if err != nil {
		return err
	}
	for _, n := range vm.Nics {
		at := slices.IndexFunc(networks, func(net *pb.Network) bool {
			return net.Name == n.Network || n.Network == "" && net.Bridge == n.Bridge && net.Vlan == n.Vlan
		})
		switch was, tenant := sameNIC(old, n), vm.GetNeeds().GetTenant(); {
		case was != nil:
			n.Bridge, n.Vlan, n.BandwidthBytes = was.Bridge, was.Vlan, was.BandwidthBytes
		case n.Bridge == state.UserMode && tenant == "":
		case at < 0:
			n.Network = cmp.Or(n.Network, "NAME")
			return status.Errorf(status.NotFound, "the network of %s of VM %s does not exist here: create it with `%s`", n.Name, vm.Name, networkCommand(n))
		case tenant != "" && !slices.Contains(networks[at].Tenants, tenant):
			return status.Errorf(status.Permission, "%s of VM %s is on network %s, which tenant %s may not use here: allow that with `cairn vm network set`", n.Name, vm.Name, networks[at].Name, tenant)
		default:
			n.Bridge, n.Vlan = networks[at].Bridge, networks[at].Vlan
			n.BandwidthBytes = min(n.BandwidthBytes, cmp.Or(networks[at].BandwidthBytes, n.BandwidthBytes))
		}
	}
	if old != nil || len(vm.Nics) == 0 {
		return nil
	}
	return u.checkAddresses(ctx, vm)
}

// checkAddresses finds a conflict before the first copy. The metadata service would find it afterwards.
func (u *standbyUpdate) checkAddresses(ctx context.Context, vm *pb.VM) error {
	others, err := vmops.VMs(u.TaskRun.Session).List(ctx)
	for _, o := range others {
		for _, n := range vm.Nics {
			if slices.ContainsFunc(o.Nics, func(on *pb.NIC) bool {
				return on.Mac == n.Mac || n.Network != "" && on.Network == n.Network && slices.ContainsFunc(on.Addrs, func(a string) bool { return slices.Contains(n.Addrs, a) })
			}) {
				return status.Errorf(status.Exists, "%s of VM %s has a MAC or IP address that VM %s has here: give one of them another address", n.Name, vm.Name, o.Name)
			}
		}
	}
	return err
}
