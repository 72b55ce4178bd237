// This file defines the operations that snapshot, roll back, clone and undelete a whole VM.

package api

import (
	"context"
	"net/http"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

type ofVM struct {
	VM string `json:"-" query:"vm" doc:"return only results for this VM"`
}

type newVMSnapshot struct {
	named
	Snapshot string `json:"name,omitempty" doc:"snapshot name; default: the current time"`
}

// reinstatement has the options of the operations that bring back a stored definition.
type reinstatement struct {
	Without      []string `json:"without,omitempty" doc:"volumes to leave out"`
	NewAddresses bool     `json:"newAddresses,omitempty" doc:"give the NICs new MAC and IP addresses, and the guest a new cloud-init instance ID"`
}

func (in reinstatement) flags(line ...string) []string {
	return appendIf(appendIf(line, len(in.Without) > 0, "--without", strings.Join(in.Without, ",")), in.NewAddresses, "--new-addresses")
}

type vmRollback struct {
	oneSnapshot
	reinstatement
	Restart bool `json:"restart,omitempty" doc:"shut the VM down if it is running, and start it after the rollback"`
}

type vmUndeletion struct {
	named
	reinstatement
	New string `json:"name,omitempty" doc:"new name of the VM; default: its old name"`
}

// vmCopy has the options of the operations that create a VM from another's definition.
type vmCopy struct {
	Hostname string   `json:"hostname,omitempty" doc:"host name of a guest with a new cloud-init identity; default: the VM's name"`
	NICs     []string `json:"nics,omitempty" doc:"NICs in place of the original's, such as network=lan"`
	NoNICs   bool     `json:"noNics,omitempty" doc:"leave out all NICs"`
	Tenant   *string  `json:"tenant,omitempty" doc:"tenant that owns the VM and its volumes, or an empty string for none; default: the original's"`
}

func (in vmCopy) flags(line ...string) []string {
	for _, n := range in.NICs {
		line = append(line, "--nic", n)
	}
	if in.Tenant != nil {
		line = append(line, "--tenant="+*in.Tenant)
	}
	return appendIf(appendIf(line, in.Hostname != "", "--hostname", in.Hostname), in.NoNICs, "--no-nics")
}

type vmClone struct {
	named
	vmCopy
	New      string   `json:"name" doc:"name of the new VM"`
	Snapshot string   `json:"snapshot,omitempty" doc:"snapshot to clone; default: the VM's present state"`
	NewTPM   bool     `json:"newTpm,omitempty" doc:"give the clone an empty TPM instead of a copy"`
	Without  []string `json:"without,omitempty" doc:"volumes to leave out"`
}

var assembleVM = []rpc{commandRPC(&pb.Command_AssembleVm{AssembleVm: &pb.AssembleVM{}})}

var vmSnapshotOps = []op{
	get("/vm-snapshots", "vmSnapshots", "List the snapshots of all VMs or of one", []rpc{queryRPC(&pb.QueryRequest_VmSnapshots{VmSnapshots: &pb.VMSnapshotQuery{}})},
		func(in ofVM) []string {
			return append(appendIf([]string{"vm", "snapshot", "ls"}, in.VM != "", in.VM), "-o", "json")
		},
		func(ctx context.Context, s *admin.Session, in ofVM) ([]admin.VMSnapshot, error) {
			return s.VMs().ListSnapshots(ctx, in.VM)
		}),
	mutate(http.MethodPost, "/vms/{name}/snapshots", "takeVMSnapshot", "Create a snapshot of a VM's definition and all its volumes",
		[]rpc{commandRPC(&pb.Command_SnapshotVm{SnapshotVm: &pb.SnapshotVM{}})},
		func(in newVMSnapshot) []string {
			return appendIf([]string{"vm", "snapshot", "create", in.Name}, in.Snapshot != "", "--name", in.Snapshot)
		},
		func(ctx context.Context, s *admin.Session, in newVMSnapshot) (*admin.VMSnapshot, error) {
			snap, err := s.VMs().Snapshot(ctx, admin.SnapshotVM{VM: in.Name, Name: in.Snapshot})
			if err != nil {
				return nil, err
			}
			w := admin.ViewVMSnapshot(snap)
			return &w, nil
		}),
	mutate(http.MethodDelete, "/vms/{name}/snapshots/{snapshot}", "removeVMSnapshot", "Delete a snapshot of a VM and reclaim its space",
		[]rpc{commandRPC(&pb.Command_DeleteVmSnapshot{DeleteVmSnapshot: &pb.DeleteVMSnapshot{}})},
		func(in oneSnapshot) []string { return []string{"vm", "snapshot", "rm", in.full()} },
		func(ctx context.Context, s *admin.Session, in oneSnapshot) (none, error) {
			return none{}, s.VMs().RemoveSnapshot(ctx, in.Name, in.Snapshot)
		}),
	mutate(http.MethodPost, "/vms/{name}/snapshots/{snapshot}/rollback", "rollbackVM", "Roll a VM back to a snapshot",
		[]rpc{commandRPC(&pb.Command_RollbackVm{RollbackVm: &pb.RollbackVM{}})},
		func(in vmRollback) []string {
			return appendIf(in.flags("vm", "rollback", in.full()), in.Restart, "--restart")
		},
		func(ctx context.Context, s *admin.Session, in vmRollback) (none, error) {
			return none{}, s.VMs().Rollback(ctx, admin.RollbackVM{VM: in.Name, Snapshot: in.Snapshot, Without: in.Without, NewAddresses: in.NewAddresses, Restart: in.Restart})
		}),
	mutate(http.MethodPost, "/vms/{name}/clone", "cloneVM", "Clone a VM or one of its snapshots to a new VM", assembleVM, cloneVMCommandLine, cloneVM),
	get("/deleted-vms", "deletedVMs", "List the VMs that can be undeleted", []rpc{queryRPC(&pb.QueryRequest_DeletedVms{DeletedVms: true})},
		fixedCommand[none]("vm", "ls", "--deleted", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]admin.DeletedVM, error) {
			return s.VMs().Deleted(ctx)
		}),
	mutate(http.MethodPost, "/vms/{name}/undelete", "undeleteVM", "Undelete a VM", []rpc{commandRPC(&pb.Command_UndeleteVm{UndeleteVm: &pb.UndeleteVM{}})},
		func(in vmUndeletion) []string {
			return appendIf(in.flags("vm", "undelete", in.Name), in.New != "", "--name", in.New)
		},
		func(ctx context.Context, s *admin.Session, in vmUndeletion) (*admin.VM, error) {
			vm, err := s.VMs().Undelete(ctx, admin.UndeleteVM{VM: in.Name, Name: in.New, Without: in.Without, NewAddresses: in.NewAddresses})
			return viewVM(ctx, s, vm, err)
		}),
}

func cloneVMCommandLine(in vmClone) []string {
	source := in.Name
	if in.Snapshot != "" {
		source = ids.SnapshotName(in.Name, in.Snapshot)
	}
	return appendIf(appendIf(in.flags("vm", "clone", source, in.New), in.NewTPM, "--new-tpm"), len(in.Without) > 0, "--without", strings.Join(in.Without, ","))
}

func cloneVM(ctx context.Context, s *admin.Session, in vmClone) (*admin.VM, error) {
	nics, err := admin.ParseNICs(in.NICs)
	if err != nil {
		return nil, err
	}
	vm, err := s.VMs().Clone(ctx, admin.CloneVM{VM: in.Name, Snapshot: in.Snapshot, Name: in.New, Hostname: in.Hostname, Tenant: in.Tenant,
		NewTPM: in.NewTPM, Without: in.Without, NICs: nics, NoNICs: in.NoNICs})
	return viewVM(ctx, s, vm, err)
}

// viewVM converts the result of an operation that returns a VM.
func viewVM(ctx context.Context, s *admin.Session, vm *pb.VM, err error) (*admin.VM, error) {
	if err != nil {
		return nil, err
	}
	w := s.VMs().View(ctx, vm)
	return &w, nil
}
