// This file checks that a cluster has what a VM from a backup needs. It may be a new cluster.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// checkRestore makes the checks of a restore before its task is created. The task repeats them, and
// gives the warnings.
func (s VMBackupService) checkRestore(ctx context.Context, repository string, r RestoreVM, m vmManifest, original *pb.VM) error {
	quiet := *s.Session
	quiet.Say = func(string, ...any) {}
	s.Session = &quiet
	p, err := planRestore(r, m, original)
	if err = cmp.Or(s.checkRestoredName(ctx, r.Name), err); err != nil {
		return err
	}
	if _, err := s.disksToRestore(ctx, p); err != nil {
		return err
	}
	for _, d := range p.disks {
		if err := volumeops.Volumes(s.Session).CheckCanFill(ctx, p.names[d.Name], r.Replicas); err != nil {
			return err
		}
	}
	row, err := Repositories(s.Session).get(ctx, repository)
	if err != nil {
		return err
	}
	if row.Tenant != "" { // the task may replace the tenant and the addresses; see distrustTenant
		p.Tenant, p.NewAddresses = cmp.Or(p.Tenant, &row.Tenant), true
	}
	_, err = s.restoredDefinition(ctx, p)
	return err
}

func (s VMBackupService) checkRestoredName(ctx context.Context, name string) error {
	err := vmops.VMs(s.Session).CheckNameFree(ctx, name)
	if status.Of(err) == status.Exists {
		return status.Errorf(status.Exists, "VM %s already exists: give the restored VM another name, or remove that VM first", name)
	}
	return err
}

// checkTenantsExist refuses to create a tenant by the way: it would have neither its key nor its quotas.
func (s VMBackupService) checkTenantsExist(ctx context.Context, p *vmRestore) error {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	if err != nil || p.Tenant != nil {
		return err
	}
	for _, d := range p.disks {
		if d.Tenant != "" && !slices.ContainsFunc(rep.Tenants, func(t *pb.Tenant) bool { return t.Name == d.Tenant }) {
			return status.Errorf(status.NotFound, "volume %s belonged to tenant %s, which does not exist here: create it with `cairn tenant create %s`, "+
				"or restore the VM with --tenant OTHER or --tenant ''", d.Name, d.Tenant, ids.ShellWord(d.Tenant))
		}
	}
	return nil
}

// restoreNICs connects a VM's NICs to the networks of this cluster that have their networks' names.
// It sets renew if the original, or another copy of it, is in the cluster.
func (s VMBackupService) restoreNICs(ctx context.Context, p *vmRestore, vm *pb.VM, renew *bool) error {
	others, err := vmops.VMs(s.Session).List(ctx)
	if err != nil {
		return err
	}
	if at := slices.IndexFunc(others, func(o *pb.VM) bool { return isSameVM(o, p.original) }); at >= 0 && !*renew {
		s.Say("VM %s gets its own addresses and cloud-init identity, because VM %s has the original's", vm.Name, others[at].Name)
		*renew = true
	}
	networks, err := vmops.Networks(s.Session).List(ctx)
	if err != nil {
		return err
	}
	for _, n := range vm.Nics {
		if n.Network == "" {
			continue
		}
		at := slices.IndexFunc(networks, func(net *pb.Network) bool { return net.Name == n.Network })
		if at < 0 {
			return status.Errorf(status.NotFound, "%s of the VM was on network %s, which does not exist here: create it with `%s`, or restore the VM with --nic or --no-nics",
				n.Name, n.Network, networkCommand(n))
		}
		if n.Bridge, n.Vlan = networks[at].Bridge, networks[at].Vlan; *renew {
			continue
		}
		if err := checkAddressesFree(n, networks[at], others); err != nil {
			return err
		}
	}
	state.KeepAddresses(vm)
	return p.checkTenantsNetworks(vm, networks)
}

// distrustTenant prepares the restore from a tenant's repository by a command or a task that is not the
// tenant's. The tenant can write any manifest there, and the metadata would not restrict this restore.
func (s VMBackupService) distrustTenant(ctx context.Context, repo *backup.Repo, r *RestoreVM) (err error) {
	switch {
	case s.TaskRun == nil && !r.trusted:
		var owner repoOwner
		owner, err = Repositories(s.Session).ownerAt(ctx, repo)
		r.writtenBy = owner.tenant
	case s.TaskRun != nil && s.TaskRun.Task().Tenant == "" && s.TaskRun.Task().Scope.GetRepository() != "":
		var row *pb.Repository
		row, err = Repositories(s.Session).query(ctx, &pb.RepositoryQuery{Name: s.TaskRun.Task().Scope.Repository, WithSecrets: true}) // as in Open
		r.writtenBy = row.GetTenant()
	}
	if r.writtenBy != "" && r.Tenant == nil {
		r.Tenant = new(r.writtenBy)
	}
	return err
}

// checkOwners refuses a manifest in a tenant's repository that names the backups of others. Unless the user
// has chosen the tenant, it also refuses the VM of a former tenant.
func (s VMBackupService) checkOwners(ctx context.Context, p *vmRestore, chosen bool) error {
	former, err := Backups(s.Session).FormerTenants(ctx, p.writtenBy)
	if err != nil {
		return err
	}
	tenants := map[string]bool{p.original.GetNeeds().GetTenant(): true}
	for _, x := range p.indexes {
		if tenants[x.Tenant()] = true; !(repoOwner{p.writtenBy, former}).has(x) {
			return status.Errorf(status.Permission, "backup %s is in a repository of tenant %s, and has a part that is not that tenant's: "+
				"if you trust it, add --trust-definition, and choose the tenant with --tenant", p.Backup, p.writtenBy)
		}
	}
	if chosen {
		return nil
	}
	for tenant := range tenants {
		if err := Backups(s.Session).checkNotFormer(ctx, p.Backup, p.indexes[0], tenant); err != nil {
			return err
		}
	}
	return nil
}

// checkAsTenant refuses a definition from a tenant's repository that the tenant could not create.
func (r RestoreVM) checkAsTenant(vm *pb.VM) error {
	if r.writtenBy == "" {
		return nil
	}
	if err := state.CheckTenantVM(r.writtenBy, vm, ""); err != nil {
		return status.Errorf(status.Permission, "backup %s is in a repository of tenant %s, and has a setting that the tenant may not choose (%s): "+
			"if you trust it, restore it from the repository's location, with --trust-definition", r.Backup, r.writtenBy, status.Plain(err))
	}
	return nil
}

// checkTenantsNetworks is checkAsTenant for the NICs.
func (r RestoreVM) checkTenantsNetworks(vm *pb.VM, networks []*pb.Network) error {
	for _, n := range vm.Nics {
		at := slices.IndexFunc(networks, func(net *pb.Network) bool {
			return net.Bridge == n.Bridge && net.Vlan == n.Vlan && slices.Contains(net.Tenants, r.writtenBy)
		})
		if r.writtenBy != "" && (at < 0 || state.CheckTenantNIC(r.writtenBy, n, nil, networks[at]) != nil) {
			return status.Errorf(status.Permission, "backup %s is in a repository of tenant %s, which may not use the network of %s, or not with its trunks, extra MACs or bandwidth limit: restore the VM with --nic or --no-nics",
				r.Backup, r.writtenBy, n.Name)
		}
		if r.writtenBy != "" && n.Network == "" && len(networks[at].Subnets) > 0 { // it would get no address, and could send from any
			return status.Errorf(status.Permission, "backup %s is in a repository of tenant %s, which may not give %s ip=none: restore the VM with --nic or --no-nics",
				r.Backup, r.writtenBy, n.Name)
		}
	}
	return nil
}

// isSameVM reports whether o is the VM that a backup was made of, or has one of its MACs.
func isSameVM(o, original *pb.VM) bool {
	return o.Id == original.Id && o.CreatedUnixNs == original.CreatedUnixNs || slices.ContainsFunc(o.Nics, func(n *pb.NIC) bool {
		return slices.ContainsFunc(original.Nics, func(was *pb.NIC) bool { return was.Mac == n.Mac })
	})
}

// checkAddressesFree returns an error unless a NIC can have its old addresses on a network.
func checkAddressesFree(n *pb.NIC, network *pb.Network, others []*pb.VM) error {
	for _, text := range n.Addrs {
		addr, _ := netip.ParsePrefix(text) // the metadata refuses one that is invalid
		within := func(subnet string) bool {
			p, err := netip.ParsePrefix(subnet)
			return err == nil && p.Contains(addr.Addr())
		}
		if !slices.ContainsFunc(network.Subnets, within) {
			return status.Errorf(status.Invalid, "%s of the VM had the address %s, which is outside the subnets of network %s: add --new-addresses, or --nic network=%[3]s,ip=ADDRESS",
				n.Name, text, network.Name)
		}
		for _, o := range others {
			if slices.ContainsFunc(o.Nics, func(on *pb.NIC) bool { return on.Network == n.Network && slices.Contains(on.Addrs, text) }) {
				return status.Errorf(status.Exists, "%s of the VM had the address %s, which VM %s has now: free it, or add --new-addresses", n.Name, text, o.Name)
			}
		}
	}
	return nil
}

// networkCommand returns the command that creates a NIC's network, as far as the NIC tells.
func networkCommand(n *pb.NIC) string {
	line := fmt.Sprintf("cairn vm network create %s --bridge %s", ids.ShellWord(n.Network), ids.ShellWord(n.Bridge))
	if n.Vlan != 0 {
		line += fmt.Sprintf(" --vlan %d", n.Vlan)
	}
	var subnets []string
	for _, text := range n.Addrs {
		if p, err := netip.ParsePrefix(text); err == nil && !slices.Contains(subnets, p.Masked().String()) {
			subnets = append(subnets, p.Masked().String())
			line += " --subnet " + p.Masked().String()
		}
	}
	for _, gateway := range n.Gateways {
		line += " --gateway " + ids.ShellWord(gateway)
	}
	for _, server := range n.Dns {
		line += " --dns " + ids.ShellWord(server)
	}
	return line
}

// warnOfHostNeeds tells the user what the hosts must have before the VM can start.
func (s VMBackupService) warnOfHostNeeds(ctx context.Context, vm *pb.VM) error {
	for _, file := range vmops.NonEmpty([]string{vm.Kernel, vm.Initrd}) {
		s.Say("warning: VM %s boots from the file %s on its host, which is not in the backup: copy it to the hosts, or name another with `cairn vm set`", vm.Name, file)
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil || !slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return h.Host.Cpus > 0 }) { // a tenant's users do not see what hosts have
		return err
	}
	if !slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return state.Lacks(h.Host.Platform, vm) == "" }) {
		first, advice := hosts[0].Host, ""
		if state.Lacks(first.Platform, &pb.VM{}) == "" && state.Lacks(first.Platform, &pb.VM{Hardware: vm.Hardware}) != "" {
			advice = fmt.Sprintf(". Change its hardware with `cairn vm set %s --cpu default --machine-type default`", vm.Name)
		}
		s.Say("warning: VM %s cannot start on any host yet: the first, %s, %s%s", vm.Name, first.Name, state.Lacks(first.Platform, vm), advice)
	}
	for _, bridge := range state.Bridges(vm) {
		if !slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return slices.Contains(h.Host.GetPromise().GetBridges(), bridge) }) {
			s.Say("warning: VM %s cannot start on any host yet: the first, %s, %s", vm.Name, hosts[0].Host.Name, state.WithoutBridge(bridge))
		}
	}
	return nil
}

// checkRestoredDisks is checkRestored for each volume of a VM's backup that holds the guest's data.
func (s VMBackupService) checkRestoredDisks(ctx context.Context, vm, original *pb.VM, m vmManifest, without []string) error {
	var volumes []*pb.Volume
	for _, name := range state.VolumesOf(vm) {
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return err
		}
		volumes = append(volumes, v)
	}
	var all []error
	for _, d := range m.Disks {
		if role := original.Roles[d.Name]; role != state.RoleSeed && role != state.RoleCDROM && !d.leftOut() && !slices.Contains(without, d.Name) {
			all = append(all, checkRestored("VM "+vm.Name, d.Backup, volumes...))
		}
	}
	if len(all) == 0 {
		return volumeops.OtherSource("VM "+vm.Name, "the restore includes no disk by which to recognize it")
	}
	return cmp.Or(all...)
}
