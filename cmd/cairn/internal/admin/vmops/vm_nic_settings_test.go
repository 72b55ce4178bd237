package vmops

import (
	"context"
	"net"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// oneVM is a metadata service with one running VM, and that VM's host, whose bridge has an MTU of 1500.
type oneVM struct {
	pb.UnimplementedMetaServer
	pb.UnimplementedHostControlServer
	addr string

	mu        sync.Mutex
	vm        *pb.VM
	unplugged bool
}

func (m *oneVM) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &pb.QueryReply{Vms: []*pb.VM{proto.CloneOf(m.vm)}, Hosts: []*pb.HostState{{Up: true, Host: &pb.Host{Name: "host-1", ControlAddr: m.addr}}}}, nil
}

func (m *oneVM) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.vm = cmd.GetPutVm().GetVm()
	return &pb.Result{Vm: proto.CloneOf(m.vm)}, nil
}

func (m *oneVM) PlugNIC(context.Context, *pb.NICRequest) (*pb.HostReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.vm.Nics[0].Mtu > 1500 {
		return &pb.HostReply{Status: uint32(status.Unsupported), Detail: "the bridge's MTU is too low"}, nil
	}
	return &pb.HostReply{}, nil
}

func (m *oneVM) UnplugNIC(context.Context, *pb.NICRequest) (*pb.HostReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unplugged = true
	return &pb.HostReply{}, nil
}

func withOneVM(t *testing.T, queue *pb.VMQueue) (VMService, *oneVM) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	vm := &pb.VM{Name: "web", Host: "host-1", Desired: "running", Queue: queue, Nics: []*pb.NIC{{Name: "nic0", Bridge: "br0", Mtu: 1400}}}
	m, srv := &oneVM{addr: l.Addr().String(), vm: vm}, grpc.NewServer()
	pb.RegisterMetaServer(srv, m)
	pb.RegisterHostControlServer(srv, m)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	c := metaclient.New(metaclient.Config{Addrs: []string{m.addr}})
	t.Cleanup(func() { _ = c.Close() })
	return VMs((&admin.Session{Meta: c, Say: t.Logf})), m
}

// With an MTU that its host has refused, the VM could neither restart nor fail over.
func TestRefusedMTUIsNotKept(t *testing.T) {
	s, _ := withOneVM(t, nil)
	mtu := uint32(9000)
	if err := s.SetNIC(t.Context(), NICChange{VM: "web", NIC: "nic0", MTU: &mtu, Allow: &[]string{"icmp"}}); status.Of(err) != status.Unsupported {
		t.Errorf("got %v", err)
	}
	if vm, err := s.Get(t.Context(), "web"); err != nil || vm.Nics[0].Mtu != 1400 || len(vm.Nics[0].Allow) != 1 {
		t.Errorf("the definition is %v, %v", vm, err)
	}
}

func TestMigratingVMKeepsItsNIC(t *testing.T) {
	s, m := withOneVM(t, &pb.VMQueue{Step: state.StepMigrating, NextHost: "host-2"})
	if s.RemoveNIC(t.Context(), RemoveNIC{VM: "web", NIC: "nic0"}) == nil || s.SetNIC(t.Context(), NICChange{VM: "web", NIC: "nic0", Allow: &[]string{"icmp"}}) == nil {
		t.Error("a NIC was changed during the migration")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.unplugged {
		t.Error("the guest has lost a NIC that its definition keeps")
	}
}
