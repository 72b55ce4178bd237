package admintest

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// TwoVMs is a metadata service and a host with the running VMs web and dup of tenant acme. The host
// cannot start a VM, because dup holds volume c.
type TwoVMs struct {
	pb.UnimplementedMetaServer
	pb.UnimplementedHostControlServer
	Addr string
	Said strings.Builder

	mu       sync.Mutex
	Web, Dup *pb.VM
	Quota    uint64
	Later    []string
	Place    func(restart bool) []*pb.Departure
}

func (m *TwoVMs) Change(do func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	do()
}

func (m *TwoVMs) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	rep := &pb.QueryReply{Vms: []*pb.VM{m.Web}, PlaceHost: "host-1", Volumes: []*pb.Volume{{Name: q.GetVolume()}},
		Hosts:       []*pb.HostState{{Up: true, Host: &pb.Host{Name: "host-1", ControlAddr: m.Addr}}},
		Tenants:     []*pb.Tenant{{Name: "acme", MemoryQuotaBytes: m.Quota}},
		Networks:    []*pb.Network{{Name: "lan", Bridge: "br0", Subnets: []string{"10.0.4.0/23"}}},
		VmSnapshots: []*pb.VMSnapshot{{Name: "a", Vm: &pb.VM{Name: "web", MemoryBytes: 2 << 30}}}}
	if q.GetVms() {
		rep.Vms = append(rep.Vms, m.Dup)
	}
	if ask := q.GetPlace(); ask != nil {
		rep.Place = &pb.PlaceAnswer{DeparturesSaid: true, Departures: m.Place(ask.RestartVms)}
	}
	return proto.CloneOf(rep), nil
}

func (m *TwoVMs) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case cmd.GetBindVm() != nil:
		m.Web.Host, m.Web.Desired = cmd.GetBindVm().Host, cmd.GetBindVm().Desired
	case cmd.GetPutVm() != nil:
		m.Web = cmd.GetPutVm().Vm
	case cmd.GetRollbackVm() != nil && m.Web.Desired != "stopped":
		return &pb.Result{Status: uint32(status.Held), Detail: "VM web is running: stop it first with `cairn vm stop web`"}, nil
	}
	return &pb.Result{Vm: proto.CloneOf(m.Web)}, nil
}

func (m *TwoVMs) StopVM(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	return &pb.HostReply{}, nil
}

func (m *TwoVMs) PlugNIC(context.Context, *pb.NICRequest) (*pb.HostReply, error) {
	return &pb.HostReply{}, nil
}

func (m *TwoVMs) StartVM(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	return &pb.HostReply{Status: uint32(status.Held), Detail: "volume c is held by host host-2 (session 1): detach it there, or take it over"}, nil
}

func (m *TwoVMs) ChangeVM(context.Context, *pb.VMRef) (*pb.ChangeVMReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &pb.ChangeVMReply{Later: m.Later}, nil
}

func WithTwoVMs(t *testing.T) (*admin.Session, *TwoVMs) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	vm := func(name, host string) *pb.VM {
		return &pb.VM{Name: name, Host: host, Desired: "running", Volume: "c", MemoryBytes: 1 << 30, Needs: &pb.VMNeeds{Tenant: "acme"}, Nics: []*pb.NIC{{Name: "nic0", Bridge: "br0"}}}
	}
	m, srv := &TwoVMs{Addr: l.Addr().String(), Web: vm("web", "host-1"), Dup: vm("dup", "host-2")}, grpc.NewServer()
	pb.RegisterMetaServer(srv, m)
	pb.RegisterHostControlServer(srv, m)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	c := metaclient.New(metaclient.Config{Addrs: []string{m.Addr}})
	t.Cleanup(func() { _ = c.Close() })
	return (&admin.Session{Meta: c, Say: func(format string, args ...any) { m.Said.WriteString(fmt.Sprintf(format, args...) + "\n") }}), m
}

// Says checks that a command has succeeded, and that its messages end with want, or are empty like it.
func (m *TwoVMs) Says(t *testing.T, err error, want string) {
	t.Helper()
	if got := strings.TrimSpace(m.Said.String()); err != nil || !strings.HasSuffix(got, want) || want == "" && got != "" {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	m.Said.Reset()
}
