package vmops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestOnlyAllowAllOpensANIC(t *testing.T) {
	s, _ := withOneVM(t, nil)
	for _, c := range []struct {
		allow *[]string
		kind  status.Kind
		want  string
	}{
		{&[]string{}, status.OK, ""}, // it never had rules
		{&[]string{"tcp:22"}, status.OK, "tcp:22"},
		{nil, status.Invalid, "tcp:22"},
		{&[]string{}, status.Invalid, "tcp:22"},
		{&[]string{"all"}, status.OK, ""},
	} {
		err := s.SetNIC(t.Context(), NICChange{VM: "web", NIC: "nic0", Allow: c.allow})
		if vm, _ := s.Get(t.Context(), "web"); status.Of(err) != c.kind || strings.Join(vm.Nics[0].Allow, " ") != c.want {
			t.Errorf("%v: got %v and %v", c.allow, err, vm.Nics[0])
		}
	}
}

func TestCloneWithAnotherNICKeepsTheRules(t *testing.T) {
	s, _ := twoVMService(t)
	snap := &pb.VMSnapshot{Vm: &pb.VM{Name: "web", Volume: "c", Nics: []*pb.NIC{{Name: "nic0", Bridge: "br0", Allow: []string{"tcp:22"}}}},
		Volumes: []*pb.VMVolume{{Name: "c"}}}
	for card, want := range map[string]string{"bridge=br1": "tcp:22", "bridge=br1,allow=icmp": "icmp", "bridge=br1,allow=all": "", "user": ""} {
		r := CloneVM{VM: "web", Name: "copy", NICs: []string{card}}
		r.nics, _ = ParseNICs(r.NICs)
		op, err := s.planClone(t.Context(), snap, r)
		if err != nil || strings.Join(op.Put.Vm.Nics[0].Allow, " ") != want {
			t.Errorf("--nic %s: got %v, %v", card, op.GetPut().GetVm().GetNics(), err)
		}
	}
}

func TestLibvirtXMLDropsNoRulesUnasked(t *testing.T) {
	s, m := twoVMService(t)
	m.Change(func() { m.Web.Nics[0].Allow = []string{"tcp:22"} })
	_, err := s.LibvirtXML(t.Context(), MachineXML{Name: "web", Host: "host-1"})
	admintest.WantRefusal(t, err, status.Invalid, "--without-firewall")
}
