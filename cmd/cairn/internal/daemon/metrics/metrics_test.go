package metrics

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

const addr = "127.76.0.1:7112" // used by no other test

// serve starts a metrics server that trusts the given identities, and returns their keyrings by
// name.
func serve(t *testing.T, c Collect, who ...*pb.Identity) map[string]*keyring.Ring {
	t.Helper()
	list, keys := &pb.Trust{Number: 1, Mode: keyring.Require, Keys: append(who, &pb.Identity{Name: "host/h"})}, map[string]*keyring.Ring{}
	for _, id := range append(list.Keys, &pb.Identity{Name: "stranger"}) {
		r, err := keyring.Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		keys[id.Name], id.Key = r, r.Key()
	}
	for _, r := range keys {
		if err := r.Update(list); err != nil {
			t.Fatal(err)
		}
	}
	s, err := Serve(addr, c, keys["host/h"], slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return keys
}

// scrape returns the HTTP status of a scrape, or 0 if there is no response.
func scrape(keys *keyring.Ring, query string) int {
	c := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		return keys.Dial(ctx, c, "host/h")
	}}}
	rep, err := c.Get("http://" + addr + "/metrics?" + query)
	if err != nil || rep.Body.Close() != nil {
		return 0
	}
	return rep.StatusCode
}

func TestScrapeAuthorization(t *testing.T) {
	keys := serve(t, func(func(prometheus.Metric)) {}, &pb.Identity{Name: "user/prometheus", Role: "metrics"},
		&pb.Identity{Name: "user/removed", Role: "admin", RemovedUnixNs: 1}, &pb.Identity{Name: "tenant/acme/bob", Role: "tenant"})
	keys["in clear"] = nil
	for name, k := range keys {
		if got, want := scrape(k, ""), map[string]int{"user/prometheus": http.StatusOK}[name]; got != want {
			t.Errorf("%s: status %d, want %d", name, got, want)
		}
	}
}

func TestScrapesAreBounded(t *testing.T) {
	in, out := make(chan struct{}, scrapeLimit.Total), make(chan struct{})
	users := serve(t, func(func(prometheus.Metric)) { in <- struct{}{}; <-out }, &pb.Identity{Name: "user/p", Role: "metrics"}, &pb.Identity{Name: "user/q", Role: "viewer"})
	keys := users["user/p"]
	var wg sync.WaitGroup
	for range scrapeLimit.Each {
		wg.Go(func() { scrape(keys, "") })
		<-in
	}
	if got := scrape(keys, ""); got != http.StatusServiceUnavailable || len(in) > 0 {
		t.Errorf("one more scrape: status %d", got)
	}
	wg.Go(func() { scrape(users["user/q"], "") })
	<-in // another user has a share of its own
	close(out)
	wg.Wait()
	if got := scrape(keys, strings.Repeat("x", 2*maxHeader)); got == http.StatusOK || len(in) > 0 {
		t.Errorf("a long header: status %d", got)
	}
}
