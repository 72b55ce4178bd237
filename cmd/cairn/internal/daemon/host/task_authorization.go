package host

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A task's worker calls any host with the key of its own host. The metadata service decides whether
// the attempt is still running there, and whether the task's scope covers the call.

// taskRecheck is the interval at which a long call is checked again, so that a cancelled flatten
// stops even if its worker is frozen or cut off.
const taskRecheck = 5 * time.Second

// taskQuestion returns the query that fails if a task may not make a call.
func taskQuestion(ctx context.Context, at *pb.TaskAttempt, method string, req any) *pb.QueryRequest {
	call := &pb.TaskCall{Task: at, Method: path.Base(method)}
	if host, is := strings.CutPrefix(keyring.Caller(ctx).Name, keyring.AnyHost); is {
		call.Host = host
	}
	switch r := req.(type) {
	case *pb.MeasureVolumeRequest: // like a detach, it is allowed only for a volume that the task owns
		call.Method, call.Volume = "DetachVolume", r.Volume
	case interface{ GetVolume() string }:
		call.Volume = r.GetVolume()
	case *pb.RecordVolumeRequest:
		call.Volume = fmt.Sprint("id:", r.VolumeId)
	case interface{ GetVm() string }:
		call.Vm = r.GetVm()
	case interface{ GetStore() []byte }:
		call.Store = r.GetStore()
	}
	return &pb.QueryRequest{Q: &pb.QueryRequest_TaskCall{TaskCall: call}}
}

// taskUnary is the interceptor that restricts the calls of tasks.
func (h *Host) taskUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	at := access.CallingTask(ctx)
	if _, open := req.(*pb.HostStatusRequest); open || at == nil { // every host may ask for the status
		return next(ctx, req)
	}
	q := taskQuestion(ctx, at, info.FullMethod, req)
	if _, err := h.meta.Query(ctx, q); err != nil {
		return refused(info.FullMethod, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for linux.Sleep(ctx, taskRecheck) == nil {
			if _, err := h.meta.Query(ctx, q); status.Of(err) == status.Fenced {
				cancel()
			}
		}
	}()
	return next(ctx, req)
}

// taskStream is taskUnary for streams; it checks their first message.
func (h *Host) taskStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	at := access.CallingTask(ss.Context())
	if at == nil {
		return next(srv, ss)
	}
	s := &taskCheckedStream{ServerStream: ss, h: h, at: at, method: info.FullMethod}
	if err := next(srv, s); !s.refused {
		return err
	}
	return nil // the refusal has been sent
}

type taskCheckedStream struct {
	grpc.ServerStream
	h              *Host
	at             *pb.TaskAttempt
	method         string
	asked, refused bool
}

// RecvMsg implements grpc.ServerStream.
func (s *taskCheckedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil || s.asked {
		return err
	}
	s.asked = true
	_, err := s.h.meta.Query(s.Context(), taskQuestion(s.Context(), s.at, s.method, m))
	if err == nil {
		return nil
	}
	s.refused = true
	rep, err := refused(s.method, err)
	if err == nil {
		err = s.SendMsg(rep)
	}
	return cmp.Or(err, io.EOF)
}
