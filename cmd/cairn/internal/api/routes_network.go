// This file defines the operations on VM networks and NICs.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/proto/pb"
)

var networkOps = []op{
	get("/networks", "networks", "List the VM networks", []rpc{queryRPC(&pb.QueryRequest_Networks{Networks: true})}, fixedCommand[none]("vm", "network", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]vmops.VMNetwork, error) {
			all, err := vmops.Networks(s).List(ctx)
			out := []vmops.VMNetwork{}
			for _, n := range all {
				out = append(out, vmops.NetworkView(n))
			}
			return out, err
		}),
	mutate(http.MethodPost, "/networks/{name}", "setNetwork", "Create a VM network, or replace its settings for new NICs", []rpc{commandRPC(&pb.Command_PutNetwork{PutNetwork: &pb.PutNetwork{}})},
		withFlags[vmops.SetVMNetwork]("vm network set {Name}"), call(vmops.Networks, vmops.NetworkService.Replace)),
	mutate(http.MethodDelete, "/networks/{name}", "removeNetwork", "Remove a network that no VM uses", []rpc{commandRPC(&pb.Command_DeleteNetwork{DeleteNetwork: &pb.DeleteNetwork{}})},
		withFlags[vmops.RemoveVMNetwork]("vm network rm {Name}"), do(vmops.Networks, vmops.NetworkService.Remove)),
	mutate(http.MethodPost, "/vms/{name}/nics", "addNIC", "Add a NIC to a VM, with hot-plug if it is running", putVM,
		withFlags[vmops.AddNIC]("vm nic add {VM} {NIC}"), call(vmops.VMs, vmops.VMService.AddNIC)),
	mutate(http.MethodPost, "/vms/{name}/nics/{nic}", "setNIC", "Change the settings of a NIC that the request names", putVM,
		withFlags[vmops.NICChange]("vm nic set {VM} {NIC}"), do(vmops.VMs, vmops.VMService.SetNIC)),
	mutate(http.MethodDelete, "/vms/{name}/nics/{nic}", "removeNIC", "Remove a NIC from a VM, even while it is running", putVM,
		withFlags[vmops.RemoveNIC]("vm nic rm {VM} {NIC}"), do(vmops.VMs, vmops.VMService.RemoveNIC)),
}
