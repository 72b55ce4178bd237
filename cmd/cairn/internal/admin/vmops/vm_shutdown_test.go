package vmops

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// deafGuest is a VM that ignores the power button. Like one of 1.2.0, its host cuts the power at the
// request's timeout or the call's deadline.
type deafGuest struct {
	*admintest.TwoVMs
	down  bool
	calls []string
}

func (m *deafGuest) Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	rep, err := m.TwoVMs.Query(ctx, q)
	m.Change(func() { rep.Hosts[0].Up = !m.down })
	return rep, err
}

func (m *deafGuest) called(what string) (*pb.HostReply, error) {
	m.Change(func() { m.calls = append(m.calls, what) })
	return &pb.HostReply{Forced: what == "cut"}, nil
}

func (m *deafGuest) StopVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if _, ends := ctx.Deadline(); ends || r.TimeoutMs <= time.Hour.Milliseconds() {
		return m.called("cut")
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (m *deafGuest) RebootVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	return m.StopVM(ctx, r)
}

func (m *deafGuest) PauseVM(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	return m.called("pause")
}

func (m *deafGuest) ResumeVM(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	return m.called("resume")
}

// serveInstead returns s with a connection to server, which stands in for m.
func serveInstead(t *testing.T, s VMService, m *admintest.TwoVMs, server interface {
	pb.MetaServer
	pb.HostControlServer
}) VMService {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m.Addr = l.Addr().String()
	srv := grpc.NewServer()
	pb.RegisterMetaServer(srv, server)
	pb.RegisterHostControlServer(srv, server)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	s.Meta = metaclient.New(metaclient.Config{Addrs: []string{m.Addr}})
	t.Cleanup(func() { _ = s.Meta.Close() })
	return s
}

func TestPowerIsCutOnlyOnRequest(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	const wait = 100 * time.Millisecond
	stop := func(s VMService) error { return s.StopWithin(ctx, "web", false, wait) }
	for name, c := range map[string]struct {
		before      string
		down        bool
		do          func(VMService) error
		kind        status.Kind
		calls       []string
		after, says string
	}{
		"stop":        {"running", false, stop, status.Conflict, []string{"resume"}, "running", ""},
		"stop paused": {"paused", false, stop, status.Conflict, []string{"pause"}, "paused", ""},
		"host down":   {"running", true, func(s VMService) error { return s.Stop(ctx, StopVM{VM: "web"}) }, status.Unavailable, nil, "running", ""},
		"reboot":      {"paused", false, func(s VMService) error { return s.reboot(ctx, "web", false, wait) }, status.Conflict, []string{"resume"}, "running", ""},
		"rollback": {"paused", false, func(s VMService) error { return s.Rollback(ctx, RollbackVM{VM: "web", Snapshot: "a", Restart: true}) },
			status.Held, nil, "paused", ""},
		"timeout": {"running", false, func(s VMService) error { return s.Stop(ctx, StopVM{VM: "web", Timeout: new(request.Span(wait))}) },
			status.OK, []string{"cut"}, "stopped", "was forced off"},
	} {
		s, two := twoVMService(t)
		two.Web.Desired = c.before
		m := &deafGuest{TwoVMs: two, down: c.down}
		err := c.do(serveInstead(t, s, two, m))
		m.Change(func() {
			if status.Of(err) != c.kind || !slices.Equal(m.calls, c.calls) || m.Web.Desired != c.after || !strings.Contains(m.Said.String(), c.says) {
				t.Errorf("%s: got %v and %q after the calls %v; the VM is %s", name, err, m.Said.String(), m.calls, m.Web.Desired)
			}
		})
	}
}
