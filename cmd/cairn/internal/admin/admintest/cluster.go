package admintest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
)

// FixedCluster is a metadata service and its hosts that accept and record every command, and never change.
// No guest has an agent.
type FixedCluster struct {
	pb.UnimplementedMetaServer
	pb.UnimplementedHostControlServer
	t   *testing.T
	Has *pb.QueryReply

	mu   sync.Mutex
	sent []*pb.Command
}

func (c *FixedCluster) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	rep := proto.CloneOf(c.Has)
	rep.Volumes = slices.DeleteFunc(rep.Volumes, func(v *pb.Volume) bool {
		return q.GetVolume() != "" && v.Name != q.GetVolume() && fmt.Sprintf("id:%d", v.Id) != q.GetVolume() || q.GetDeletedVolumes() != (v.DeletedUnixNs > 0)
	})
	return rep, nil
}

func (c *FixedCluster) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cmd.GetOpenSession() == nil {
		c.sent = append(c.sent, cmd)
	}
	return &pb.Result{Task: cmd.GetCreateTask().GetTask()}, nil
}

func (*FixedCluster) ExecVM(context.Context, *pb.ExecVMRequest) (*pb.ExecVMReply, error) {
	return &pb.ExecVMReply{Status: uint32(status.Unsupported), Detail: "no agent"}, nil
}

func (*FixedCluster) UnplugVM(context.Context, *pb.UnplugVMRequest) (*pb.HostReply, error) {
	return &pb.HostReply{}, nil
}

func (*FixedCluster) ChangeVM(context.Context, *pb.VMRef) (*pb.ChangeVMReply, error) {
	return &pb.ChangeVMReply{}, nil
}

func WithFixedCluster(t *testing.T, has *pb.QueryReply) (*admin.Session, *FixedCluster) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range has.Hosts {
		h.Up, h.Host.ControlAddr = true, l.Addr().String()
	}
	c, srv := &FixedCluster{t: t, Has: has}, grpc.NewServer()
	pb.RegisterMetaServer(srv, c)
	pb.RegisterHostControlServer(srv, c)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	meta := metaclient.New(metaclient.Config{Addrs: []string{l.Addr().String()}})
	t.Cleanup(func() { _ = meta.Close() })
	return &admin.Session{Meta: meta, Say: t.Logf}, c
}

// Take returns the commands since its last call.
func (c *FixedCluster) Take() (sent []*pb.Command) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sent, c.sent = c.sent, nil
	return sent
}

// Refused requires that an operation has failed with a text, and has changed nothing.
func (c *FixedCluster) Refused(text string, err error) {
	c.t.Helper()
	if sent := c.Take(); err == nil || !strings.Contains(err.Error(), text) || len(sent) > 0 {
		c.t.Errorf("got %v and the commands %v, want a refusal with %q", err, sent, text)
	}
}

// Accepted requires that an operation has succeeded, and returns its last command.
func (c *FixedCluster) Accepted(err error) *pb.Command {
	c.t.Helper()
	sent := c.Take()
	if err != nil || len(sent) == 0 {
		c.t.Fatalf("got %v and the commands %v", err, sent)
	}
	return sent[len(sent)-1]
}

// OneGuest returns a cluster with the VM web of tenant acme, which runs on host unless that is "".
func OneGuest(host string, tpmChunks uint64) *pb.QueryReply {
	own := map[string]string{state.AuxiliaryTag: "web"}
	vm := &pb.VM{Name: "web", Host: host, Desired: "stopped", Cpus: 1, MemoryBytes: 1 << 30, Volume: "os", Disks: []string{"data", "tpm", "seed"},
		Roles: map[string]string{"tpm": state.RoleTPM, "seed": state.RoleSeed}, Needs: &pb.VMNeeds{Tenant: "acme"}}
	if host != "" {
		vm.Desired = "running"
	}
	return &pb.QueryReply{Vms: []*pb.VM{vm}, Hosts: []*pb.HostState{{Host: &pb.Host{Name: "h"}}}, Volumes: []*pb.Volume{
		{Id: 1, Name: "os"}, {Id: 2, Name: "data"}, {Id: 3, Name: "tpm", Tags: own, ChunkCount: tpmChunks}, {Id: 4, Name: "seed", Tags: own},
		{Id: 5, Name: "spare", SizeBytes: agent.TPMVolumeBytes}}}
}

func WantRefusal(t *testing.T, err error, kind status.Kind, text string) {
	t.Helper()
	if status.Of(err) != kind || !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("got %v; want %v with %q", err, kind, text)
	}
}
