package gateway

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// locator answers heartbeats after a delay, with the addresses of the lost stores.
type locator struct {
	*memMeta
	delay time.Duration
}

func (m *locator) Renew(ctx context.Context, req *pb.RenewRequest) (*pb.RenewReply, error) {
	if err := linux.Sleep(ctx, m.delay); err != nil {
		return nil, err
	}
	rep, err := m.memMeta.Renew(ctx, req)
	m.mu.Lock()
	defer m.mu.Unlock()
	rep.Located = state.Locate(m.kv, req.LostStores)
	return rep, err
}

func TestVolumeFollowsNewHostAddress(t *testing.T) {
	m := &locator{memMeta: newMeta(t)}
	register := func(addr string) {
		m.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h1", DataAddr: addr}}}})
	}
	register("127.0.0.1:1")
	m.ok(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "h1", Session: "first"}}})
	v := state.Volumes(m.kv)[0]
	m.ok(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{{Stores: [][]byte{make([]byte, 16)}}}}}})
	g := withoutHeartbeat(Config{Host: "h1", Meta: m, Alone: true})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer func() {
		cancel()
		_ = g.Close(ctx) // the flush fails because no store has replied
	}()
	if _, err := g.Attach(ctx, "v", true); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed := make(chan error, 1)
	go func() {
		c, err := l.Accept()
		if err == nil {
			err = c.Close()
		}
		dialed <- err
	}()
	register(l.Addr().String())
	for len(dialed) == 0 {
		_, err := g.renew()
		if err := errors.Join(err, linux.Sleep(ctx, 10*time.Millisecond)); err != nil {
			t.Fatalf("the gateway does not dial the new address: %v", err)
		}
	}
	if err := <-dialed; err != nil {
		t.Fatal(err)
	}
}

func TestRenewalTimeoutBacksOff(t *testing.T) {
	t.Parallel()
	m := &locator{memMeta: newMeta(t), delay: renewTimeout + 100*time.Millisecond}
	g := testGateway(t, m, "h1")
	var err error
	for range 3 {
		if _, err = g.renew(); err == nil {
			break
		}
	}
	if m.delay = 0; err != nil {
		t.Fatal(err)
	}
}
