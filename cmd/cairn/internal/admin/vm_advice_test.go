package admin

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// twoVMs is a metadata service and a host with the running VMs web and dup of tenant acme. The host
// cannot start a VM, because dup holds volume c.
type twoVMs struct {
	pb.UnimplementedMetaServer
	pb.UnimplementedHostControlServer
	addr string
	said strings.Builder

	mu       sync.Mutex
	web, dup *pb.VM
	quota    uint64
	later    []string
	place    func(restart bool) []*pb.Departure
}

func (m *twoVMs) change(do func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	do()
}

func (m *twoVMs) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	rep := &pb.QueryReply{Vms: []*pb.VM{m.web}, PlaceHost: "host-1", Volumes: []*pb.Volume{{Name: q.GetVolume()}},
		Hosts:       []*pb.HostState{{Up: true, Host: &pb.Host{Name: "host-1", ControlAddr: m.addr}}},
		Tenants:     []*pb.Tenant{{Name: "acme", MemoryQuotaBytes: m.quota}},
		Networks:    []*pb.Network{{Name: "lan", Bridge: "br0", Subnets: []string{"10.0.4.0/23"}}},
		VmSnapshots: []*pb.VMSnapshot{{Name: "a", Vm: &pb.VM{Name: "web", MemoryBytes: 2 << 30}}}}
	if q.GetVms() {
		rep.Vms = append(rep.Vms, m.dup)
	}
	if ask := q.GetPlace(); ask != nil {
		rep.Place = &pb.PlaceAnswer{DeparturesSaid: true, Departures: m.place(ask.RestartVms)}
	}
	return proto.CloneOf(rep), nil
}

func (m *twoVMs) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case cmd.GetBindVm() != nil:
		m.web.Host, m.web.Desired = cmd.GetBindVm().Host, cmd.GetBindVm().Desired
	case cmd.GetPutVm() != nil:
		m.web = cmd.GetPutVm().Vm
	case cmd.GetRollbackVm() != nil && m.web.Desired != "stopped":
		return &pb.Result{Status: uint32(status.Held), Detail: "VM web is running: stop it first with `cairn vm stop web`"}, nil
	}
	return &pb.Result{Vm: proto.CloneOf(m.web)}, nil
}

func (m *twoVMs) StopVM(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	return &pb.HostReply{}, nil
}

func (m *twoVMs) PlugNIC(context.Context, *pb.NICRequest) (*pb.HostReply, error) {
	return &pb.HostReply{}, nil
}

func (m *twoVMs) StartVM(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	return &pb.HostReply{Status: uint32(status.Held), Detail: "volume c is held by host host-2 (session 1): detach it there, or take it over"}, nil
}

func (m *twoVMs) ChangeVM(context.Context, *pb.VMRef) (*pb.ChangeVMReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &pb.ChangeVMReply{Later: m.later}, nil
}

func withTwoVMs(t *testing.T) (VMService, *twoVMs) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	vm := func(name, host string) *pb.VM {
		return &pb.VM{Name: name, Host: host, Desired: "running", Volume: "c", MemoryBytes: 1 << 30, Needs: &pb.VMNeeds{Tenant: "acme"}, Nics: []*pb.NIC{{Name: "nic0", Bridge: "br0"}}}
	}
	m, srv := &twoVMs{addr: l.Addr().String(), web: vm("web", "host-1"), dup: vm("dup", "host-2")}, grpc.NewServer()
	pb.RegisterMetaServer(srv, m)
	pb.RegisterHostControlServer(srv, m)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	c := metaclient.New(metaclient.Config{Addrs: []string{m.addr}})
	t.Cleanup(func() { _ = c.Close() })
	return (&Session{Meta: c, Say: func(format string, args ...any) { m.said.WriteString(fmt.Sprintf(format, args...) + "\n") }}).VMs(), m
}

// says checks that a command has succeeded, and that its messages end with want, or are empty like it.
func (m *twoVMs) says(t *testing.T, err error, want string) {
	t.Helper()
	if got := strings.TrimSpace(m.said.String()); err != nil || !strings.HasSuffix(got, want) || want == "" && got != "" {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	m.said.Reset()
}

func wantRefusal(t *testing.T, err error, kind status.Kind, text string) {
	t.Helper()
	if status.Of(err) != kind || !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("got %v; want %v with %q", err, kind, text)
	}
}

func TestRollbackWhoseRestartFails(t *testing.T) {
	s, m := withTwoVMs(t)
	for _, c := range []struct {
		quota         uint64
		kind          status.Kind
		text, desired string
	}{
		{2 << 30, status.NoSpace, "was not rolled back and is still running", "running"},
		{3 << 30, status.Held, "was rolled back to snapshot a, but is stopped", "stopped"},
	} {
		m.change(func() { m.quota = c.quota })
		wantRefusal(t, s.Rollback(t.Context(), RollbackVM{VM: "web", Snapshot: "a", Restart: true}), c.kind, c.text)
		if vm, err := s.Get(t.Context(), "web"); err != nil || vm.Desired != c.desired {
			t.Errorf("the VM is %v, %v", vm, err)
		}
	}
}

func TestDiskOfTwoVMs(t *testing.T) {
	s, m := withTwoVMs(t)
	const warning = "volume c is also a disk of VM dup: only one of the two VMs can run at a time"
	_, err := s.Create(t.Context(), CreateVM{Name: "web", Volume: "c"})
	m.says(t, err, warning)
	m.says(t, s.AddDisk(t.Context(), AddVMDisk{VM: "web", Volume: "d"}), "")
	m.change(func() { m.web.Volume = "e" })
	m.says(t, s.AddDisk(t.Context(), AddVMDisk{VM: "web", Volume: "c"}), warning)
	wantRefusal(t, s.Start(t.Context(), StartVM{VM: "web"}), status.Held, "`cairn vm stop dup`")
	sameHost := status.Errorf(status.Held, "VM web: volume c is in use by VM dup")
	wantRefusal(t, s.explainHeldDisk(t.Context(), &pb.VM{Name: "web"}, sameHost), status.Held, "`cairn vm stop dup`")
	m.change(func() { m.dup.Host, m.dup.Desired = "", "stopped" })
	wantRefusal(t, s.Start(t.Context(), StartVM{VM: "web"}), status.Held, "detach it there")
}

func TestPendingChangesAreReportedByTheirOwnCommands(t *testing.T) {
	s, m := withTwoVMs(t)
	model := "e1000e"
	m.says(t, s.SetNIC(t.Context(), NICChange{VM: "web", NIC: "nic0", Model: &model}), "model or boot file of nic0; a guest reboot is not enough")
	m.change(func() { m.later = []string{"the bus of disk c", "disk slow"} })
	m.says(t, s.SetDisk(t.Context(), SetVMDisk{VM: "web", Volume: "c", Bus: "sata"}), "the bus of disk c, disk slow; a guest reboot is not enough")
	vm := &pb.VM{Name: "web", Host: "host-1"}
	m.says(t, s.applyDisc(t.Context(), vm, "web-cdrom"), "")
	m.says(t, s.applyDisc(t.Context(), vm, "slow"), "to get disk slow; a guest reboot is not enough")
}

func TestNICNeedsAHostAddress(t *testing.T) {
	s, m := withTwoVMs(t)
	m.change(func() { m.web.Host, m.web.Desired = "", "stopped" })
	for addr, is := range map[string]string{"10.0.4.0": "network", "10.0.5.255": "broadcast", "10.9.0.0/24": "network", "10.9.0.3/30": "broadcast",
		"10.0.4.255": "", "10.0.5.0/23": "", "10.9.0.0/31": "", "10.9.0.1/31": "", "10.9.0.0/32": "", "fd00::ff/120": "", "none": ""} {
		err := s.SetNIC(t.Context(), NICChange{VM: "web", NIC: "nic0", Addrs: &[]string{addr}})
		if is == "" {
			m.says(t, err, "")
			continue
		}
		wantRefusal(t, err, status.Invalid, is+" address")
		card := "bridge=br0,ip=" + addr
		_, err = s.AddNIC(t.Context(), AddNIC{VM: "web", NIC: card})
		wantRefusal(t, err, status.Invalid, is+" address")
		_, err = s.Create(t.Context(), CreateVM{Name: "new", Volume: "d", NICs: []string{card}})
		wantRefusal(t, err, status.Invalid, is+" address")
	}
}

func TestBootDeviceIsNamedOnce(t *testing.T) {
	wantRefusal(t, markBootDevices(&pb.VM{Volume: "c", Nics: []*pb.NIC{{}}, Boot: []string{"nic0", "c", "nic0"}}), status.Invalid, "nic0 twice")
}

func TestAllowRestartIsAdvisedOnlyIfItHelps(t *testing.T) {
	s, m := withTwoVMs(t)
	for _, c := range []struct {
		vms   []string
		allow bool
		want  string
	}{
		{[]string{"old"}, false, "or add --allow-restart to restart VMs on other hosts"},
		{[]string{"paused"}, false, "--allow-restart would not help"},
		{[]string{"old", "paused"}, false, "--allow-restart would move only old"},
		{[]string{"old", "paused"}, true, "warning: 1 VM cannot leave host host-1: remove the obstacles"},
	} {
		m.change(func() {
			m.place = func(restart bool) (out []*pb.Departure) {
				for _, name := range c.vms {
					d := &pb.Departure{Vm: name, Obstacle: "it is " + name}
					if restart && name == "old" {
						d.To = "host-2"
					}
					out = append(out, d)
				}
				return out
			}
		})
		d := &HostDetail{}
		d.Name, d.VMs = "host-1", c.vms
		_, err := s.Hosts().announceDepartures(t.Context(), d, Evacuation{AllowRestart: c.allow})
		m.says(t, err, c.want)
	}
}
