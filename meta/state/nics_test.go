package state

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func putNetwork(n *pb.Network) *pb.Command {
	return &pb.Command{Op: &pb.Command_PutNetwork{PutNetwork: &pb.PutNetwork{Network: n}}}
}

func withNICs(name string, nics ...*pb.NIC) *pb.VM {
	return &pb.VM{Name: name, Desired: "stopped", Nics: nics}
}

func lan() *pb.Network {
	return &pb.Network{Name: "lan", Bridge: "br0", Vlan: 5, Subnets: []string{"10.0.5.0/29", "fd05::/64"}, Gateways: []string{"10.0.5.1"}, Dns: []string{"9.9.9.9"}, Tenants: []string{"acme"}}
}

func TestNICsGetNamesAndAddresses(t *testing.T) {
	c := newYard(t, 1)
	c.raise(6)
	c.ok(putNetwork(lan()))
	web := c.ok(putVM(withNICs("web", &pb.NIC{Bridge: "br0", Vlan: 5, Mac: "02:00:00:00:00:07"}, &pb.NIC{Bridge: "br0"}, &pb.NIC{Bridge: UserMode}), true)).Vm
	n := web.Nics[0]
	if fmt.Sprintf("%s %s %s %s %s", n.Name, n.Addrs, n.Gateways, n.Dns, n.Network) != "nic0 [10.0.5.2/29 fd05::ff:fe00:7/64] [10.0.5.1] [9.9.9.9] lan" {
		t.Errorf("a card on a network is %v", n)
	}
	if o := web.Nics[1]; o.Name != "nic1" || len(o.Addrs) != 0 || o.Mac == "" || o.Mac == n.Mac || web.Nics[2].Mac == o.Mac {
		t.Errorf("the others are %v", web.Nics[1:])
	}

	// A NIC keeps its addresses, whatever else changes and whatever a client sends.
	again := proto.Clone(web).(*pb.VM)
	again.Cpus, again.Nics[0].Network, again.Nics[0].Gateways = 2, "other", []string{"10.0.5.6"}
	if got := c.ok(putVM(again, false)).Vm; !proto.Equal(got.Nics[0], n) {
		t.Errorf("after a change of something else it is %v", got.Nics[0])
	}
	c.ok(putNetwork(&pb.Network{Name: "lan", Bridge: "br0", Vlan: 5, Subnets: []string{"10.0.5.0/29"}, Gateways: []string{"10.0.5.1"}}))
	if got := VMByName(c.kv, "web"); !proto.Equal(got.Nics[0], n) {
		t.Errorf("after a change of its network it is %v", got.Nics[0])
	}
	if next := c.ok(putVM(withNICs("b", &pb.NIC{Bridge: "br0", Vlan: 5}), true)).Vm.Nics[0]; fmt.Sprint(next.Addrs) != "[10.0.5.3/29]" {
		t.Errorf("the next card has %v", next.Addrs)
	}
	c.ok(&pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: "web"}}})
	if next := c.ok(putVM(withNICs("c", &pb.NIC{Bridge: "br0", Vlan: 5, Mac: n.Mac}), true)).Vm.Nics[0]; fmt.Sprint(next.Addrs) != "[10.0.5.2/29]" {
		t.Errorf("a card after the first VM's end has %v", next.Addrs)
	}
	for _, name := range []string{"d", "e", "f"} {
		c.ok(putVM(withNICs(name, &pb.NIC{Bridge: "br0", Vlan: 5}), true))
	}
	wantKind(t, c.do(putVM(withNICs("g", &pb.NIC{Bridge: "br0", Vlan: 5}), true)), status.NoSpace, "network lan has no free address")
	c.ok(putVM(withNICs("g", &pb.NIC{Bridge: "br0", Vlan: 5, Addrs: []string{NoAddress}}), true))
}

func TestInvalidNICsAndNetworksAreRefused(t *testing.T) {
	c := newYard(t, 1)
	c.raise(6)
	c.ok(putNetwork(lan()))
	mac := c.ok(putVM(withNICs("web", &pb.NIC{Bridge: "br0", Vlan: 5}), true)).Vm.Nics[0].Mac
	for _, x := range []struct {
		kind status.Kind
		says string
		nics []*pb.NIC
	}{
		{status.Invalid, "not a valid bridge name", []*pb.NIC{{}}},
		{status.Invalid, "not a valid bridge name", []*pb.NIC{{Bridge: "a/b"}}},
		{status.Invalid, "VLAN 4095", []*pb.NIC{{Bridge: "br0", Vlan: 4095}}},
		{status.Invalid, "not a valid unicast MAC", []*pb.NIC{{Bridge: "br0", Mac: "01:00:00:00:00:01"}}},
		{status.Exists, "VM web already has a NIC with the MAC", []*pb.NIC{{Bridge: "br1", Mac: mac}}},
		{status.Invalid, "two NICs have the MAC", []*pb.NIC{{Bridge: "br1", Mac: "02:00:00:00:00:01"}, {Bridge: "br1", Mac: "02-00-00-00-00-01"}}},
		{status.Exists, "VM web already has 10.0.5.2", []*pb.NIC{{Bridge: "br0", Vlan: 5, Addrs: []string{"10.0.5.2"}}}},
		{status.Invalid, "the gateway", []*pb.NIC{{Bridge: "br0", Vlan: 5, Addrs: []string{"10.0.5.1"}}}},
		{status.Invalid, "add its prefix length", []*pb.NIC{{Bridge: "br0", Addrs: []string{"10.0.5.2"}}}},
		{status.Invalid, "not a valid unicast IP address", []*pb.NIC{{Bridge: "br0", Addrs: []string{"224.0.0.1/4"}}}},
		{status.Invalid, "10.0.2.15", []*pb.NIC{{Bridge: UserMode, Addrs: []string{"10.0.5.2/24"}}}},
		{status.Invalid, "forwarded", []*pb.NIC{{Bridge: "br0", Forwards: []string{"22:22"}}}},
		{status.Invalid, "invalid or already in use", []*pb.NIC{{Name: "nic1", Bridge: "br0"}, {Name: "nic1", Bridge: "br0"}}},
		{status.TooBig, "9 NICs", slices.Repeat([]*pb.NIC{{Bridge: "br0"}}, 9)},
	} {
		wantKind(t, c.do(putVM(withNICs("x", x.nics...), true)), x.kind, x.says)
	}
	theirs := withNICs("x", &pb.NIC{Bridge: "br0", Vlan: 5, Addrs: []string{"10.0.5.2"}})
	theirs.Needs = &pb.VMNeeds{Tenant: "acme"}
	wantKind(t, c.do(putVM(theirs, true)), status.Exists, "another VM already has 10.0.5.2")
	for says, n := range map[string]*pb.Network{
		"already uses VLAN 5 of bridge br0": {Name: "b", Bridge: "br0", Vlan: 5},
		"not a valid subnet":                {Name: "b", Bridge: "br1", Subnets: []string{"10.0.0.1/24"}},
		"two subnets of the same IP family": {Name: "b", Bridge: "br1", Subnets: []string{"10.0.0.0/24", "10.0.1.0/24"}},
		"not a valid address range":         {Name: "b", Bridge: "br1", Subnets: []string{"10.0.0.0/24"}, Ranges: []string{"10.0.0.9-10.0.0.3"}},
		"no subnet of its family":           {Name: "b", Bridge: "br1", Subnets: []string{"10.0.0.0/24"}, Gateways: []string{"fd00::1"}},
		"has no bridge":                     {Name: "b", Bridge: UserMode},
		"not a valid IP address":            {Name: "b", Bridge: "br1", Dns: []string{"x"}},
	} {
		if res := c.do(putNetwork(n)); res.Status == 0 {
			t.Errorf("%v is a network", n)
		} else {
			wantKind(t, res, status.Kind(res.Status), says)
		}
	}
	moved := lan()
	moved.Vlan = 6
	wantKind(t, c.do(putNetwork(moved)), status.Held, "VM web has an address")
	wantKind(t, c.do(&pb.Command{Op: &pb.Command_DeleteNetwork{DeleteNetwork: &pb.DeleteNetwork{Name: "lan"}}}), status.Held, "VM web has an address")
}

func TestBindNeedsBridgeOfNIC(t *testing.T) {
	c := newYard(t, 2)
	c.raise(6)
	c.ok(registerHost(&pb.Host{Name: "h1", Cpus: 4, MemoryBytes: 8 << 30, Promise: &pb.HostPromise{Bridges: []string{"br0"}}}))
	c.ok(putVM(withNICs("web", &pb.NIC{Bridge: "br0"}), true))
	c.ok(putVM(withNICs("try", &pb.NIC{Bridge: UserMode}), true))
	wantKind(t, c.to("web", "h0"), status.Conflict, "has no bridge br0 for VMs")
	wantKind(t, c.to("try", "h1"), status.Conflict, "does not allow NAT interfaces")
	wantKind(t, c.to("web", "h1"), status.OK, "")
}

func TestTenantNICsUseOwnNetworks(t *testing.T) {
	c := newYard(t, 1)
	c.raise(6)
	c.ok(putNetwork(lan()))
	c.ok(putNetwork(&pb.Network{Name: "office", Bridge: "br0", Subnets: []string{"10.0.0.0/24"}}))
	vm := func(n *pb.NIC) *pb.Command { return putVM(withNICs("acme.x", n), true) }
	for says, n := range map[string]*pb.NIC{
		"a NIC on this network":        {Bridge: "br0"},
		"on this network":              {Bridge: UserMode},
		"choosing a NIC's MAC":         {Bridge: "br0", Vlan: 5, Mac: "02:00:00:00:00:01"},
		"an address outside":           {Bridge: "br0", Vlan: 5, Addrs: []string{"192.168.0.1/24"}},
		"outside the network's ranges": {Bridge: "br0", Vlan: 5, Addrs: []string{NoAddress}},
	} {
		err := scope{c.kv, "acme"}.nics(vm(n).GetPutVm().Vm)
		wantKind(t, &pb.Result{Status: uint32(status.Of(err)), Detail: fmt.Sprint(err)}, status.Permission, says)
	}
	for _, n := range []*pb.NIC{{Bridge: "br0", Vlan: 5}, {Bridge: "br0", Vlan: 5, Addrs: []string{"10.0.5.4"}}} {
		if err := (scope{c.kv, "acme"}).nics(vm(n).GetPutVm().Vm); err != nil {
			t.Errorf("%v: %v", n, err)
		}
	}
	// A NIC that an administrator added to the VM may stay, but may not be changed.
	own := c.ok(vm(&pb.NIC{Bridge: "br0"})).Vm
	if err := (scope{c.kv, "acme"}).nics(own); err != nil {
		t.Error(err)
	}
	own.Nics[0].Addrs = []string{"10.0.0.7/24"}
	if err := (scope{c.kv, "acme"}).nics(own); status.Of(err) != status.Permission {
		t.Errorf("it takes another address: %v", err)
	}
}

// As VMs come and go, no address or MAC is assigned twice, and a free one is always found.
func TestNICAddressesAreUnique(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		c := newYard(t, 0)
		c.raise(6)
		c.ok(putNetwork(&pb.Network{Name: "n", Bridge: "br", Subnets: []string{"10.0.0.0/28"}, Gateways: []string{"10.0.0.5"}, Ranges: []string{"10.0.0.3-10.0.0.6", "10.0.0.9-10.0.0.10"}}))
		there := map[string]bool{}
		for range 40 {
			name := fmt.Sprintf("vm%d", rapid.IntRange(0, 7).Draw(r, "vm"))
			if there[name] {
				c.ok(&pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: name}}})
				delete(there, name)
				continue
			}
			res := c.do(putVM(withNICs(name, &pb.NIC{Bridge: "br"}), true))
			if (res.Status == 0) != (len(there) < 5) {
				r.Fatalf("with %d of 5 addresses taken: %v", len(there), res)
			}
			if res.Status == 0 {
				there[name] = true
			}
			seen := map[string]string{}
			for _, vm := range VMs(c.kv) {
				for _, what := range append(vm.Nics[0].Addrs, vm.Nics[0].Mac) {
					if seen[what] != "" || what == "10.0.0.5/28" {
						r.Fatalf("%s has %s, as %q has", vm.Name, what, seen[what])
					}
					seen[what] = vm.Name
				}
			}
		}
	})
}

func TestUnusedNetworkCanBeRemoved(t *testing.T) {
	c := newYard(t, 1)
	c.raise(6)
	c.ok(putNetwork(lan()))
	c.ok(commandOf(&pb.DeleteNetwork{Name: "lan"}))
	wantKind(t, c.do(commandOf(&pb.DeleteNetwork{Name: "lan"})), status.NotFound, "lan")
}
