// This file refuses to give a VM what belongs to another tenant, unless that is asked for. It guards
// administrators against mistakes. The metadata service confines tenants' users, whatever they ask for.

package vmops

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Crossing is the option of the operations that give a VM a volume, an image or a network.
type Crossing struct {
	AcrossTenants bool `json:"acrossTenants,omitempty" flag:"across-tenants" doc:"allow volumes, images and networks that do not belong to the VM's tenant"`
}

// VMParts are what a VM is about to get.
type VMParts struct {
	volumes, images []string
	Nics            []*pb.NIC
}

// checkAddition is CheckTenants for a VM that exists. What it already has stays allowed.
func (s VMService) checkAddition(ctx context.Context, name string, c Crossing, add VMParts) error {
	vm, err := s.Get(ctx, name)
	if err != nil {
		return err
	}
	add.volumes = slices.DeleteFunc(add.volumes, func(v string) bool { return v == vm.Volume || slices.Contains(vm.Disks, v) })
	return s.CheckTenants(ctx, vm, c, add)
}

// CheckTenants refuses parts that would pass from one owner to another. A tenant's VM may have only that tenant's
// volumes, but also images and networks of no tenant. A VM of no tenant may have the volumes of one tenant at most.
func (s VMService) CheckTenants(ctx context.Context, vm *pb.VM, c Crossing, add VMParts) error {
	if c.AcrossTenants {
		return nil
	}
	tenant := vm.GetNeeds().GetTenant()
	names := NonEmpty(slices.Concat(add.volumes, add.images))
	owner, because := tenant, "VM "+vm.Name
	for _, name := range NonEmpty(append([]string{vm.Volume}, vm.Disks...)) {
		if owner == "" && len(names) > 0 {
			v, err := s.Meta.Volume(ctx, name)
			if err != nil && status.Of(err) != status.NotFound {
				return err
			}
			owner, because = v.GetTenant(), "volume "+name
		}
	}
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == EmptyDrive }) {
		v, err := s.Meta.Volume(ctx, name)
		switch {
		case status.Of(err) == status.NotFound: // the operation reports that, unless it is a shared image
		case err != nil:
			return err
		case v.Tenant == "" && tenant != "" && slices.Contains(add.volumes, name):
			return status.Errorf(status.Invalid, "volume %s belongs to no tenant, and VM %s to tenant %s, whose users could read and change its data: "+
				"run `cairn volume set %[1]s --tenant %[3]s` first, or add --across-tenants", v.Name, vm.Name, tenant)
		case owner == "":
			owner, because = v.Tenant, "volume "+v.Name
		case v.Tenant != "" && v.Tenant != owner:
			return status.Errorf(status.Invalid, "%s belongs to tenant %s, and %s to tenant %s, whose users could read its data: choose another, or add --across-tenants",
				v.Name, v.Tenant, because, owner)
		}
	}
	if tenant == "" || len(add.Nics) == 0 {
		return nil
	}
	networks, err := Networks(s.Session).List(ctx)
	for _, network := range networks {
		if len(network.Tenants) > 0 && !slices.Contains(network.Tenants, tenant) && slices.ContainsFunc(add.Nics, func(n *pb.NIC) bool {
			return n.Bridge == "" && n.Network == network.Name || n.Bridge == network.Bridge && n.Vlan == network.Vlan
		}) {
			err = cmp.Or(err, status.Errorf(status.Invalid, "network %s is for tenant %s, and VM %s belongs to tenant %s: choose another network, or add --across-tenants",
				network.Name, strings.Join(network.Tenants, ", "), vm.Name, tenant))
		}
	}
	return err
}

// checkUpdate is CheckTenants for the discs of r and, if it moves the VM to another tenant, for all that the VM has.
func (s VMService) checkUpdate(ctx context.Context, vm *pb.VM, r SetVM) error {
	add := VMParts{images: admin.ValueOr(r.CDROMs, nil)}
	if to := admin.ValueOr(r.Tenant, vm.GetNeeds().GetTenant()); to != vm.GetNeeds().GetTenant() {
		add.volumes, add.Nics = append([]string{vm.Volume}, vm.Disks...), vm.Nics
		vm = &pb.VM{Name: vm.Name, Needs: &pb.VMNeeds{Tenant: to}}
	}
	return s.CheckTenants(ctx, vm, r.Crossing, add)
}
