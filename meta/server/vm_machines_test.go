package server

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// promptedHost counts the requests for an early heartbeat.
type promptedHost struct {
	pb.UnimplementedHostControlServer
	prompts atomic.Int32
}

// LookNow implements pb.HostControlServer.
func (h *promptedHost) LookNow(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	h.prompts.Add(1)
	return &pb.HostReply{}, nil
}

// Otherwise a tenant could count each of its VMs only at the heartbeats of that VM's host.
func TestHostIsPromptedWhenItsMachineStopsCounting(t *testing.T) {
	ctx := t.Context()
	s, err := solo(t, t.TempDir(), nil)
	if err != nil {
		t.Fatal(err)
	}
	c, h, l, g := soloClient(t, s), &promptedHost{}, listen(t, "127.0.0.1:0"), grpc.NewServer()
	pb.RegisterHostControlServer(g, h)
	go func() { _ = g.Serve(l) }()
	t.Cleanup(g.Stop)
	must(t, ctx, c, &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h", DataAddr: "h:1", ControlAddr: l.Addr().String(), Cpus: 4, Features: state.Features()}}}})
	for i, stop := range []*pb.Command{
		{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "m", Revision: 1, Desired: "stopped"}}},
		{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: &pb.VM{Name: "m", Volume: "v", Cpus: 1, Host: "h", Desired: "stopped"}}}},
	} {
		must(t, ctx, c, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: i == 0, Vm: &pb.VM{Name: "m", Volume: "v", Cpus: 1, Host: "h", Desired: "running"}}}})
		must(t, ctx, c, stop)
		until(t, func() string {
			if int(h.prompts.Load()) != i+1 {
				return "the host has not been prompted once for each stop"
			}
			return ""
		})
	}
}
