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
	return command.Group(&cobra.Command{Use: "nic", Short: "Manage a VM's NICs, which \"cairn vm show\" lists"}, add, nicSet(c), rm)
}

func nicSet(c *command.Cluster) *cobra.Command {
	var n pb.NIC
	cmd := &cobra.Command{
		Use: "set VM NIC", Short: "Change a NIC's firewall rules, addresses or other settings", Args: cobra.ExactArgs(2),
		Long: `Change a NIC. A flag that may be repeated replaces the whole list, and '' empties it. Without any flag,
the command removes the firewall rules, so that all inbound traffic is allowed. Replies to connections
that the guest opens are always allowed.

The firewall of a running VM follows immediately: after --ip, the guest can no longer use its old
addresses. cloud-init configures the new ones at the next boot. A running VM gets another --mtu, --model
or --boot-file at its next start.`,
		Example: "  cairn vm nic set web nic0 --allow tcp:22@10.0.0.0/8 --allow tcp:8000-8080 --allow icmp\n  cairn vm nic set web nic0 --allow none\n  cairn vm nic set web nic0\n" +
			"  cairn vm nic set web nic0 --ip 10.0.5.20 --mtu 9000 --bandwidth 100M\n  cairn vm nic set router nic1 --ip none --trunk 10 --trunk 20-29",
	}
	f := cmd.Flags()
	f.StringSliceVar(&n.Allow, "allow", nil, "allowed inbound traffic: tcp:PORT, udp:PORT-PORT or icmp, each with an optional @SUBNET of sources; any@SUBNET; or none; may be repeated")
	f.StringSliceVar(&n.Addrs, "ip", nil, "IP address of the guest, or none to let the guest choose any; may be repeated")
	f.StringSliceVar(&n.OwnGateways, "gateway", nil, "default gateway instead of the network's; one per address family")
	f.StringSliceVar(&n.OwnDns, "dns", nil, "DNS server instead of the network's; may be repeated")
	f.Uint32Var(&n.Mtu, "mtu", 0, "MTU in bytes, at most the bridge's; 0 for the guest's default")
	f.StringSliceVar(&n.Trunks, "trunk", nil, "VLAN ID or range, such as 20-29, that the guest tags itself; may be repeated")
	f.StringSliceVar(&n.ExtraMacs, "extra-mac", nil, "extra MAC address that the guest may use; may be repeated")
	units.RateVar(f, &n.BandwidthBytes, "bandwidth", "", "limit in bytes per second for each direction, such as 100M; 0 for none")
	f.StringVar(&n.Model, "model", "", "device that the guest sees: virtio, or e1000e for guests without virtio drivers")
	f.StringVar(&n.BootFile, "boot-file", "", "tftp://ADDRESS/FILE for network boot, if cairn assigns the NIC's address; empty removes it")
	cmd.RunE = c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		to := admin.NICChange{Allow: ifChanged(cmd, "allow", n.Allow), Addrs: ifChanged(cmd, "ip", n.Addrs), Gateways: ifChanged(cmd, "gateway", n.OwnGateways),
			DNS: ifChanged(cmd, "dns", n.OwnDns), MTU: ifChanged(cmd, "mtu", n.Mtu), Trunks: ifChanged(cmd, "trunk", n.Trunks), ExtraMACs: ifChanged(cmd, "extra-mac", n.ExtraMacs),
			Bandwidth: ifChanged(cmd, "bandwidth", n.BandwidthBytes), Model: ifChanged(cmd, "model", n.Model), BootFile: ifChanged(cmd, "boot-file", n.BootFile)}
		if to == (admin.NICChange{}) {
			to.Allow = &n.Allow
		}
		return s.VMs().SetNIC(ctx, args[0], args[1], to)
	})
	return cmd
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
	f.Uint32Var(&n.Mtu, "mtu", 0, "MTU of its NICs in bytes, at most the bridge's; 0 for the guest's default")
	units.RateVar(f, &n.BandwidthBytes, "bandwidth", "", "limit of each NIC in bytes per second for each direction, such as 100M; 0 for none")
	lists := map[string]*[]string{"subnet": &n.Subnets, "range": &n.Ranges, "gateway": &n.Gateways, "dns": &n.Dns, "tenant": &n.Tenants}
	for name, help := range map[string]string{
		"subnet": "subnet, such as 10.0.5.0/24; one per address family", "range": "address range for VMs, FIRST-LAST (default: the whole subnet); may be repeated",
		"gateway": "default gateway, which may be outside the subnet; one per address family", "dns": "DNS server; may be repeated", "tenant": "tenant whose users may attach NICs; may be repeated",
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
			if f.Changed("mtu") {
				is.Mtu = n.Mtu
			}
			if f.Changed("bandwidth") {
				is.BandwidthBytes = n.BandwidthBytes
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
