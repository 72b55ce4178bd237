// This file implements the calls that access a running VM: inspection, guest commands, logs, and
// the serial and graphical consoles.

package host

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// InspectVM implements pb.HostControlServer.
func (c *control) InspectVM(ctx context.Context, r *pb.VMRef) (*pb.InspectVMReply, error) {
	rep := &pb.InspectVMReply{}
	err := c.ready(ctx)
	if err == nil {
		rep.Command, rep.Says, err = c.h.vms.Inspect(ctx, r.Vm)
	}
	if err != nil {
		rep.Status, rep.Detail = uint32(status.Of(err)), err.Error()
	}
	return rep, nil
}

// ExecVM implements pb.HostControlServer.
func (c *control) ExecVM(ctx context.Context, r *pb.ExecVMRequest) (*pb.ExecVMReply, error) {
	if err := c.ready(ctx); err != nil {
		return &pb.ExecVMReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	within, cancel := context.WithTimeout(ctx, time.Duration(r.TimeoutMs)*time.Millisecond)
	defer cancel()
	if r.Ping {
		if err := c.h.vms.Ping(within, r.Vm); err != nil {
			return &pb.ExecVMReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
		}
		return &pb.ExecVMReply{}, nil
	}
	ran, err := c.h.vms.Exec(within, r.Vm, r.Argv, r.Input)
	if err != nil {
		return &pb.ExecVMReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.ExecVMReply{Exit: int32(ran.Status), Signal: int32(ran.Signal), Out: ran.Out, Err: ran.Err, Withheld: ran.Withheld}, nil
}

// VMLog implements pb.HostControlServer.
func (c *control) VMLog(r *pb.VMLogRequest, st grpc.ServerStreamingServer[pb.VMLogReply]) error {
	ctx, done, err := c.h.asOwner(st.Context(), r.Vm)
	if err != nil {
		return st.Send(&pb.VMLogReply{Status: uint32(status.Of(err)), Detail: err.Error()})
	}
	defer done()
	var sending error
	err = c.h.vms.Log(ctx, r.Vm, machine.Log{QEMU: r.Qemu, Previous: r.Previous}, r.Follow, func(written time.Time, text []byte) error {
		if ctx.Err() != nil {
			return status.Errorf(status.NotFound, "VM %s was removed or has another tenant now", r.Vm)
		}
		sending = st.Send(&pb.VMLogReply{WrittenUnixNs: written.UnixNano(), Data: text})
		return sending
	})
	if err == nil || sending != nil {
		return sending
	}
	return st.Send(&pb.VMLogReply{Status: uint32(status.Of(err)), Detail: err.Error()})
}

// reachPart is the most console or screen data in one message.
const reachPart = 32 << 10

// ReachVM implements pb.HostControlServer. It ends when either side does.
func (c *control) ReachVM(st grpc.BidiStreamingServer[pb.ReachVMRequest, pb.ReachVMReply]) error {
	r, err := st.Recv()
	if err != nil {
		return err
	}
	who := access.Who(keyring.Caller(st.Context()), "an unauthenticated user")
	var conn net.Conn
	ctx, done, err := c.h.asOwner(st.Context(), r.Vm)
	if err == nil {
		defer done()
		conn, err = c.h.vms.Reach(ctx, r.Vm, r.Part, who)
	}
	if err != nil {
		return st.Send(&pb.ReachVMReply{Status: uint32(status.Of(err)), Detail: err.Error()})
	}
	if err := st.Send(&pb.ReachVMReply{}); err != nil {
		return errors.Join(err, conn.Close())
	}
	gone := make(chan error, 2)
	go func() { gone <- fromVM(st, conn) }()
	go func() { gone <- toVM(conn, st) }()
	select {
	case err = <-gone:
	case <-ctx.Done():
	}
	return errors.Join(err, link.IgnoreClosed(conn.Close())) // closing ends one goroutine, and the end of the stream ends the other
}

func fromVM(st grpc.BidiStreamingServer[pb.ReachVMRequest, pb.ReachVMReply], conn net.Conn) error {
	buf := make([]byte, reachPart)
	for {
		n, err := conn.Read(buf)
		if n > 0 {
			if err := st.Send(&pb.ReachVMReply{Data: buf[:n]}); err != nil {
				return err
			}
		}
		if err != nil {
			return nil // the VM has exited, or the client has disconnected
		}
	}
}

func toVM(conn net.Conn, st grpc.BidiStreamingServer[pb.ReachVMRequest, pb.ReachVMReply]) error {
	for {
		r, err := st.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := conn.Write(r.Data); err != nil {
			return nil
		}
	}
}
