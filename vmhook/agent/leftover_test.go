package agent

import (
	"context"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// A VM can be started on the host that it has just left, whose machine is stopped only after the
// migration has completed.
func TestStartWaitsForMigratedMachine(t *testing.T) {
	x := newExports(t)
	a, b := newFixture(t, x), newFixture(t, x)
	b.cfg.Dir = filepath.Join(x.dir, "b")
	a.cfg.Isolation, b.cfg.Isolation = nil, nil
	a.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	}
	b.cfg.Listen = func() ([]net.Listener, string, error) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		return []net.Listener{l}, l.Addr().String(), nil
	}
	ctx, v := t.Context(), &pb.VM{Name: "m", Cpus: 1, MemoryBytes: 64 << 20, Volume: "v"}
	x.size(t, "v", 1<<20)
	must(t, a.Start(ctx, v))
	offer, err := a.Offer(ctx, "m")
	must(t, err)
	layout, err := b.Accept(ctx, offer, "b")
	must(t, err)
	in, err := b.Receive(ctx, offer.Vm, "a", []uint64{1 << 20}, layout)
	must(t, err)
	must(t, a.Send(ctx, "m", in, 0))
	must(t, a.Finish(ctx, "m"))

	started := make(chan error, 1)
	go func() { started <- a.Start(ctx, v) }()
	select {
	case err := <-started:
		t.Fatalf("while the old machine is there: %v", err)
	case <-time.After(100 * time.Millisecond):
	}
	must(t, a.Stop(ctx, "m", true))
	must(t, <-started)
	if s, err := a.Show(ctx, "m"); err != nil || s.State == "stopped" {
		t.Errorf("the new machine: %+v, %v", s, err)
	}
}
