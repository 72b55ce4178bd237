// This file logs gRPC calls.

package audit

import (
	"context"
	"errors"
	"net"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// quiet lists frequent read-only calls. When a machine makes them, they are logged only if they are
// refused.
var quiet = map[string]bool{"Renew": true, "Node": true, "Query": true, "Parts": true, "Watch": true, "HostStatus": true, "LookNow": true, "RecordVolume": true, "NetReport": true, "NetEvents": true, "VolumeStats": true, "Beat": true, "Heard": true, "Exchange": true}

// reads lists the other calls that change nothing and return none of a guest's data. Any call that
// is not listed counts as a change.
var reads = map[string]bool{"ShowVM": true, "InspectVM": true, "SlowRequests": true, "ShowStore": true, "UnusedVolume": true, "ListRepository": true, "ListDevices": true, "ListBlockDevices": true, "SearchAudit": true}

// isRead reports whether the call is a Read. Two queries are not: they give a host access to a volume,
// and start moves.
func (c *call) isRead(req any) bool {
	if q, _ := req.(*pb.QueryRequest); isUser(c.who) && (q.GetGive() != nil || q.GetPlace().GetCarryOut()) {
		return false
	}
	return quiet[path.Base(c.method)] || reads[path.Base(c.method)]
}

// Unary is a gRPC interceptor that logs unary calls. It must come before interceptors that refuse
// calls.
func (l *Log) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if l == nil {
		return next(ctx, req)
	}
	c := l.newCall(ctx, info.FullMethod)
	if !c.isRead(req) {
		if err := c.admit(req); err != nil {
			return nil, err
		}
		ctx = context.WithValue(c.delegating(ctx), effectKey{}, &c.effect)
	}
	rep, err := next(ctx, req)
	c.resolved().ended(req, rep, err)
	return rep, err
}

// Stream is a gRPC interceptor that logs streams when they end. A stream that is not a read is also
// logged when its first message arrives, because the daemon may not live to see its end.
func (l *Log) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if l == nil {
		return next(srv, ss)
	}
	s := &stream{ServerStream: ss, call: l.newCall(ss.Context(), info.FullMethod)}
	s.ctx = s.call.delegating(ss.Context())
	err := next(srv, s)
	if first := s.first.Load(); first != nil {
		s.call.resolved().ended(first, nil, s.result(err))
	} else if isUser(s.call.who) || status.Of(err) == status.Permission {
		s.call.record(Attempt, nil, Outcome(err))
	}
	return err
}

type stream struct {
	grpc.ServerStream
	ctx     context.Context
	call    *call
	first   atomic.Value          // its first message, once that was admitted
	failure atomic.Pointer[error] // the last one that a reply has reported
}

// Context implements grpc.ServerStream.
func (s *stream) Context() context.Context { return s.ctx }

// closedByCaller is the outcome of a stream whose caller has left first, as many do once they have
// their answer.
const closedByCaller = "closed by the caller"

// result returns the outcome of a stream whose handler has returned err.
func (s *stream) result(err error) error {
	switch failure := s.failure.Load(); {
	case status.Of(err) == status.Permission:
	case failure != nil:
		return *failure
	case err != nil && errors.Is(context.Cause(s.Context()), context.Canceled):
		return errors.New(closedByCaller)
	}
	return err
}

// reply is a message that can report a failure.
type reply interface {
	GetStatus() uint32
	GetDetail() string
}

// SendMsg implements grpc.ServerStream.
func (s *stream) SendMsg(m any) error {
	if r, ok := m.(reply); ok && r.GetStatus() != 0 {
		failure := status.New(status.Kind(r.GetStatus()), r.GetDetail())
		s.failure.Store(&failure)
	}
	return s.ServerStream.SendMsg(m)
}

// RecvMsg implements grpc.ServerStream.
func (s *stream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil || s.first.Load() != nil {
		return err
	}
	if c := s.call.resolved(); !c.isRead(m) {
		if err := c.admit(m); err != nil {
			return err
		}
		c.record(Change, m, Started)
	}
	s.first.Store(m)
	return nil
}

// call is a gRPC call in progress.
type call struct {
	l      *Log
	ctx    context.Context
	who    keyring.Peer
	method string
	effect effect
	caller func() Entry // returns an entry that identifies the caller
}

func (l *Log) newCall(ctx context.Context, method string) *call {
	c := &call{l: l, ctx: ctx, who: keyring.Caller(ctx), method: method}
	c.caller = sync.OnceValue(func() Entry { // routine calls never need it
		var from net.Addr
		if p, ok := peer.FromContext(ctx); ok {
			from = p.Addr
		}
		e := By(c.who, from)
		e.For, e.Client = l.clientOf(ctx, c.who)
		return e
	})
	return c
}

// resolved looks an unknown caller up again, because its key may have entered the list meanwhile.
func (c *call) resolved() *call {
	if c.who.Name != "" || c.who.Anybody {
		return c
	}
	return c.l.newCall(c.ctx, c.method)
}

// admit waits for the caller's turn, or logs and returns the refusal.
func (c *call) admit(req any) error {
	if c.who.Is("local") && c.who.Role == "admin" { // it can change the files anyway
		return nil
	}
	if cmd, _ := req.(*pb.Command); isPreparation(cmd) { // it gets no line
		return nil
	}
	err := c.l.Admit(c.ctx, c.caller())
	if err == nil {
		return nil
	}
	c.record(Attempt, req, err.Error())
	return gstatus.Error(codes.Unavailable, err.Error())
}

// ended logs the outcome of the call, unless it is routine.
func (c *call) ended(req, rep any, err error) {
	kind, outcome := status.Of(err), Outcome(err)
	if said, ok := rep.(reply); ok && err == nil && said.GetStatus() != 0 {
		kind, outcome = status.Kind(said.GetStatus()), said.GetDetail()
	}
	service, name := path.Split(c.method)
	cmd, _ := req.(*pb.Command)
	switch {
	case kind == status.Permission: // every denial is logged
		c.record(Attempt, req, outcome)
	case kind == status.Unavailable && strings.HasSuffix(service, "Meta/") && !inSteps[name]: // the caller retries on another node, which logs it
	case isPreparation(cmd), quiet[name] && !isUser(c.who):
	case c.isRead(req):
		c.record(Read, req, outcome)
	case cmd != nil && hadNoEffect[kind]:
		c.record(Attempt, req, outcome)
	default: // a call that fails may have done part of its work
		c.record(Change, req, outcome)
	}
}

// isPreparation reports whether a command only serves other commands, which are logged themselves.
func isPreparation(cmd *pb.Command) bool {
	return cmd.GetOpenSession() != nil || cmd.GetLockObject() != nil
}

// inSteps lists the calls of the metadata service that can fail with Unavailable after a first change.
var inSteps = map[string]bool{"AddNode": true, "RemoveNode": true}

// hadNoEffect lists the errors with which a metadata command is rejected as a whole.
var hadNoEffect = map[status.Kind]bool{status.Invalid: true, status.NotFound: true, status.Exists: true, status.NoSpace: true, status.TooBig: true, status.Unsupported: true}

func (c *call) record(class Class, req any, outcome string) {
	what, of := about(req)
	e := c.caller()
	e.Ask, e.Of, e.Outcome = strings.TrimSuffix(path.Base(c.method)+" "+what, " "), of, outcome
	if u := statedUser(c.ctx, c.who, req); u.Name != "" && e.For == "" {
		if e.For = u.Name; !c.who.Anybody {
			e.Client = u.Addr
		}
	}
	if c.effect.volume != "" && strings.Contains(of, "volume_id=") {
		e.Of = "volume=" + c.effect.volume + " " + of
	}
	if e.Event = c.effect.events; !c.isRead(req) && !e.machinesOwn() {
		e.With = valuesOf(req)
	}
	joined := outcome == Done && path.Base(c.method) == "Join" // the caller had a token instead of a credential
	if c.who.Name == "" && !c.who.Anybody && !joined {
		c.l.RecordStranger(e)
		return
	}
	c.l.Record(class, e)
}

// isUser reports whether a caller is known to be a user. The frequent calls of machines would drown
// out the rest.
func isUser(p keyring.Peer) bool { return p.Is("user") || p.Is("tenant") || p.Is("local") }
