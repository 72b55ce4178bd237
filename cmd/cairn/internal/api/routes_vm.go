// This file defines the VM operations.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/proto/pb"
)

var putVM = []rpc{commandRPC(&pb.Command_PutVm{PutVm: &pb.PutVM{}})}

var bindVM = []rpc{commandRPC(&pb.Command_BindVm{BindVm: &pb.BindVM{}})}

var vmOps = []op{
	get("/vms", "vms", "List the VMs", seeVMs, fixedCommand[none]("vm", "ls", "-o", "json"), vms),
	get("/vms/{name}", "vm", "Show a VM", seeVMs,
		withFlags[vmops.ShowVM]("vm show {VM} -o json"), call(vmops.VMs, vmops.VMService.Show)),
	mutate(http.MethodPost, "/vms/{name}/start", "startVM", "Start a VM", bindVM,
		withFlags[vmops.StartVM]("vm start {VM}"), do(vmops.VMs, vmops.VMService.Start)),
	mutate(http.MethodPost, "/vms/{name}/stop", "stopVM", "Shut down a VM", bindVM,
		withFlags[vmops.StopVM]("vm stop {VM}"), do(vmops.VMs, vmops.VMService.Stop)),
	mutate(http.MethodDelete, "/vms/{name}", "removeVM", "Remove a VM, with or without its disks", []rpc{commandRPC(&pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{}})},
		withFlags[vmops.RemoveVM]("vm rm {VM}"), do(vmops.VMs, vmops.VMService.Remove)),
	mutate(http.MethodPost, "/vms/{name}/reboot", "rebootVM", "Reboot a VM", bindVM,
		withFlags[vmops.RebootVM]("vm reboot {VM}"), do(vmops.VMs, vmops.VMService.Reboot)),
	mutate(http.MethodPost, "/vms/{name}/disks", "addDisk", "Add a disk to a VM, with hot-plug if it is running", putVM,
		withFlags[vmops.AddVMDisk]("vm disk add {VM} {Volume}"), do(vmops.VMs, vmops.VMService.AddDisk)),
	mutate(http.MethodPost, "/vms/{name}/disks/{volume}/transport", "setDiskTransport", "Change the transport or the bus of a VM's disk, from the VM's next start", putVM,
		withFlags[vmops.SetVMDisk]("vm disk set {VM} {Volume}"), do(vmops.VMs, vmops.VMService.SetDisk)),
	mutate(http.MethodDelete, "/vms/{name}/disks/{volume}", "removeDisk", "Remove a disk from a VM, even while it is running, and keep the volume", putVM,
		withFlags[vmops.RemoveVMDisk]("vm disk rm {VM} {Volume}"), do(vmops.VMs, vmops.VMService.RemoveDisk)),
	mutate(http.MethodPost, "/vms/{name}/cdrom/insert", "insertDisc", "Insert an ISO image into a VM's CD-ROM drive, even while the VM is running", assembleVM,
		withFlags[vmops.InsertDisc]("vm cdrom insert {VM} {Image}"), do(vmops.VMs, vmops.VMService.InsertDisc)),
	mutate(http.MethodPost, "/vms/{name}/cdrom/eject", "ejectDisc", "Eject a disc from a VM's CD-ROM drive", assembleVM,
		withFlags[vmops.EjectDisc]("vm cdrom eject {VM}"), do(vmops.VMs, vmops.VMService.EjectDisc)),
	mutate(http.MethodPost, "/vms/{name}/migrate", "migrateVM", "Migrate a running VM to another host", append([]rpc{hostRPC("LookNow")}, bindVM...),
		withFlags[vmops.MigrateVM]("vm migrate {VM}"), call(vmops.VMs, vmops.VMService.Migrate)),
	mutate(http.MethodPost, "/vms/{name}/migrate/cancel", "cancelMigration", "Cancel a VM's live migration", []rpc{hostRPC("CancelMigration")},
		func(in named) []string { return []string{"vm", "migrate", in.Name, "--cancel"} },
		func(ctx context.Context, s *admin.Session, in named) (*vmops.VM, error) {
			return vmops.VMs(s).CancelMigration(ctx, in.Name)
		}),
}

func vms(ctx context.Context, s *admin.Session, _ none) ([]vmops.VM, error) {
	all, err := vmops.VMs(s).List(ctx)
	out := []vmops.VM{}
	for _, vm := range all {
		out = append(out, vmops.VMs(s).View(ctx, vm))
	}
	return out, err
}
