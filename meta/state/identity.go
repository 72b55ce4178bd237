// This file keeps what belongs to a VM or tenant from reaching a later one of the same name.

package state

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// nextID returns a new id. After a restore of the metadata it continues from the volume ids, which have
// jumped over all ids that the original cluster can have used since the backup.
func nextID(kv KV, counter string) uint64 {
	if k := key(tMeta, counter); kv.Get(restoredKey) != nil {
		for _, lost := range lostIDs(kv) {
			kv.Set(k, put64(max(u64(kv.Get(k)), lost[1])))
		}
	}
	return next(kv, counter)
}

// identifyTenant gives an id to a tenant that is about to be stored for the first time.
func identifyTenant(kv KV, t *pb.Tenant) {
	if t.Id == 0 && t.Name != "" && FormatOf(kv) >= 7 && kv.Get(key(tTenant, t.Name)) == nil {
		t.Id = nextID(kv, "tenant")
		t.FormerUntilUnixNs = int64(max(u64(kv.Get(removalKey(t.Name))), u64(kv.Get(removalKey("")))))
	}
}

// removalKey holds the time at which a tenant of a name was last removed, from state version 9 on. Backups
// outlive a tenant and know only its name. The time of its creation would not do: a tenant that is created
// again after a restore of the metadata is the same one. The name "" stands for all names.
func removalKey(tenant string) []byte { return key(tMeta, "removed-tenant/", tenant) }

func (a *apply) recordRemoval(tenant string) {
	if FormatOf(a.kv) >= 9 {
		a.kv.Set(removalKey(tenant), put64(uint64(a.now)))
	}
}

// assumeEarlierRemovals accounts for the removals that earlier state versions did not record.
func (a *apply) assumeEarlierRemovals() {
	if FormatOf(a.kv) > 1 { // a new cluster has had none
		a.kv.Set(removalKey(""), put64(uint64(a.now)))
	}
}

const vmDisposals = "vm-disposals"

// VMDisposals returns a number that changes when a VM is removed or changes its tenant.
func VMDisposals(kv KV) uint64 { return u64(kv.Get(key(tMeta, vmDisposals))) }

// recordOwner is called when a valid definition replaces old, which is nil for a new VM.
func (a *apply) recordOwner(old, vm *pb.VM) {
	if FormatOf(a.kv) < 7 {
		return
	}
	vm.TenantChanges = old.GetTenantChanges()
	if old == nil {
		a.cancelTasksOfVM(vm.Name)
	} else if old.GetNeeds().GetTenant() != vm.GetNeeds().GetTenant() {
		vm.TenantChanges++
		next(a.kv, vmDisposals)
	}
}

// vmTaskKey is the index entry of an unfinished task that has a VM in its scope.
func vmTaskKey(t *pb.Task) []byte { return key(tTaskIndex, "m", t.Scope.GetVm(), "\x00", t.Id) }

// cancelTasksOfVM cancels the tasks that were meant for an earlier VM with the name of a new one.
func (a *apply) cancelTasksOfVM(name string) {
	var ids []uint64
	a.kv.Scan(key(tTaskIndex, "m", name, "\x00"), nil, func(k, _ []byte) bool {
		ids = append(ids, u64(k[len(k)-8:]))
		return true
	})
	for _, id := range ids {
		if id != a.task.GetId() {
			a.endTask(TaskByID(a.kv, id), taskCancelled, "VM "+name+" was removed")
		}
	}
}

// disown is part of the removal of a tenant. Its tasks and VMs stay, but belong to no tenant, and its
// networks are no longer open to its name.
func (a *apply) disown(tenant string) {
	if FormatOf(a.kv) < 7 {
		return
	}
	for _, t := range Tasks(a.kv) {
		if t.Tenant == tenant && !TaskEnded(t) {
			a.endTask(t, taskCancelled, "tenant "+tenant+" was removed")
		}
	}
	for _, t := range Tasks(a.kv) { // ending a task may have displaced another
		if t.Tenant == tenant {
			t.Tenant = ""
			a.storeTask(t)
		}
	}
	for _, old := range VMs(a.kv) {
		if old.GetNeeds().GetTenant() == tenant {
			vm := proto.CloneOf(old)
			vm.Needs.Tenant = ""
			a.recordOwner(old, vm)
			a.storeVM(old, vm)
			a.event("VM %s belongs to no tenant", vm.Name)
		}
	}
	for _, d := range theirDeletedVMs(tenant, all[pb.DeletedVM](a.kv, key(tDeletedVM), nil, 0)) {
		d.Vm.Needs.Tenant = ""
		d.Vm.TenantChanges++
		put(a.kv, key(tDeletedVM, d.Vm.Id), d)
		next(a.kv, vmDisposals)
	}
	for _, n := range all[pb.Network](a.kv, key(tNetwork), nil, 0) {
		if i := slices.Index(n.Tenants, tenant); i >= 0 {
			n.Tenants = slices.Delete(n.Tenants, i, i+1)
			put(a.kv, key(tNetwork, n.Name), n)
		}
	}
}
