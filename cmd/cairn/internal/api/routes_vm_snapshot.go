// This file defines the operations that snapshot, roll back, clone and undelete a whole VM.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/proto/pb"
)

type ofVM struct {
	VM string `json:"-" query:"vm" doc:"return only results for this VM"`
}

var assembleVM = []rpc{commandRPC(&pb.Command_AssembleVm{AssembleVm: &pb.AssembleVM{}})}

var vmSnapshotOps = []op{
	get("/vm-snapshots", "vmSnapshots", "List the snapshots of all VMs or of one", []rpc{queryRPC(&pb.QueryRequest_VmSnapshots{VmSnapshots: &pb.VMSnapshotQuery{}})},
		withFlags[ofVM]("vm snapshot ls {VM} -o json"),
		func(ctx context.Context, s *admin.Session, in ofVM) ([]vmops.VMSnapshot, error) {
			return vmops.VMs(s).ListSnapshots(ctx, in.VM)
		}),
	mutate(http.MethodPost, "/vms/{name}/snapshots", "takeVMSnapshot", "Create a snapshot of a VM's definition and all its volumes",
		[]rpc{commandRPC(&pb.Command_SnapshotVm{SnapshotVm: &pb.SnapshotVM{}})},
		withFlags[vmops.SnapshotVM]("vm snapshot create {VM}"),
		func(ctx context.Context, s *admin.Session, in vmops.SnapshotVM) (*vmops.VMSnapshot, error) {
			snap, err := vmops.VMs(s).Snapshot(ctx, in)
			if err != nil {
				return nil, err
			}
			w := vmops.ViewVMSnapshot(snap)
			return &w, nil
		}),
	mutate(http.MethodDelete, "/vms/{name}/snapshots/{snapshot}", "removeVMSnapshot", "Delete a snapshot of a VM and reclaim its space",
		[]rpc{commandRPC(&pb.Command_DeleteVmSnapshot{DeleteVmSnapshot: &pb.DeleteVMSnapshot{}})},
		withFlags[vmops.RemoveVMSnapshot]("vm snapshot rm {VM}@{Snapshot}"), do(vmops.VMs, vmops.VMService.RemoveSnapshot)),
	mutate(http.MethodPost, "/vms/{name}/snapshots/{snapshot}/rollback", "rollbackVM", "Roll a VM back to a snapshot",
		[]rpc{commandRPC(&pb.Command_RollbackVm{RollbackVm: &pb.RollbackVM{}})},
		withFlags[vmops.RollbackVM]("vm rollback {VM}@{Snapshot}"), do(vmops.VMs, vmops.VMService.Rollback)),
	mutate(http.MethodPost, "/vms/{name}/clone", "cloneVM", "Clone a VM or one of its snapshots to a new VM", assembleVM,
		withFlags[vmops.CloneVM]("vm clone {VM}@{Snapshot} {Name}"), viewVM(vmops.VMService.Clone)),
	get("/deleted-vms", "deletedVMs", "List the VMs that can be undeleted", []rpc{queryRPC(&pb.QueryRequest_DeletedVms{DeletedVms: true})},
		fixedCommand[none]("vm", "ls", "--deleted", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]vmops.DeletedVM, error) {
			return vmops.VMs(s).Deleted(ctx)
		}),
	mutate(http.MethodPost, "/vms/{name}/undelete", "undeleteVM", "Undelete a VM", []rpc{commandRPC(&pb.Command_UndeleteVm{UndeleteVm: &pb.UndeleteVM{}})},
		withFlags[vmops.UndeleteVM]("vm undelete {VM}"), viewVM(vmops.VMService.Undelete)),
}

// viewVM is call for a method that returns a VM's definition.
func viewVM[In any](method func(vmops.VMService, context.Context, In) (*pb.VM, error)) func(context.Context, *admin.Session, In) (*vmops.VM, error) {
	return func(ctx context.Context, s *admin.Session, in In) (*vmops.VM, error) {
		vm, err := method(vmops.VMs(s), ctx, in)
		if err != nil {
			return nil, err
		}
		return new(vmops.VMs(s).View(ctx, vm)), nil
	}
}
