// This file gives access to a VM's logs, serial console and display.

package vmops

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// All access goes through the VM's host daemon, so it works from any machine and with the user's
// own permissions.

// vmLog is an open log stream from a host.
type vmLog struct {
	first *pb.VMLogReply
	next  func() (*pb.VMLogReply, error)
	end   func() error
}

// ReadVMLog selects one of a VM's logs.
type ReadVMLog struct {
	VM       string `json:"-" path:"name" doc:"name of the VM"`
	QEMU     bool   `json:"-" query:"qemu" flag:"qemu" doc:"show QEMU's log instead of the serial console's"`
	Previous bool   `json:"-" query:"previous" flag:"previous" short:"p" doc:"show the log of the previous run, or the older part of a rotated log"`
	Follow   bool   `json:"-" flag:"follow" short:"f" doc:"print new output until Ctrl-C"`
}

// Log writes a VM's log to out. For a stopped VM it uses the host with the most recently written
// log.
func (s VMService) Log(ctx context.Context, which ReadVMLog, out io.Writer) error {
	ask := &pb.VMLogRequest{Vm: which.VM, Qemu: which.QEMU, Previous: which.Previous, Follow: which.Follow}
	vm, err := s.Get(ctx, ask.Vm)
	if err != nil {
		return err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return err
	}
	var log *vmLog
	failed := status.Errorf(status.NotFound, "VM %s has no such log: it has not run yet, or its host is down", vm.Name)
	for _, h := range hosts {
		if vm.Host != "" && !ask.Previous && h.Host.Name != vm.Host || vm.Host == "" && !h.Up {
			continue
		}
		l, err := s.openVMLog(ctx, h.Host, ask)
		switch {
		case status.Of(err) == status.NotFound:
		case err != nil:
			failed = err
		case log == nil || log.first.WrittenUnixNs < l.first.WrittenUnixNs:
			if log != nil {
				err = log.end()
			}
			log = l
		default:
			err = l.end()
		}
		if err != nil && log != nil && status.Of(err) != status.NotFound {
			s.Say("cannot read the log on host %s: %v", h.Host.Name, err)
		}
	}
	if log == nil {
		return failed
	}
	for r := log.first; err == nil; r, err = log.next() {
		if err = status.New(status.Kind(r.Status), r.Detail); err == nil {
			_, err = out.Write(r.Data)
		}
		if err != nil {
			break
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return errors.Join(err, log.end())
}

func (s VMService) openVMLog(ctx context.Context, h *pb.Host, ask *pb.VMLogRequest) (*vmLog, error) {
	conn, err := s.Meta.DialHost(h)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	l := &vmLog{end: func() error { cancel(); return conn.Close() }}
	l.first, err = metaclient.AskHost(ctx, h, conn, func(hc pb.HostControlClient, ctx context.Context, q *pb.VMLogRequest, _ ...grpc.CallOption) (*pb.VMLogReply, error) {
		st, err := hc.VMLog(ctx, q)
		if err != nil {
			return nil, err
		}
		l.next = st.Recv
		return st.Recv()
	}, ask)
	if err != nil {
		return nil, errors.Join(err, l.end())
	}
	return l, nil
}

// Connect opens a stream to a running VM. part is "console" or "display".
func (s VMService) Connect(ctx context.Context, name, part string) (io.ReadWriteCloser, error) {
	vm, err := s.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	if vm.Host == "" {
		return nil, Stopped(name)
	}
	h, err := s.Meta.Host(ctx, vm.Host)
	if err != nil {
		return nil, err
	}
	conn, err := s.Meta.DialHost(h.Host)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	t := &vmStream{end: func() error { cancel(); return conn.Close() }}
	_, err = metaclient.AskHost(ctx, h.Host, conn, func(hc pb.HostControlClient, ctx context.Context, q *pb.ReachVMRequest, _ ...grpc.CallOption) (_ *pb.ReachVMReply, err error) {
		if t.st, err = hc.ReachVM(ctx); err != nil {
			return nil, err
		}
		if err = t.st.Send(q); err != nil && !errors.Is(err, io.EOF) { // after EOF, Recv returns the cause
			return nil, err
		}
		return t.st.Recv()
	}, &pb.ReachVMRequest{Vm: name, Part: part})
	if err != nil {
		return nil, errors.Join(err, t.end())
	}
	return t, nil
}

// vmStream is a byte stream to and from a VM's console or display.
type vmStream struct {
	st   grpc.BidiStreamingClient[pb.ReachVMRequest, pb.ReachVMReply]
	rest []byte // received but not yet read
	end  func() error
}

// Read implements io.Reader.
func (t *vmStream) Read(p []byte) (int, error) {
	for len(t.rest) == 0 {
		r, err := t.st.Recv()
		if err != nil {
			return 0, err
		}
		t.rest = r.Data
	}
	n := copy(p, t.rest)
	t.rest = t.rest[n:]
	return n, nil
}

// Write implements io.Writer.
func (t *vmStream) Write(p []byte) (int, error) {
	return len(p), t.st.Send(&pb.ReachVMRequest{Data: p})
}

// Close implements io.Closer.
func (t *vmStream) Close() error { return t.end() }
