// This file logs an event for what a user changes on this host without changing the metadata.

package host

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/proto/pb"
)

// userEventWait is short, because these calls must work without the metadata service.
const userEventWait = time.Second

// eventUnary logs the event of a successful call. If that fails, the call is still in the host's audit log.
func (h *Host) eventUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	rep, err := next(ctx, req)
	if r, ok := rep.(*pb.HostReply); !ok || err != nil || r.GetStatus() != 0 {
		return rep, err
	}
	h.noteEvent(ctx, userEvent(h.cfg.Name, info.FullMethod, req))
	return rep, nil
}

func (h *Host) noteEvent(ctx context.Context, what string) {
	if what == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), userEventWait)
	defer cancel()
	if _, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}}); err != nil {
		h.log.Warn("cannot log an event", "event", what, "err", err)
	}
}

// recordedOutput keeps what a repository's operation sends. Only operations with a short output may use it.
type recordedOutput struct {
	repositoryStream
	sent bytes.Buffer
}

func (o *recordedOutput) Send(r *pb.RepositoryReply) error {
	o.sent.Write(r.Output)
	return o.repositoryStream.Send(r)
}

func seedEvent(r *pb.RenewSeedRequest) string {
	var changed []string
	if r.SetKeys {
		changed = append(changed, fmt.Sprintf("SSH keys (now %d)", len(r.Keys)))
	}
	if r.UserData != nil {
		changed = append(changed, "user data")
	}
	if changed == nil {
		return ""
	}
	return "VM " + r.SeedOf + ": " + strings.Join(changed, " and ") + " replaced"
}

func userEvent(host, method string, req any) string {
	switch method {
	case pb.HostControl_RebootVM_FullMethodName:
		r := req.(*pb.VMRef)
		if r.Force {
			return "VM " + r.Vm + ": reset"
		}
		return "VM " + r.Vm + ": rebooted"
	case pb.HostControl_ScrubStore_FullMethodName:
		return fmt.Sprintf("store %.4x on host %s: scrub requested", req.(*pb.ScrubStoreRequest).Store, host)
	case pb.HostControl_AddRoute_FullMethodName:
		return fmt.Sprintf("route %s added on host %s", req.(*pb.RouteRequest).Route, host)
	case pb.HostControl_RemoveRoute_FullMethodName:
		return fmt.Sprintf("route %s removed from host %s", req.(*pb.RouteRequest).Route, host)
	}
	return ""
}
