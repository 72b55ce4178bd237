package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
)

// handOverPatience is how long a client redials an export that may be gone permanently.
const handOverPatience = 3 * time.Second

// TestHandOver hands a volume from host to host under verified load: once undisturbed, and once
// each while the old holder, the new holder or the metadata leader is killed. No write is lost, no
// read is stale, and the history is linearizable.
func TestHandOver(t *testing.T) {
	c := startCluster(t)
	l := check.NewLoad(check.Config{Dial: check.PatientNBD(startVolume(t, c), handOverPatience), Seed: 41, Base: areaBase, Blocks: areaBlocks, Conns: 2, Depth: 8, Log: t.Logf})
	hosts := c.Names("host")
	moved := 0
	for n := range testenv.Rounds(t, 4, 50) {
		from, to := hosts[n%len(hosts)], hosts[(n+1)%len(hosts)]
		running := traffic.StartVerified(t.Context(), l)
		awaitOps(t, running, 300)
		// The load's clients stop when they lose the export.
		victim := []string{"", from, to, "leader"}[n%4]
		asked := make(chan error, 1)
		go func() {
			_, err := c.Cairn(t.Context(), "volume", "attach", volumeName, "--host", to, "--hand-over", "--force")
			asked <- err
		}()
		if victim != "" {
			time.Sleep(time.Duration(n) * time.Millisecond) // not a wait: it varies the phase of the handover that is hit
			kill := func() error { return c.Kill(victim) }
			if victim == "leader" {
				kill = func() error { return killLeader(c) }
			}
			if err := kill(); err != nil {
				t.Fatal(err)
			}
		}
		err := <-asked
		t.Logf("hand-over %d from %s to %s, %q killed: %v", n+1, from, to, victim, err)
		_ = running.Stop() // its export is going away; the history has all its results
		if err == nil {
			moved++
		}
		var uri string
		ctx, cancel := context.WithTimeout(t.Context(), testMaxWait)
		err = c.Await(ctx, "the volume is on "+to, func(ctx context.Context) (_ bool, _ string, err error) {
			uri, err = c.Cairn(ctx, "volume", "attach", volumeName, "--host", to, "--hand-over", "--force")
			return true, "", err
		})
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		l.SetDial(check.PatientNBD(uri[:len(uri)-1], handOverPatience))
		readAll(t, l)
	}
	if moved == 0 {
		t.Error("no hand-over was answered at once")
	}
	waitInSync(t, c)
	readEverywhere(t, c, l)
	linearizable(t, l)
}
