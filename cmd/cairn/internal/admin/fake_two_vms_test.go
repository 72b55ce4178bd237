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

func withTwoVMs(t *testing.T) (*Session, *twoVMs) {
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
	return (&Session{Meta: c, Say: func(format string, args ...any) { m.said.WriteString(fmt.Sprintf(format, args...) + "\n") }}), m
}

// says checks that a command has succeeded, and that its messages end with want, or are empty like it.
func (m *twoVMs) says(t *testing.T, err error, want string) {
	t.Helper()
	if got := strings.TrimSpace(m.said.String()); err != nil || !strings.HasSuffix(got, want) || want == "" && got != "" {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	m.said.Reset()
}
