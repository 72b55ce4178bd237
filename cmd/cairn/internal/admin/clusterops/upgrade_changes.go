// This file names, before an upgrade from 1.2.0, the changes of behaviour that the cluster's objects will meet.
// The release notes list all changes.

package clusterops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const outdatedClients = "once the upgrade is finished, a command line of an earlier release cannot back up, restore or import volumes, or change or stop VMs: " +
	"upgrade cairn on every machine that runs scripts or scheduled jobs"

func (u *upgrader) announceChanges(ctx context.Context) error {
	if u.Rollback || u.cluster.StateVersion() >= state.SafeguardsFormat {
		return nil
	}
	repositories, err := backupops.Repositories(u.Session).List(ctx)
	if err != nil {
		return err
	}
	placement, err := Placement(u.Session).SetPolicy(ctx, SetPlacement{})
	if err != nil {
		return err
	}
	for _, change := range comingChanges(u.cluster, repositories, placement.Order) {
		u.Say("what changes: %s", change)
	}
	u.Say("%s", outdatedClients)
	return nil
}

// namesWhere returns the names of the objects that match.
func namesWhere[T any](all []T, match func(T) (name string, ok bool)) (names []string) {
	for _, x := range all {
		if name, ok := match(x); ok {
			names = append(names, name)
		}
	}
	return names
}

// comingChanges returns a sentence for each change that applies. order is that of the VM queue.
func comingChanges(c *health.Cluster, repositories []backupops.Repository, order string) (changes []string) {
	add := func(format string, names []string) {
		if len(names) > 0 {
			changes = append(changes, fmt.Sprintf(format, units.Some(names)))
		}
	}
	volumes := func(match func(health.Volume) bool) []string {
		return namesWhere(c.Volumes, func(v health.Volume) (string, bool) { return v.Name, match(v) })
	}
	vms := func(match func(*pb.VM) bool) []string {
		return namesWhere(c.VMs, func(vm *pb.VM) (string, bool) { return vm.Name, match(vm) })
	}
	repos := func(match func(backupops.Repository) bool) []string {
		return namesWhere(repositories, func(r backupops.Repository) (string, bool) { return r.Name, !r.ReadOnly && match(r) })
	}
	protection := admin.ValueOr(c.Protection, health.Protection{})

	encrypted := volumes(func(v health.Volume) bool { return v.Key != "" || len(v.Keys) > 0 })
	add("exports of encrypted volumes (%s), and their backups to unencrypted repositories, fail without --no-encrypt, or its option in Proxmox VE and Cinder", encrypted)
	if len(encrypted) > 0 {
		add("these repositories are unencrypted, so check the jobs that back up to them: %s", repos(func(r backupops.Repository) bool { return !r.Encrypted }))
	}
	add("sweeps of %s free no data from before the upgrade until you run `cairn repo sweep NAME --abandon`", repos(func(backupops.Repository) bool { return true }))
	add("`cairn protect run` and `cairn protect drill` fail for policies that name what does not exist (%s): correct them with `cairn protect set`",
		namesWhere(protection.Policies, func(p health.Policy) (string, bool) { return p.Name, len(p.Missing) > 0 }))
	add("volumes that have replaced their originals (%s) share a name with those in repositories, so a restore needs NAME@ID until their next backup",
		volumes(func(v health.Volume) bool { return strings.HasPrefix(v.Tags[volumeops.RestoredFrom], v.Name+"@") }))

	add("images (%s) cannot be attached or changed once the upgrade is finished: use a clone", volumes(func(v health.Volume) bool { return v.Tags[volumeops.ImageTag] != "" && v.Holder != "" && !v.Borrowed }))
	add("volumes with an idle client, as on a client machine (%s), are detached only with --force", volumes(func(v health.Volume) bool { return v.Client != "" }))
	for _, domain := range []string{"rack", "zone"} {
		if len(volumes(func(v health.Volume) bool { return v.Domain == domain })) > 0 {
			add("no volume can be created with --domain "+domain+" until these hosts have that label: %s", health.Unlabelled(c.Hosts, domain))
		}
	}
	add("no volume can be created for a tenant that does not exist, also by a Kubernetes storage class, because these tenants have keys: %s",
		namesWhere(c.Tenants, func(t health.Tenant) (string, bool) { return t.Name, t.Key != "" }))

	add("`cairn vm stop`, `cairn vm reboot` and cold moves leave a guest (%s) running that has not shut down after a minute: give scripts --timeout or --force", vms(func(*pb.VM) bool { return true }))
	add("hosts that cannot isolate QEMU (%s) start and receive no VMs, unless their configuration has `require_vm_isolation = false`",
		namesWhere(c.Hosts, func(h health.Host) (string, bool) { return h.Name, h.VMsOpen != "" && !h.VMsRefused }))
	if order == "priority" {
		changes = append(changes, "a VM is not preempted if its guest has not shut down after a minute")
	}
	add("VMs with a TPM (%s) need a restart or a migration once the upgrade is finished, and `cairn vm rm` needs --delete-tpm for them", vms(func(vm *pb.VM) bool {
		return slices.ContainsFunc(vm.Disks, func(disk string) bool { return vm.Roles[disk] == state.RoleTPM })
	}))
	return changes
}
