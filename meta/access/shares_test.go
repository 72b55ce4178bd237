package access

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestOwnerOfCaller(t *testing.T) {
	for _, c := range []struct {
		peer keyring.Peer
		want share.Owner
	}{
		{keyring.Peer{Name: "tenant/acme/bob"}, share.Owner{Name: "tenant acme"}},
		{keyring.Peer{Name: "user/vi", Role: "viewer"}, share.Owner{Name: "user vi"}},
		{keyring.Peer{Name: "user/ci", Role: "operator"}, share.Owner{Name: "user ci", Class: share.Operator}},
		{keyring.Peer{Name: "local/root", Role: "admin"}, share.Owner{Name: "user root", Class: share.Admin}},
		{keyring.Peer{Name: "host/h1"}, share.Owner{Name: "host h1", Class: share.Host}},
		{keyring.Peer{}, share.Owner{Name: "address 10.0.0.1"}},
	} {
		if got := c.peer.Owner("10.0.0.1:7"); got != c.want {
			t.Errorf("%q counts as %+v, want %+v", c.peer.Name, got, c.want)
		}
	}
}

func callerOf(shares *keyring.Shares, name string) account {
	return account{shares, keyring.Peer{Name: name}.Owner("")}
}

// A tenant's commands queue behind its own, and beyond its share they are refused as not applied.
func TestTenantCommandsAreShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shares keyring.Shares
		var wg sync.WaitGroup
		defer wg.Wait()
		running, hold := make(chan struct{}, callLimit.Each), make(chan struct{})
		defer close(hold)
		do := func(name string, call func() (any, error)) *pb.Result {
			res, _ := callerOf(&shares, name).unary(t.Context(), &pb.Command{}, call)
			return res.(*pb.Result)
		}
		for range callLimit.Each {
			wg.Go(func() {
				do("tenant/acme/ann", func() (any, error) { running <- struct{}{}; <-hold; return &pb.Result{}, nil })
			})
		}
		synctest.Wait()
		if len(running) != commandLimit.Each {
			t.Errorf("%d commands are in progress", len(running))
		}
		began, quick := time.Now(), func() (any, error) { return &pb.Result{}, nil }
		if res := do("tenant/acme/bob", quick); !res.Refused || !share.IsRefusal(res.Detail) || !strings.Contains(res.Detail, "tenant acme") {
			t.Errorf("another user of the tenant: %v", res)
		}
		for _, name := range []string{"tenant/globex/cy", "host/h1", "meta/m1"} {
			if res := do(name, quick); res.Status != 0 || time.Since(began) > 0 {
				t.Errorf("%s, after %v: %v", name, time.Since(began), res)
			}
		}
	})
}

func TestLargeRepliesCountMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shares keyring.Shares
		began, large := time.Now(), &pb.QueryReply{Detail: strings.Repeat("x", 99*bytesPerCall)}
		for range 21 {
			if _, err := callerOf(&shares, "tenant/acme/ann").unary(t.Context(), &pb.QueryRequest{}, func() (any, error) { return large, nil }); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took.Round(time.Second) != 5*time.Second {
			t.Errorf("twice the burst took %v of virtual time", took)
		}
	})
}

func TestLargeCommandsCountMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shares keyring.Shares
		began, large := time.Now(), &pb.Command{Who: strings.Repeat("x", (100-commandWeight)*bytesPerCall)}
		for range 20 {
			if _, err := callerOf(&shares, "tenant/acme/ann").unary(t.Context(), large, func() (any, error) { return &pb.Result{}, nil }); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took.Round(time.Second) != 5*time.Second {
			t.Errorf("twice the burst took %v of virtual time", took)
		}
	})
}

func TestRetriesBeyondTheRateArePaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shares keyring.Shares
		ann, began := callerOf(&shares, "tenant/acme/ann"), time.Now()
		shares.Rate.Charge(ann.owner, 1<<20)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		nothing := func() (any, error) { return nil, nil }
		if _, err := ann.unary(ctx, &pb.NodeRequest{}, nothing); err != nil || time.Since(began) > 0 {
			t.Errorf("a probe of the node, after %v: %v", time.Since(began), err)
		}
		_, err := ann.unary(ctx, &pb.QueryRequest{}, nothing)
		if err == nil || !share.IsRefusal(err.Error()) || ctx.Err() != nil || time.Since(began) < time.Second/2 {
			t.Errorf("after %v of virtual time: %v", time.Since(began), err)
		}
	})
}

type idleStream struct{ grpc.ServerStream }

func (idleStream) Context() context.Context { return context.Background() }

func TestTenantStreamsAreShared(t *testing.T) {
	var shares keyring.Shares
	open := func(name string, then func() error) error {
		return callerOf(&shares, name).stream(idleStream{}, pb.HostControl_ReachVM_FullMethodName, func(grpc.ServerStream) error { return then() })
	}
	opened, nothing := 0, func() error { return nil }
	var another func() error
	another = func() error { // inside the previous stream, which therefore stays open
		if opened++; opened == streamLimit.Each {
			if err := open("tenant/globex/cy", nothing); err != nil {
				t.Errorf("another tenant: %v", err)
			}
		}
		return open("tenant/acme/bob", another)
	}
	if err := open("tenant/acme/ann", another); err == nil || !share.IsRefusal(err.Error()) || opened != streamLimit.Each {
		t.Errorf("after %d streams: %v", opened, err)
	}
	if err := open("tenant/acme/ann", nothing); err != nil {
		t.Errorf("after they have ended: %v", err)
	}
}
