package server

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// A tenant's calls that queue for its rate are not abandoned, and refusals name the leader.
func TestTenantWaitsForItsRate(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "tenant/acme/ann")
	trust := &pb.Trust{Number: 2, Mode: keyring.Require, Keys: []*pb.Identity{
		{Name: "meta/meta-1", Key: keys["meta/meta-1"].Key()}, {Name: "tenant/acme/ann", Role: "tenant", Key: keys["tenant/acme/ann"].Key()}}}
	for _, r := range keys {
		if err := r.Update(trust); err != nil {
			t.Fatal(err)
		}
	}
	s, err := solo(t, t.TempDir(), func(c *Config) { c.Keys = keys["meta/meta-1"] })
	if err != nil {
		t.Fatal(err)
	}
	addr, query := s.cfg.APIListener.Addr().String(), &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}}
	connect := func(giveUp time.Duration) *client.Client {
		c := client.New(client.Config{Addrs: []string{addr}, Keys: keys["tenant/acme/ann"], GiveUp: giveUp})
		t.Cleanup(func() { _ = c.Close() }) // no call is in flight
		return c
	}
	if _, err := connect(0).Query(t.Context(), query); err != nil { // waits until the node leads
		t.Fatal(err)
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithTransportCredentials(keys["tenant/acme/ann"].Credentials(keyring.AnyMeta)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	api := pb.NewMetaClient(conn)
	t.Run("long listings", func(t *testing.T) {
		for held := range longReadsEach + 1 {
			parts, err := api.Parts(t.Context(), query)
			if err != nil {
				t.Fatal(err)
			}
			first, err := parts.Recv()
			if err != nil || strings.Contains(first.Detail, "tenant acme already has its share of long listings") != (held == longReadsEach) {
				t.Fatalf("beside %d others: %v, %v", held, first, err)
			}
			for err == nil { // the listing ends, and another takes its place
				_, err = parts.Recv()
			}
			if _, err := s.longReads.Take(share.Owner{Name: "tenant acme"}, share.Limit{Total: maxLongReads, Each: maxLongReads}); err != nil {
				t.Fatal(err)
			}
		}
	})

	// These commands use up the burst and four more seconds of the rate. They count even if cancelled.
	flood, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for range 9 * 25 {
		wg.Go(func() { _, _ = api.Do(flood, &pb.Command{}) }) // only their weight matters
	}
	for refused := false; !refused; {
		short, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond) // as in earlier releases
		var res *pb.Result
		var both sync.WaitGroup
		both.Go(func() { res, _ = api.Do(short, &pb.Command{}) }) // nil if it times out
		rep, _ := api.Query(short, query)
		both.Wait()
		cancel()
		if refused = share.IsRefusal(res.GetDetail()); refused && res.Leader != addr || share.IsRefusal(rep.GetDetail()) && rep.Leader != addr {
			t.Errorf("a refusal does not name the leader: %v; %v", res, rep)
		}
		if !refused { // the machine is too slow for the flood to queue
			for range 50 {
				wg.Go(func() { _, _ = api.Do(flood, &pb.Command{}) })
			}
		}
	}
	if _, err := connect(time.Second).Query(t.Context(), query); err != nil {
		t.Errorf("a queued query: %v", err)
	}
}
