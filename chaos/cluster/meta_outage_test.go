package cluster

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/traffic"
)

// withoutMeta is the length of the metadata outage, well beyond a lease.
const withoutMeta = 20 * time.Second

// All metadata nodes are down for longer than a lease, under verified load. Clients keep reading,
// and writing to allocated chunks, without noticing, and continue when the metadata service
// returns.
func TestIOContinuesDuringMetadataOutage(t *testing.T) {
	c := startCluster(t)
	l := newLoad(t, startVolume(t, c), 33, 0)
	running := traffic.StartVerified(t.Context(), l)
	awaitOps(t, running, 3000) // all chunks are allocated by now
	waitInSync(t, c)
	nodes := c.Names("meta")
	for _, n := range nodes {
		if err := c.Hold(n); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.KillAtOnce(nodes...); err != nil {
		t.Fatal(err)
	}
	from := l.History().NowNs()
	for end := time.Now().Add(withoutMeta); time.Now().Before(end); {
		awaitOps(t, running, 100)
	}
	if err := running.Stop(); err != nil { // waits for the operations in flight, so none of them needs the metadata
		t.Fatal(err)
	}
	t.Logf("%v without metadata: longest operation %v", withoutMeta, l.History().Longest(from, l.History().NowNs()).Round(time.Millisecond))
	running = traffic.StartVerified(t.Context(), l)
	for _, n := range nodes {
		if err := c.Release(n); err != nil {
			t.Fatal(err)
		}
	}
	awaitOps(t, running, 1000)
	waitInSync(t, c)
	if err := running.Stop(); err != nil {
		t.Fatal(err)
	}
	for _, k := range l.Stats().Kinds {
		if k.Unknown+k.Refused > 0 {
			t.Errorf("%s: %d cut off, %d refused", k.Kind, k.Unknown, k.Refused)
		}
	}
	readAll(t, l)
	linearizable(t, l)
}
