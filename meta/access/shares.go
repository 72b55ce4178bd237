// This file limits each caller to its share of a daemon's gRPC server.

package access

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The limits of one daemon. Calls include those that wait for their turn. Only the commands of
// ordinary callers are limited, to keep the Raft queue short for everybody else.
var (
	callLimit    = share.Limit{What: "concurrent calls", Total: 65_536, Each: 1024}
	streamLimit  = share.Limit{What: "open streams", Total: 16_384, Each: 512}
	commandLimit = share.Limit{What: "commands in progress", Total: 256, Each: 4}
)

// What expensive calls count towards an ordinary caller's rate.
const (
	callWeight    = 2       // a query makes the leader confirm its term with the other nodes
	commandWeight = 8       // every metadata node writes it to disk
	bytesPerCall  = 8 << 10 // each this many bytes of a command or a reply count as another call
)

// LeadsTrailer is set in the leader's response to Meta/Node, even if the call is denied, as it is for
// a tenant's users. It tells a client to keep waiting for another call that is queued.
const LeadsTrailer = "cairn-leads"

// account is one caller's share of one daemon.
type account struct {
	shares *keyring.Shares // nil: the daemon has no keys
	owner  share.Owner
}

func accountOf(ctx context.Context) account {
	return account{keyring.CallShares(ctx), keyring.CallOwner(ctx)}
}

// unary runs a call once the share allows it.
func (a account) unary(ctx context.Context, req any, call func() (any, error)) (any, error) {
	shares, owner := a.shares, a.owner
	if shares == nil || owner.Class == share.Admin {
		return call()
	}
	rate, weight := &shares.Rate, callWeight
	switch req.(type) {
	case *pb.Command, *pb.JoinRequest:
		weight = commandWeight + sizeOf(req)/bytesPerCall
	case *pb.NodeRequest: // a client abandons a call that waits its turn, unless the node answers this quickly
		rate, weight = &shares.Probes, 1
	}
	release, err := shares.Calls.Take(owner, callLimit)
	if err != nil {
		return busy(req, err)
	}
	defer release()
	if err := rate.Wait(ctx, owner, weight); err != nil {
		pauseRetry(ctx)
		return busy(req, err)
	}
	if owner.Class != share.Ordinary {
		return call()
	}
	if _, is := req.(*pb.Command); is {
		release, err := shares.Commands.Wait(ctx, owner, commandLimit)
		if err != nil {
			return busy(req, err)
		}
		defer release()
	}
	reply, err := call()
	rate.Charge(owner, sizeOf(reply)/bytesPerCall)
	return reply, err
}

// pauseRetry delays the refusal of a call that exceeds its rate. Clients of every release retry such
// a call at once, and their retries would cost more than the calls that the rate allows.
func pauseRetry(ctx context.Context) {
	pause := time.Second
	if deadline, has := ctx.Deadline(); has {
		pause = min(pause, time.Until(deadline)*2/3)
	}
	_ = linux.Sleep(ctx, pause) // ends early if the caller has gone
}

// busy returns the response to a call beyond its caller's share.
func busy(req any, err error) (any, error) {
	if _, is := req.(*pb.Command); is { // tells the client that the command was not applied
		return &pb.Result{Status: uint32(status.Unavailable), Detail: err.Error(), Refused: true}, nil
	}
	return nil, gstatus.Error(codes.Unavailable, err.Error())
}

func sizeOf(m any) int {
	msg, _ := m.(proto.Message)
	return proto.Size(msg)
}

// stream runs a stream once the share allows it.
func (a account) stream(ss grpc.ServerStream, method string, call func(grpc.ServerStream) error) error {
	ctx, shares, owner := ss.Context(), a.shares, a.owner
	if shares == nil || owner.Class == share.Admin {
		return call(ss)
	}
	release, err := shares.Streams.Take(owner, streamLimit)
	if err == nil {
		defer release()
		if err = shares.Rate.Wait(ctx, owner, 1); err != nil {
			pauseRetry(ctx)
		}
	}
	if err != nil {
		return gstatus.Error(codes.Unavailable, err.Error())
	}
	if owner.Class == share.Ordinary && strings.HasPrefix(method, "/cairn.v1.Meta/") {
		ss = &metered{ss, a}
	}
	return call(ss)
}

// metered counts what the metadata service streams to an ordinary caller.
type metered struct {
	grpc.ServerStream
	account
}

// SendMsg implements grpc.ServerStream.
func (m *metered) SendMsg(msg any) error {
	err := m.ServerStream.SendMsg(msg)
	if _, is := msg.(*pb.WatchReply); !is {
		m.shares.Rate.Charge(m.owner, sizeOf(msg)/bytesPerCall)
	} else if err == nil {
		// Changes that arrive meanwhile share the next reply. They have a rate of their own,
		// because other callers cause them.
		_ = m.shares.Notifications.Wait(m.Context(), m.owner, callWeight) // a refusal only means no pause
	}
	return err
}
