// This file defines the VM operations.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
)

var putVM = []rpc{commandRPC(&pb.Command_PutVm{PutVm: &pb.PutVM{}})}

var bindVM = []rpc{commandRPC(&pb.Command_BindVm{BindVm: &pb.BindVM{}})}

var vmOps = []op{
	get("/vms", "vms", "List the VMs", seeVMs, fixedCommand[none]("vm", "ls", "-o", "json"), vms),
	get("/vms/{name}", "vm", "Show a VM", seeVMs,
		withFlags[admin.ShowVM]("vm show {VM} -o json"), call(admin.VMs, admin.VMService.Show)),
	mutate(http.MethodPost, "/vms/{name}/start", "startVM", "Start a VM", bindVM,
		withFlags[admin.StartVM]("vm start {VM}"), do(admin.VMs, admin.VMService.Start)),
	mutate(http.MethodPost, "/vms/{name}/stop", "stopVM", "Shut down a VM", bindVM,
		withFlags[admin.StopVM]("vm stop {VM}"), do(admin.VMs, admin.VMService.Stop)),
	mutate(http.MethodDelete, "/vms/{name}", "removeVM", "Remove a VM and keep its volumes", []rpc{commandRPC(&pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{}})},
		withFlags[admin.RemoveVM]("vm rm {VM}"), do(admin.VMs, admin.VMService.Remove)),
	mutate(http.MethodPost, "/vms/{name}/reboot", "rebootVM", "Reboot a VM", bindVM,
		withFlags[admin.RebootVM]("vm reboot {VM}"), do(admin.VMs, admin.VMService.Reboot)),
	mutate(http.MethodPost, "/vms/{name}/disks", "addDisk", "Add a disk to a VM, with hot-plug if it is running", putVM,
		withFlags[admin.AddVMDisk]("vm disk add {VM} {Volume}"), do(admin.VMs, admin.VMService.AddDisk)),
	mutate(http.MethodPost, "/vms/{name}/disks/{volume}/transport", "setDiskTransport", "Change the transport or the bus of a VM's disk, from the VM's next start", putVM,
		withFlags[admin.SetVMDisk]("vm disk set {VM} {Volume}"), do(admin.VMs, admin.VMService.SetDisk)),
	mutate(http.MethodDelete, "/vms/{name}/disks/{volume}", "removeDisk", "Remove a disk from a VM, even while it is running, and keep the volume", putVM,
		withFlags[admin.RemoveVMDisk]("vm disk rm {VM} {Volume}"), do(admin.VMs, admin.VMService.RemoveDisk)),
	mutate(http.MethodPost, "/vms/{name}/cdrom/insert", "insertDisc", "Insert an ISO image into a VM's CD-ROM drive, even while the VM is running", assembleVM,
		withFlags[admin.InsertDisc]("vm cdrom insert {VM} {Image}"), do(admin.VMs, admin.VMService.InsertDisc)),
	mutate(http.MethodPost, "/vms/{name}/cdrom/eject", "ejectDisc", "Eject a disc from a VM's CD-ROM drive", assembleVM,
		withFlags[admin.EjectDisc]("vm cdrom eject {VM}"), do(admin.VMs, admin.VMService.EjectDisc)),
	mutate(http.MethodPost, "/vms/{name}/migrate", "migrateVM", "Migrate a running VM to another host", append([]rpc{hostRPC("LookNow")}, bindVM...),
		withFlags[admin.MigrateVM]("vm migrate {VM}"), call(admin.VMs, admin.VMService.Migrate)),
	mutate(http.MethodPost, "/vms/{name}/migrate/cancel", "cancelMigration", "Cancel a VM's live migration", []rpc{hostRPC("CancelMigration")},
		func(in named) []string { return []string{"vm", "migrate", in.Name, "--cancel"} },
		func(ctx context.Context, s *admin.Session, in named) (*admin.VM, error) {
			return admin.VMs(s).CancelMigration(ctx, in.Name)
		}),
}

func vms(ctx context.Context, s *admin.Session, _ none) ([]admin.VM, error) {
	all, err := admin.VMs(s).List(ctx)
	out := []admin.VM{}
	for _, vm := range all {
		out = append(out, admin.VMs(s).View(ctx, vm))
	}
	return out, err
}
