package gateway

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// grantor grants leases and records when it did.
type grantor struct {
	*memMeta
	lease time.Duration
	at    time.Duration
}

func (m *grantor) Renew(context.Context, *pb.RenewRequest) (*pb.RenewReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.at = linux.SinceBoot()
	return &pb.RenewReply{LeaseMs: uint32(m.lease.Milliseconds())}, nil
}

// A lease of any length ends at the gateway before it ends in metadata, which counts from when the
// request arrived. It is renewed often enough that reads continue if two of three replies are lost.
func TestLeaseExpiresAtGatewayFirst(t *testing.T) {
	for _, lease := range []time.Duration{200 * time.Millisecond, 8 * time.Second, time.Hour} {
		m := &grantor{memMeta: newMeta(t), lease: lease}
		g := testGateway(t, m, "h1")
		v, err := g.Attach(t.Context(), "v", false)
		if err != nil {
			t.Fatal(err)
		}
		before := linux.SinceBoot()
		if got, err := g.renew(); err != nil || got != lease {
			t.Fatalf("a lease of %v: %v", got, err)
		}
		m.mu.Lock()
		granted := m.at
		m.mu.Unlock()
		if end := v.Info().Leased; end < before+lease || end > granted+lease {
			t.Errorf("a lease of %v asked for at %v and granted at %v ends at %v", lease, before, granted, end)
		}
		if every := renewEvery(2*time.Second, lease); 3*every >= lease {
			t.Errorf("a lease of %v is asked for every %v", lease, every)
		}
	}
}

// A lease never outlasts that of the host's fencing agent, and follows it without another reply
// from metadata. Otherwise a host's first volume would wait for the next renewal.
func TestLeaseFollowsFencingAgent(t *testing.T) {
	m := &grantor{memMeta: newMeta(t), lease: time.Hour}
	g := testGateway(t, m, "h1")
	var guard atomic.Int64
	g.cfg.LeaseCap = func() time.Duration { return time.Duration(guard.Load()) }
	v, err := g.Attach(t.Context(), "v", false)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := g.renew(); err != nil {
		t.Fatal(err)
	}
	if end := v.Info().Leased; end != 0 {
		t.Errorf("the guard has no lease, and the volume one until %v", end)
	}
	at := linux.SinceBoot()
	guard.Store(int64(at + time.Minute))
	for v.Info().Leased != at+time.Minute { // by the next tick
		if err := linux.Sleep(t.Context(), time.Millisecond); err != nil {
			t.Fatal(err)
		}
	}
	guard.Store(int64(at + 2*time.Hour))
	v.extend()
	if end := v.Info().Leased; end > linux.SinceBoot()+time.Hour {
		t.Errorf("metadata gave an hour, and the volume has a lease until %v, now %v", end, linux.SinceBoot())
	}
}

// A host that shuts down after the metadata nodes does not wait for them as long as for its flushes.
func TestCloseBoundsTheReleaseOfLeases(t *testing.T) {
	r, bounded := newRig(t, "", state.Format), false
	r.attach()
	r.inject(faults{renew: func(ctx context.Context, req *pb.RenewRequest) {
		if len(req.Release) > 0 {
			_, bounded = ctx.Deadline()
		}
	}})
	r.must(r.g.Close(t.Context()))
	if !bounded {
		t.Error("the leases were not released within a time limit")
	}
}

// The rig's heartbeats never refuse a lease, so each attach here comes before the gateway is told.
func TestAttachDoesNotReturnASupersededVolume(t *testing.T) {
	r := newRig(t, "", state.Format)
	old := r.attach()
	r.write(old, 1, 7)
	if r.attach() != old {
		t.Fatal("a repeated attach has started a new epoch")
	}
	r.meta.ok(&pb.Command{Op: &pb.Command_ForceDetach{ForceDetach: &pb.ForceDetach{VolumeId: uint64(old.id), Epoch: uint32(old.epoch)}}})
	v := r.attach()
	if now := r.volume(); v == old || now.HolderHost != "h1" || now.Epoch != uint32(v.epoch) {
		t.Fatalf("after a forced detach, the attach returns epoch %d, and the metadata has %v", v.epoch, now)
	}
	r.expect(v, 1, 7)

	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h2", DataAddr: "h2:1"}}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "h2", Session: "other", Takeover: true}}})
	if _, err := r.g.Attach(r.patience(), "v", false); status.Of(err) != status.Held {
		t.Fatalf("after a takeover, the attach returns %v", err)
	}
}

// A fencing agent that has stopped leaves its host without leases, and an empty volume has no member that
// could confirm a read or a flush.
func TestEmptyVolumeIsServedAndDetachedWithoutLease(t *testing.T) {
	m := &grantor{memMeta: newMeta(t), lease: time.Hour}
	g := testGateway(t, m, "h1")
	g.cfg.LeaseCap = func() time.Duration { return 0 }
	v, err := g.Attach(t.Context(), "v", false)
	if err != nil {
		t.Fatal(err)
	}
	defer v.close()
	w := make(waiter, 1)
	v.Submit([]*volume.Op{{Kind: volume.OpFlush, User: w}})
	if len(w) > 0 {
		t.Fatal("the flush has completed without any proof that the epoch is current")
	}
	if _, err := g.renew(); err != nil || len(w) == 0 {
		t.Fatalf("the flush still waits after a heartbeat (%v)", err)
	}
	if err := g.Detach(t.Context(), "v", false); err != nil {
		t.Error(err)
	}
}
