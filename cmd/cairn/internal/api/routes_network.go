// This file defines the operations on VM networks and NICs.

package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type networkSettings struct {
	named
	Bridge    string   `json:"bridge" doc:"bridge on the hosts that carries the network"`
	VLAN      uint32   `json:"vlan,omitempty" doc:"VLAN ID, 1 to 4094; default untagged"`
	Subnets   []string `json:"subnets,omitempty" doc:"subnets, such as 10.0.5.0/24; one per address family"`
	Ranges    []string `json:"ranges,omitempty" doc:"address ranges for VMs, as FIRST-LAST; default: the whole subnet"`
	Gateways  []string `json:"gateways,omitempty" doc:"default gateways; one per address family"`
	DNS       []string `json:"dns,omitempty" doc:"DNS servers"`
	Tenants   []string `json:"tenants,omitempty" doc:"tenants whose users may attach NICs"`
	MTU       uint32   `json:"mtu,omitempty" doc:"MTU of its NICs"`
	Bandwidth uint64   `json:"bandwidthBytes,omitempty" doc:"limit of each NIC in bytes per second for each direction"`
}

type newNIC struct {
	named
	NIC string `json:"nic" sample:"network=lan" doc:"the NIC as in cairn vm nic add, such as network=lan,allow=tcp:22"`
}

type oneNIC struct {
	named
	NIC string `json:"-" path:"nic" doc:"name of the NIC, such as nic0"`
}

type nicChange struct {
	oneNIC
	Allow     *[]string `json:"allow,omitempty" doc:"inbound firewall rules, such as tcp:22@10.0.0.0/8; an empty list allows everything"`
	Addrs     *[]string `json:"addresses,omitempty" doc:"IP addresses of the guest, or none"`
	Gateways  *[]string `json:"gateways,omitempty" doc:"default gateways instead of the network's"`
	DNS       *[]string `json:"dns,omitempty" doc:"DNS servers instead of the network's"`
	Trunks    *[]string `json:"trunks,omitempty" doc:"VLAN IDs or ranges, such as 20-29, that the guest tags itself"`
	ExtraMACs *[]string `json:"extraMACs,omitempty" doc:"extra MAC addresses that the guest may use"`
	MTU       *uint32   `json:"mtu,omitempty" doc:"MTU; 0 for the guest's default"`
	Bandwidth *uint64   `json:"bandwidthBytes,omitempty" doc:"limit in bytes per second for each direction; 0 for none"`
}

var networkOps = []op{
	get("/networks", "networks", "List the VM networks", []rpc{queryRPC(&pb.QueryRequest_Networks{Networks: true})}, fixedCommand[none]("vm", "network", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]admin.VMNetwork, error) {
			all, err := s.Networks().List(ctx)
			out := []admin.VMNetwork{}
			for _, n := range all {
				out = append(out, admin.NetworkView(n))
			}
			return out, err
		}),
	mutate(http.MethodPost, "/networks/{name}", "setNetwork", "Create a VM network, or replace its settings for new NICs", []rpc{commandRPC(&pb.Command_PutNetwork{PutNetwork: &pb.PutNetwork{}})},
		networkCommandLine, setNetwork),
	mutate(http.MethodDelete, "/networks/{name}", "removeNetwork", "Remove a network that no VM uses", []rpc{commandRPC(&pb.Command_DeleteNetwork{DeleteNetwork: &pb.DeleteNetwork{}})},
		func(in named) []string { return []string{"vm", "network", "rm", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Networks().Remove(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/vms/{name}/nics", "addNIC", "Add a NIC to a VM, with hot-plug if it is running", putVM,
		func(in newNIC) []string { return []string{"vm", "nic", "add", in.Name, in.NIC} },
		func(ctx context.Context, s *admin.Session, in newNIC) (admin.NIC, error) {
			card, err := admin.ParseNIC(in.NIC)
			if err != nil {
				return admin.NIC{}, err
			}
			return s.VMs().AddNIC(ctx, in.Name, card)
		}),
	mutate(http.MethodPost, "/vms/{name}/nics/{nic}", "setNIC", "Change the settings of a NIC that the request names", putVM, nicCommandLine,
		func(ctx context.Context, s *admin.Session, in nicChange) (none, error) {
			to := admin.NICChange{Allow: in.Allow, Addrs: in.Addrs, Gateways: in.Gateways, DNS: in.DNS, Trunks: in.Trunks, ExtraMACs: in.ExtraMACs, MTU: in.MTU, Bandwidth: in.Bandwidth}
			if to == (admin.NICChange{}) {
				return none{}, status.Errorf(status.Invalid, "nothing to change: specify a setting, such as allow")
			}
			return none{}, s.VMs().SetNIC(ctx, in.Name, in.NIC, to)
		}),
	mutate(http.MethodDelete, "/vms/{name}/nics/{nic}", "removeNIC", "Remove a NIC from a VM, even while it is running", putVM,
		func(in oneNIC) []string { return []string{"vm", "nic", "rm", in.Name, in.NIC} },
		func(ctx context.Context, s *admin.Session, in oneNIC) (none, error) {
			return none{}, s.VMs().RemoveNIC(ctx, in.Name, in.NIC)
		}),
}

func networkCommandLine(in networkSettings) []string {
	cmd := appendIf([]string{"vm", "network", "set", in.Name, "--bridge", in.Bridge}, in.VLAN > 0, "--vlan", fmt.Sprint(in.VLAN))
	cmd = appendEach(appendEach(appendEach(cmd, "--subnet", in.Subnets), "--range", in.Ranges), "--gateway", in.Gateways)
	cmd = appendEach(appendEach(cmd, "--dns", in.DNS), "--tenant", in.Tenants)
	return appendIf(appendIf(cmd, in.MTU > 0, "--mtu", fmt.Sprint(in.MTU)), in.Bandwidth > 0, "--bandwidth", request.SizeWord(in.Bandwidth))
}

func setNetwork(ctx context.Context, s *admin.Session, in networkSettings) (admin.VMNetwork, error) {
	to := &pb.Network{Name: in.Name, Bridge: in.Bridge, Vlan: in.VLAN, Subnets: in.Subnets, Ranges: in.Ranges, Gateways: in.Gateways, Dns: in.DNS, Tenants: in.Tenants,
		Mtu: in.MTU, BandwidthBytes: in.Bandwidth}
	return admin.NetworkView(to), s.Networks().Set(ctx, in.Name, func(n *pb.Network) {
		proto.Reset(n)
		proto.Merge(n, to)
	})
}

func nicCommandLine(in nicChange) []string {
	cmd := []string{"vm", "nic", "set", in.Name, in.NIC}
	list := func(flag string, values *[]string) {
		if values != nil {
			cmd = append(cmd, flag, strings.Join(*values, ","))
		}
	}
	list("--allow", in.Allow)
	list("--ip", in.Addrs)
	list("--gateway", in.Gateways)
	list("--dns", in.DNS)
	list("--trunk", in.Trunks)
	list("--extra-mac", in.ExtraMACs)
	if in.MTU != nil {
		cmd = append(cmd, "--mtu", fmt.Sprint(*in.MTU))
	}
	if in.Bandwidth != nil {
		cmd = append(cmd, "--bandwidth", request.SizeWord(*in.Bandwidth))
	}
	return cmd
}
