package vmops

import (
	"context"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ExecInVM describes a program to run in a guest.
type ExecInVM struct {
	VM        string   `json:"-" path:"name" doc:"name of the VM"`
	Argv      []string `json:"argv" sample:"uptime" doc:"the program and its arguments; no shell interprets them"`
	Input     []byte   `json:"input,omitempty" doc:"standard input of the program"`
	TimeoutMs uint32   `json:"timeoutMs,omitempty" flag:"timeout,ms" default:"1m" doc:"time to wait for the program to exit"`
}

// Exec runs a program in a VM through the guest agent. A non-zero exit status is returned in the
// reply, not as an error.
func (s VMService) Exec(ctx context.Context, r ExecInVM) (*pb.ExecVMReply, error) {
	if len(r.Argv) == 0 {
		return nil, status.Errorf(status.Invalid, "argv is empty: name a program")
	}
	ask := &pb.ExecVMRequest{Vm: r.VM, Argv: r.Argv, Input: r.Input, TimeoutMs: int64(r.TimeoutMs)}
	vm, err := s.Get(ctx, ask.Vm)
	if err != nil {
		return nil, err
	}
	if vm.Host == "" {
		return nil, Stopped(vm.Name)
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ExecVM, ask)
	if err == nil && rep.Withheld {
		err = status.Errorf(status.TooBig, "the output of %s exceeded the guest agent's limit and is truncated", ask.Argv[0])
	}
	return rep, err
}
