package vmops

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestRollbackWhoseRestartFails(t *testing.T) {
	s, m := twoVMService(t)
	for _, c := range []struct {
		quota         uint64
		kind          status.Kind
		text, desired string
	}{
		{2 << 30, status.NoSpace, "was not rolled back and is still running", "running"},
		{3 << 30, status.Held, "was rolled back to snapshot a, but is stopped", "stopped"},
	} {
		m.Change(func() { m.Quota = c.quota })
		admintest.WantRefusal(t, s.Rollback(t.Context(), RollbackVM{VM: "web", Snapshot: "a", Restart: true}), c.kind, c.text)
		if vm, err := s.Get(t.Context(), "web"); err != nil || vm.Desired != c.desired {
			t.Errorf("the VM is %v, %v", vm, err)
		}
	}
}

func TestDiskOfTwoVMs(t *testing.T) {
	s, m := twoVMService(t)
	const warning = "volume c is also a disk of VM dup: only one of the two VMs can run at a time"
	_, err := s.Create(t.Context(), CreateVM{Name: "web", Volume: "c"})
	m.Says(t, err, warning)
	m.Says(t, s.AddDisk(t.Context(), AddVMDisk{VM: "web", Volume: "d"}), "")
	m.Change(func() { m.Web.Volume = "e" })
	m.Says(t, s.AddDisk(t.Context(), AddVMDisk{VM: "web", Volume: "c"}), warning)
	admintest.WantRefusal(t, s.Start(t.Context(), StartVM{VM: "web"}), status.Held, "`cairn vm stop dup`")
	sameHost := status.Errorf(status.Held, "VM web: volume c is in use by VM dup")
	admintest.WantRefusal(t, s.explainHeldDisk(t.Context(), &pb.VM{Name: "web"}, sameHost), status.Held, "`cairn vm stop dup`")
	m.Change(func() { m.Dup.Host, m.Dup.Desired = "", "stopped" })
	admintest.WantRefusal(t, s.Start(t.Context(), StartVM{VM: "web"}), status.Held, "detach it there")
}

func TestPendingChangesAreReportedByTheirOwnCommands(t *testing.T) {
	s, m := twoVMService(t)
	model := "e1000e"
	m.Says(t, s.SetNIC(t.Context(), NICChange{VM: "web", NIC: "nic0", Model: &model}), "model or boot file of nic0; a guest reboot is not enough")
	m.Change(func() { m.Later = []string{"the bus of disk c", "disk slow"} })
	m.Says(t, s.SetDisk(t.Context(), SetVMDisk{VM: "web", Volume: "c", Bus: "sata"}), "the bus of disk c, disk slow; a guest reboot is not enough")
	vm := &pb.VM{Name: "web", Host: "host-1"}
	m.Says(t, s.applyDisc(t.Context(), vm, "web-cdrom"), "")
	m.Says(t, s.applyDisc(t.Context(), vm, "slow"), "to get disk slow; a guest reboot is not enough")
}

func TestNICNeedsAHostAddress(t *testing.T) {
	s, m := twoVMService(t)
	m.Change(func() { m.Web.Host, m.Web.Desired = "", "stopped" })
	for addr, is := range map[string]string{"10.0.4.0": "network", "10.0.5.255": "broadcast", "10.9.0.0/24": "network", "10.9.0.3/30": "broadcast",
		"10.0.4.255": "", "10.0.5.0/23": "", "10.9.0.0/31": "", "10.9.0.1/31": "", "10.9.0.0/32": "", "fd00::ff/120": "", "none": ""} {
		err := s.SetNIC(t.Context(), NICChange{VM: "web", NIC: "nic0", Addrs: &[]string{addr}})
		if is == "" {
			m.Says(t, err, "")
			continue
		}
		admintest.WantRefusal(t, err, status.Invalid, is+" address")
		card := "bridge=br0,ip=" + addr
		_, err = s.AddNIC(t.Context(), AddNIC{VM: "web", NIC: card})
		admintest.WantRefusal(t, err, status.Invalid, is+" address")
		_, err = s.Create(t.Context(), CreateVM{Name: "new", Volume: "d", NICs: []string{card}})
		admintest.WantRefusal(t, err, status.Invalid, is+" address")
	}
}

func TestBootDeviceIsNamedOnce(t *testing.T) {
	admintest.WantRefusal(t, markBootDevices(&pb.VM{Volume: "c", Nics: []*pb.NIC{{}}, Boot: []string{"nic0", "c", "nic0"}}), status.Invalid, "nic0 twice")
}

func twoVMService(t *testing.T) (VMService, *admintest.TwoVMs) {
	s, m := admintest.WithTwoVMs(t)
	return VMs(s), m
}
