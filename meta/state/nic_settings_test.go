package state

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// nicSettings each need a host and a cluster of this version.
var nicSettings = map[string]*pb.NIC{
	"an MTU":        {Bridge: "br0", Mtu: 9000},
	"a trunk":       {Bridge: "br0", Trunks: []string{"20-29"}},
	"an extra MAC":  {Bridge: "br0", ExtraMacs: []string{"02:00:00:00:00:09"}},
	"a limit":       {Bridge: "br0", BandwidthBytes: 1 << 20},
	"a source rule": {Bridge: "br0", Allow: []string{"tcp:22@10.0.0.0/8"}},
}

func bridgedHost(name string, features ...string) *pb.Command {
	return registerHost(&pb.Host{Name: name, Cpus: 4, Features: features, Promise: &pb.HostPromise{Bridges: []string{"br0"}}})
}

func TestNICSettingsNeverRunOnAnOlderHost(t *testing.T) {
	for what, n := range nicSettings {
		c, vm := newYard(t, 1), withNICs("m", n)
		c.raise(NICSettingsFormat - 1)
		if err := CheckFormat(c.kv, putVM(vm, true)); status.Of(err) != status.Unsupported {
			t.Errorf("%s before the upgrade is finished: %v", what, err)
		}
		c.raise(Format)
		c.ok(bridgedHost("old"))
		c.ok(bridgedHost("new", Features()...))
		c.ok(putVM(vm, true))
		wantKind(t, c.to("m", "old"), status.Unsupported, WithoutNICSettings)
		bind := func(host, step, next string) *pb.Result {
			return c.do(bindVM(&pb.BindVM{Vm: "m", Revision: VMByName(c.kv, "m").Revision, Host: host, Desired: "running", Queue: &pb.VMQueue{Step: step, NextHost: next}}))
		}
		wantKind(t, bind("new", "", ""), status.OK, "")
		wantKind(t, bind("new", StepMigrating, "old"), status.Unsupported, WithoutNICSettings)

		c.ok(bridgedHost("new")) // a downgrade
		c.ok(bridgedHost("other", Features()...))
		wantKind(t, bind("new", StepStarting, ""), status.Unsupported, WithoutNICSettings)
		wantKind(t, bind("new", "", ""), status.Unsupported, WithoutNICSettings)
		wantKind(t, bind("new", StepMigrating, "other"), status.OK, "")

		c.ok(putVM(withNICs("running", &pb.NIC{Bridge: "br0"}), true))
		vm = c.to("running", "old").GetVm()
		vm.Nics = append(vm.Nics, n)
		wantKind(t, c.do(putVM(vm, false)), status.Unsupported, WithoutNICSettings)
	}
}

// An older leader lets anything into the log, and all nodes must agree on the outcome.
func TestNICSettingsOfAnOlderLeaderHaveNoEffect(t *testing.T) {
	c, outside := newYard(t, 1), lan()
	c.raise(NICSettingsFormat - 1)
	outside.Gateways = []string{"192.0.2.1"}
	wantKind(t, c.do(putNetwork(outside)), status.Invalid, "not an address in a subnet")
	if NeedsFormat(putNetwork(outside)) != NICSettingsFormat || NeedsFormat(putNetwork(lan())) != 6 {
		t.Error("only a gateway outside the subnet needs the upgrade")
	}
	wantKind(t, c.do(putVM(withNICs("m", nicSettings["a source rule"]), true)), status.Invalid, "invalid firewall rule")
	c.ok(putNetwork(lan()))
	n := c.ok(putVM(withNICs("m", &pb.NIC{Bridge: "br0", Vlan: 5, Addrs: []string{"192.168.1.5/24"}, Trunks: []string{"x"}, Mtu: 1}), true)).Vm.Nics[0]
	if len(n.Gateways) != 1 {
		t.Errorf("an older node stores the gateway, and this one %v", n)
	}
	if c.raise(Format); NeedsNICSettings(VMByName(c.kv, "m")) {
		t.Error("a trunk that nobody has authorized takes effect")
	}
}

func TestGatewayServesOnlyItsSubnet(t *testing.T) {
	c, network := newYard(t, 1), lan()
	c.raise(Format)
	network.Gateways, network.Mtu, network.BandwidthBytes = []string{"192.0.2.1", "fe80::1"}, 1400, 1<<20
	c.ok(putNetwork(network))
	vm := c.ok(putVM(withNICs("m", &pb.NIC{Bridge: "br0", Vlan: 5}), true)).Vm
	if n := vm.Nics[0]; fmt.Sprint(n.Gateways, n.Mtu, n.BandwidthBytes) != "[192.0.2.1 fe80::1] 1400 1048576" {
		t.Errorf("a new NIC is %v", n)
	}
	for _, x := range []struct {
		addrs, gateways, dns []string
		want                 string
	}{
		{[]string{"10.0.5.3"}, nil, nil, "[192.0.2.1] [9.9.9.9]"},
		{[]string{"192.168.1.5/24"}, nil, nil, "[] [9.9.9.9]"},
		{[]string{"192.168.1.5/24"}, []string{"192.168.1.1"}, []string{"192.168.1.2"}, "[192.168.1.1] [192.168.1.2]"},
		{[]string{"10.0.5.3", "fd05::3"}, []string{"10.0.5.6"}, nil, "[10.0.5.6 fe80::1] [9.9.9.9]"},
		{[]string{NoAddress}, nil, nil, "[] []"},
	} {
		n := vm.Nics[0]
		n.Addrs, n.OwnGateways, n.OwnDns = x.addrs, x.gateways, x.dns
		if vm = c.ok(putVM(vm, false)).Vm; fmt.Sprint(vm.Nics[0].Gateways, vm.Nics[0].Dns) != x.want {
			t.Errorf("with %v it is %v", x.addrs, vm.Nics[0])
		}
	}
}

func TestInvalidNICSettingsAreRefused(t *testing.T) {
	c := newYard(t, 1)
	c.raise(Format)
	c.ok(putNetwork(lan()))
	mac := c.ok(putVM(withNICs("web", &pb.NIC{Bridge: "br0"}), true)).Vm.Nics[0].Mac
	one := func(text string) []string { return []string{text} }
	for says, n := range map[string]*pb.NIC{
		"invalid MTU":             {Bridge: "br0", Mtu: 100},
		"at least 1280":           {Bridge: "br0", Vlan: 5, Mtu: 1000},
		"too low":                 {Bridge: "br0", BandwidthBytes: 100},
		"not a valid trunk":       {Bridge: "br0", Trunks: one("9-4095")},
		"carries untagged":        {Bridge: "br0", Vlan: 7, Trunks: one("6-8")},
		"add ip=none":             {Bridge: "br0", Vlan: 5, Trunks: one("6")},
		"not a valid unicast MAC": {Bridge: "br0", ExtraMacs: one("ff:ff:ff:ff:ff:ff")},
		"a NAT interface cannot":  {Bridge: UserMode, BandwidthBytes: 1 << 20},
		"not a valid gateway":     {Bridge: "br0", Addrs: one("10.1.0.2/24"), OwnGateways: one("fe80::1")},
		"name server":             {Bridge: "br0", Addrs: one("10.1.0.2/24"), OwnDns: one("dns")},
		"write 10.0.0.0/8":        {Bridge: "br0", Allow: one("tcp:22@10.0.0.1/8")},
		"the source must be":      {Bridge: "br0", Allow: one("icmp@")},
		"invalid firewall rule":   {Bridge: "br0", Allow: one("any")},
	} {
		wantKind(t, c.do(putVM(withNICs("x", n), true)), status.Invalid, says)
	}
	wantKind(t, c.do(putVM(withNICs("x", &pb.NIC{Bridge: "br0", ExtraMacs: one(mac)}), true)), status.Exists, "VM web already has")
	wantKind(t, c.do(putNetwork(&pb.Network{Name: "b", Bridge: "br1", Mtu: 1})), status.Invalid, "invalid MTU")
	wantKind(t, c.do(putNetwork(&pb.Network{Name: "b", Bridge: "br1", Subnets: one("10.0.0.0/24"), Gateways: one("fe80::1")})), status.Invalid, "gateway")
}

func TestTenantCannotWidenANIC(t *testing.T) {
	c, network := newYard(t, 1), lan()
	c.raise(Format)
	network.BandwidthBytes = 1 << 20
	c.ok(putNetwork(network))
	c.ok(putNetwork(&pb.Network{Name: "second", Bridge: "br1", Tenants: []string{"acme"}}))
	granted := &pb.NIC{Bridge: "br0", Vlan: 5, Addrs: []string{NoAddress}, Trunks: []string{"20"}, ExtraMacs: []string{"02:00:00:00:00:09"}}
	vm := c.ok(putVM(withNICs("acme.m", granted), true)).Vm
	s := scope{kv: c.kv, tenant: "acme"}
	add := func(n *pb.NIC) func(*pb.VM) {
		return func(vm *pb.VM) { n.Bridge, n.Vlan, vm.Nics = "br0", 5, append(vm.Nics, n) }
	}
	for what, x := range map[string]struct {
		may    bool
		change func(*pb.VM)
	}{
		"rules and MTU":              {true, func(vm *pb.VM) { vm.Nics[0].Allow, vm.Nics[0].Mtu = []string{"any@10.0.0.0/8"}, 1400 }},
		"giving up":                  {true, func(vm *pb.VM) { vm.Nics[0].Trunks, vm.Nics[0].ExtraMacs = nil, nil }},
		"a new NIC":                  {true, add(&pb.NIC{})},
		"a wider trunk":              {false, func(vm *pb.VM) { vm.Nics[0].Trunks = []string{"20-21"} }},
		"another MAC":                {false, func(vm *pb.VM) { vm.Nics[0].ExtraMacs = []string{"02:00:00:00:00:0a"} }},
		"no limit":                   {false, func(vm *pb.VM) { vm.Nics[0].BandwidthBytes = 0 }},
		"the trunk on other bridges": {false, func(vm *pb.VM) { vm.Nics[0].Bridge, vm.Nics[0].Vlan, vm.Nics[0].Mac = "br1", 0, "" }},
		"a new NIC with the trunk":   {false, add(&pb.NIC{Trunks: []string{"20"}})},
		"a faster new NIC":           {false, add(&pb.NIC{BandwidthBytes: 2 << 20})},
	} {
		next := proto.CloneOf(vm)
		x.change(next)
		for by, err := range map[string]error{"a change": s.nics(next), "a rollback": s.reinstate(next, vm, nil, nil)} {
			if x.may && err != nil || !x.may && status.Of(err) != status.Permission {
				t.Errorf("%s, by %s: %v", what, by, err)
			}
		}
	}
}

func TestTenantCannotRollBackToRevokedAddresses(t *testing.T) {
	for _, x := range []struct {
		then, now string // now "": the NIC is removed
		renew     bool
		may       bool
	}{
		{then: "10.0.5.2", now: "10.0.5.3", may: true},
		{then: "10.0.5.2", may: true},
		{then: NoAddress, now: NoAddress, may: true},
		{then: NoAddress, now: "10.0.5.3"},
		{then: NoAddress, now: "10.0.5.3", renew: true},
		{then: NoAddress},
		{then: "192.0.2.9/24", now: "192.0.2.9/24", may: true},
		{then: "192.0.2.9/24", now: "10.0.5.3"},
		{then: "192.0.2.9/24", now: "10.0.5.3", renew: true, may: true},
	} {
		c := newVMCluster(t)
		c.edit(func(vm *pb.VM) { vm.Nics[0].Addrs = []string{x.then} })
		c.snapshotWeb("a", "")
		c.edit(func(vm *pb.VM) {
			if vm.Nics[0].Addrs = []string{x.now}; x.now == "" {
				vm.Nics = nil
			}
		})
		cmd := rollbackVM("a")
		cmd.GetRollbackVm().NewAddresses = x.renew
		if err := Narrow(c.kv, "acme", cmd); x.may && err != nil || !x.may && status.Of(err) != status.Permission {
			t.Errorf("%+v: %v", x, err)
		}
	}
}

func TestChangedNICsMarkTheSeedButDoNotBlockAStart(t *testing.T) {
	c, vm := newYard(t, 1), withNICs("m", &pb.NIC{Bridge: "br0"})
	c.raise(Format)
	c.ok(bridgedHost("new", Features()...))
	vm.Disks, vm.Roles = []string{"seed"}, map[string]string{"seed": RoleSeed}
	vm = c.ok(putVM(vm, true)).Vm
	for i, x := range []struct {
		stale  bool
		change func()
	}{
		{false, func() { vm.Nics[0].Allow, vm.Nics[0].BandwidthBytes = []string{"icmp"}, 1<<20 }},
		{true, func() { vm.Nics[0].Mtu = 1400 }},
		{true, func() { vm.Nics[0].Addrs = []string{"10.0.0.2/24"} }},
		{true, func() { vm.Nics[0].OwnGateways = []string{"10.0.0.1"} }},
		{false, func() {}},
		{true, func() { vm.Nics = append(vm.Nics, &pb.NIC{Bridge: "br0"}) }},
		{true, func() { vm.Nics = vm.Nics[1:] }},
	} {
		vm.StaleSeed = nil
		x.change()
		if vm = c.ok(putVM(vm, false)).Vm; vm.StaleSeed.GetNicsOnly() != x.stale {
			t.Errorf("change %d: %v", i, vm.StaleSeed)
		}
	}
	wantKind(t, c.to("m", "new"), status.OK, "")
	vm.Nics[0].ExtraMacs = []string{"02:00:00:00:00:09"}
	if ForgetAddresses(vm); vm.StaleSeed.NicsOnly || len(vm.Nics[0].ExtraMacs) > 0 {
		t.Errorf("a copy keeps the original's identity: %v", vm)
	}
}
