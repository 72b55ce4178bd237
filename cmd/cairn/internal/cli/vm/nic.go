// This file implements `cairn vm nic` and `cairn vm network`.

package vm

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func nic(c *command.Cluster) *cobra.Command {
	var out output.Flag
	add := out.On(&cobra.Command{
		Use: "add VM NIC", Short: "Add a NIC to a VM; a running VM gets it immediately", Args: cobra.ExactArgs(2),
		Example: "  cairn vm nic add web bridge=br0,vlan=5\n  cairn vm nic add web network=lan,ip=10.0.5.20",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			card, err := admin.ParseNIC(args[1])
			if err != nil {
				return err
			}
			w, err := s.VMs().AddNIC(ctx, args[0], card)
			if err != nil {
				return err
			}
			return out.Show(w, nil, [][]string{{w.Name, w.String()}})
		}),
	})
	rm := &cobra.Command{
		Use: "rm VM NIC", Short: "Remove a NIC from a VM", Args: cobra.ExactArgs(2), Example: "  cairn vm nic rm web nic1",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.VMs().RemoveNIC(ctx, args[0], args[1])
		}),
	}
	var allow []string
	var model, bootFile string
	set := &cobra.Command{
		Use: "set VM NIC", Short: "Set a NIC's inbound firewall rules, model or boot file", Args: cobra.ExactArgs(2),
		Long: `Set a NIC's inbound firewall rules. They apply immediately to a running VM. Replies to connections
that the guest opens are always allowed. Without any flag, all inbound traffic is allowed.

A running VM gets another --model or --boot-file at its next start.`,
		Example: "  cairn vm nic set web nic0 --allow tcp:22 --allow tcp:8000-8080 --allow icmp\n  cairn vm nic set web nic0 --allow none\n  cairn vm nic set web nic0",
	}
	set.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		if model, file := ifChanged(set, "model", model), ifChanged(set, "boot-file", bootFile); model != nil || file != nil {
			if err := s.VMs().SetNICDevice(ctx, args[0], args[1], model, file); err != nil || !set.Flags().Changed("allow") {
				return err
			}
		}
		return s.VMs().AllowNIC(ctx, args[0], args[1], allow)
	})
	set.Flags().StringVar(&model, "model", "", "device that the guest sees: virtio, or e1000e for guests without virtio drivers")
	set.Flags().StringVar(&bootFile, "boot-file", "", "tftp://ADDRESS/FILE for network boot, if cairn assigns the NIC's address; empty removes it")
	set.Flags().StringSliceVar(&allow, "allow", nil, "allowed inbound traffic: tcp:PORT, udp:PORT-PORT, icmp or none; may be repeated")
	return command.Group(&cobra.Command{Use: "nic", Short: "Manage a VM's NICs, which \"cairn vm show\" lists"}, add, set, rm)
}

func network(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "network", Short: "Manage the networks that assign addresses to NICs"}, networkSet(c), networkCreate(c), networkList(c), &cobra.Command{
		Use: "rm NAME", Short: "Remove a network that no VM uses", Args: cobra.ExactArgs(1), Example: "  cairn vm network rm lan",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.Networks().Remove(ctx, args[0])
		}),
	})
}

func networkSet(c *command.Cluster) *cobra.Command {
	var n pb.Network
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Create or change a network; changes apply only to new NICs", Args: cobra.ExactArgs(1),
		Example: "  cairn vm network set lan --bridge br0 --vlan 5 --subnet 10.0.5.0/24 --range 10.0.5.100-10.0.5.199 --gateway 10.0.5.1 --dns 10.0.5.1",
	}
	f := cmd.Flags()
	f.StringVar(&n.Bridge, "bridge", "", "bridge on the hosts that carries the network")
	f.Uint32Var(&n.Vlan, "vlan", 0, "VLAN ID, 1 to 4094 (default: untagged)")
	lists := map[string]*[]string{"subnet": &n.Subnets, "range": &n.Ranges, "gateway": &n.Gateways, "dns": &n.Dns, "tenant": &n.Tenants}
	for name, help := range map[string]string{
		"subnet": "subnet, such as 10.0.5.0/24; one per address family", "range": "address range for VMs, FIRST-LAST (default: the whole subnet); may be repeated",
		"gateway": "default gateway; one per address family", "dns": "DNS server; may be repeated", "tenant": "tenant whose users may attach NICs; may be repeated",
	} {
		f.StringArrayVar(lists[name], name, nil, help)
	}
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		return s.Networks().Set(ctx, args[0], func(is *pb.Network) {
			if f.Changed("bridge") {
				is.Bridge = n.Bridge
			}
			if f.Changed("vlan") {
				is.Vlan = n.Vlan
			}
			for name, to := range map[string]*[]string{"subnet": &is.Subnets, "range": &is.Ranges, "gateway": &is.Gateways, "dns": &is.Dns, "tenant": &is.Tenants} {
				if f.Changed(name) {
					*to = *lists[name]
				}
			}
		})
	})
	return c.WithObject(cmd, func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		n, err := findNetwork(ctx, s, args[0])
		if n == nil {
			return nil, err
		}
		return admin.NetworkView(n), nil
	})
}

// networkCreate is networkSet for a network that must not exist yet.
func networkCreate(c *command.Cluster) *cobra.Command {
	cmd := command.Alias("create", "cairn vm network set", command.Describe("Create a network; fails if the network exists", networkSet(c)))
	cmd.PreRunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		if n, err := findNetwork(ctx, s, args[0]); n == nil {
			return err
		}
		return status.Errorf(status.Conflict, "network %[1]s already exists; change it with `cairn vm network set %[1]s`", args[0])
	})
	return cmd
}

// findNetwork returns the network with a name, or nil if there is none.
func findNetwork(ctx context.Context, s *admin.Session, name string) (*pb.Network, error) {
	all, err := s.Networks().List(ctx)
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
			all, err := s.Networks().List(ctx)
			if err != nil {
				return err
			}
			l := out.List("NETWORK", "BRIDGE", "VLAN", "SUBNETS", "RANGES", "GATEWAYS", "TENANTS")
			for _, n := range all {
				cell := func(texts []string) string { return units.Dash(strings.Join(texts, " ")) }
				l.Add(admin.NetworkView(n), n.Name, n.Bridge, fmt.Sprint(n.Vlan), cell(n.Subnets), cell(n.Ranges), cell(n.Gateways), cell(n.Tenants))
			}
			return l.End(nil)
		}),
	})
}
