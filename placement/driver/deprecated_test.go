package driver

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// oneVM is the metadata of one VM, and a Mover whose migrations fail.
type oneVM struct {
	Mover
	vm      *pb.VM
	bound   *pb.BindVM
	resumed func()
}

func (o *oneVM) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	o.bound = cmd.GetBindVm()
	return &pb.Result{}, nil
}

func (o *oneVM) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	return &pb.QueryReply{Vms: []*pb.VM{o.vm}}, nil
}

func (o *oneVM) Send(context.Context, *pb.VM, string) error    { return status.Unsupported }
func (o *oneVM) Abandon(context.Context, *pb.VM, string) error { return nil }
func (o *oneVM) GoBack(context.Context, *pb.VM) error          { o.resumed(); return nil }

func TestDeprecatedKeeper(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	o := &oneVM{vm: &pb.VM{Name: "m", Host: "a", Desired: "running"}, resumed: cancel}
	k := NewKeeper(KeeperConfig{Host: "a", Meta: o, Mover: o, Log: slog.New(slog.DiscardHandler)})
	if k.Ended(ctx, "m", "exit"); o.bound != nil {
		t.Fatalf("after the exit of an ordinary VM: %v", o.bound)
	}
	if k.Rebooted(ctx, "m"); o.bound.GetQueue().GetStep() != state.StepStarting {
		t.Fatalf("after a reboot: %v", o.bound)
	}
	o.vm.Needs = &pb.VMNeeds{Batch: true}
	if k.Ended(ctx, "m", "exit"); o.bound.Desired != "stopped" {
		t.Fatalf("after the exit of a batch VM: %v", o.bound)
	}
	o.vm.Needs, o.vm.Queue = nil, &pb.VMQueue{Step: state.StepMigrating, NextHost: "b"}
	k.Heard(&pb.RenewReply{Vms: []*pb.VM{o.vm}})
	if k.Run(ctx); ctx.Err() != context.Canceled || o.bound.Host != "a" {
		t.Fatalf("the VM did not resume after a failed migration: %v", o.bound)
	}
}
