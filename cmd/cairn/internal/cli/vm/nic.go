// This file implements `cairn vm nic` and `cairn vm network`.

package vm

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func nic(c *command.Cluster) *cobra.Command {
	var removal vmops.RemoveNIC
	var out output.Flag
	var r vmops.AddNIC
	add := out.On(&cobra.Command{
		Use: "add VM NIC", Short: "Add a NIC to a VM; a running VM gets it immediately", Args: cobra.ExactArgs(2),
		Example: "  cairn vm nic add web bridge=br0,vlan=5\n  cairn vm nic add web network=lan,ip=10.0.5.20",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM, r.NIC = args[0], args[1]
			w, err := vmops.VMs(s).AddNIC(ctx, r)
			if err != nil {
				return err
			}
			return out.Show(w, nil, [][]string{{w.Name, w.String()}})
		}),
	})
	rm := command.Bind(&cobra.Command{
		Use: "rm VM NIC", Short: "Remove a NIC from a VM", Args: cobra.ExactArgs(2), Example: "  cairn vm nic rm web nic1",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			removal.VM, removal.NIC = args[0], args[1]
			return vmops.VMs(s).RemoveNIC(ctx, removal)
		}),
	}, &removal)
	return command.Group(&cobra.Command{Use: "nic", Short: "Manage a VM's NICs, which \"cairn vm show\" lists"}, command.Bind(add, &r), nicSet(c), rm)
}

func nicSet(c *command.Cluster) *cobra.Command {
	var r vmops.NICChange
	cmd := &cobra.Command{
		Use: "set VM NIC", Short: "Change a NIC's firewall rules, addresses or other settings", Args: cobra.ExactArgs(2),
		Long: `Change a NIC. A flag that may be repeated replaces the whole list, and '' empties it. Only --allow all
removes the firewall rules, so that all inbound traffic is allowed. Replies to connections that the guest
opens are always allowed.

The firewall of a running VM follows immediately: after --ip, the guest can no longer use its old
addresses. cloud-init configures the new ones at the next boot. A running VM gets another --mtu, --model
or --boot-file at its next start.`,
		Example: "  cairn vm nic set web nic0 --allow tcp:22@10.0.0.0/8 --allow tcp:8000-8080 --allow icmp\n  cairn vm nic set web nic0 --allow none\n  cairn vm nic set web nic0 --allow all\n" +
			"  cairn vm nic set web nic0 --ip 10.0.5.20 --mtu 9000 --bandwidth 100M\n  cairn vm nic set router nic1 --ip none --trunk 10 --trunk 20-29",
	}
	cmd.RunE = c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		r.VM, r.NIC = args[0], args[1]
		return vmops.VMs(s).SetNIC(ctx, r)
	})
	return command.Bind(cmd, &r)
}

func network(c *command.Cluster) *cobra.Command {
	var r vmops.RemoveVMNetwork
	return command.Group(&cobra.Command{Use: "network", Short: "Manage the networks that assign addresses to NICs"}, networkSet(c), networkCreate(c), networkList(c), command.Bind(&cobra.Command{
		Use: "rm NAME", Short: "Remove a network that no VM uses", Args: cobra.ExactArgs(1), Example: "  cairn vm network rm lan",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return vmops.Networks(s).Remove(ctx, r)
		}),
	}, &r))
}

func networkSet(c *command.Cluster) *cobra.Command {
	var r vmops.SetVMNetwork
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Create or change a network; changes apply only to new NICs", Args: cobra.ExactArgs(1),
		Example: "  cairn vm network set lan --bridge br0 --vlan 5 --subnet 10.0.5.0/24 --range 10.0.5.100-10.0.5.199 --gateway 10.0.5.1 --dns 10.0.5.1",
	}
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		r.Name = args[0]
		_, err := vmops.Networks(s).Set(ctx, r)
		return err
	})
	return c.WithObject(command.Bind(cmd, &r), func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		n, err := findNetwork(ctx, s, args[0])
		if n == nil {
			return nil, err
		}
		return vmops.NetworkView(n), nil
	})
}

// networkCreate is networkSet for a network that must not exist yet.
func networkCreate(c *command.Cluster) *cobra.Command {
	cmd := command.Alias("create", "cairn vm network set", command.Describe("Create a network; fails if the network exists", networkSet(c)))
	cmd.PreRunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		if n, err := findNetwork(ctx, s, args[0]); n == nil || cmd.Flag("if-not-exists").Value.String() == "true" {
			return err
		}
		return status.Errorf(status.Conflict, "network %[1]s already exists; change it with `cairn vm network set %[1]s`", args[0])
	})
	return cmd
}

// findNetwork returns the network with a name, or nil if there is none.
func findNetwork(ctx context.Context, s *admin.Session, name string) (*pb.Network, error) {
	all, err := vmops.Networks(s).List(ctx)
	if i := slices.IndexFunc(all, func(n *pb.Network) bool { return n.Name == name }); i >= 0 {
		return all[i], nil
	}
	return nil, err
}

func networkList(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls", Short: "List VM networks", Args: cobra.NoArgs, Example: "  cairn vm network ls",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			all, err := vmops.Networks(s).List(ctx)
			if err != nil {
				return err
			}
			l := out.List("NETWORK", "BRIDGE", "VLAN", "SUBNETS", "RANGES", "GATEWAYS", "TENANTS")
			for _, n := range all {
				cell := func(texts []string) string { return units.Dash(strings.Join(texts, " ")) }
				l.Add(vmops.NetworkView(n), n.Name, n.Bridge, fmt.Sprint(n.Vlan), cell(n.Subnets), cell(n.Ranges), cell(n.Gateways), cell(n.Tenants))
			}
			return l.End(nil)
		}),
	})
}
