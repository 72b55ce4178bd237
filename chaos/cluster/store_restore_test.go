package cluster

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// copyStore makes a sparse copy of a store file whose host is stopped.
func copyStore(t *testing.T, from, to string) {
	t.Helper()
	if out, err := exec.Command("cp", "--sparse=always", from, to).CombinedOutput(); err != nil {
		t.Fatalf("cp %s %s: %v: %s", from, to, err, out)
	}
}

// A store file is restored from an old copy while the cluster is down, so one of the volume's
// in-sync replicas is outdated. The cluster must detect this, read no stale block from it, and
// resync it. The first round follows a clean shutdown and also restores the host's matching record
// of the store. The second follows a kill and does not.
func TestLongRestoredStoreIsDetectedAndResynced(t *testing.T) {
	testenv.Long(t)
	c := startCluster(t)
	l := newLoad(t, startVolume(t, c), 41, 4000)
	const victim = "host-2"
	file, record := filepath.Join(c.Dir(), victim, "store-1"), filepath.Join(c.Dir(), victim, "seen-1")
	old := filepath.Join(t.TempDir(), "old")
	run := func() {
		t.Helper()
		if err := l.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	run()
	if err := c.Down(); err != nil {
		t.Fatal(err)
	}
	copyStore(t, file, old)
	copyStore(t, record, old+"-seen")
	if err := c.Up(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.Detach(t.Context(), volumeName); err != nil {
		t.Fatal(err)
	}
	l.SetDial(check.NBD(attach(t, c, victim), nil))
	run()
	waitInSync(t, c)
	for round, stop := range []func() error{c.Down, c.KillAll} {
		if err := stop(); err != nil {
			t.Fatal(err)
		}
		copyStore(t, old, file)
		start := c.ReleaseAll
		if round == 0 {
			copyStore(t, old+"-seen", record)
			start = func() error { return c.Up(t.Context()) }
		}
		if err := start(); err != nil {
			t.Fatal(err)
		}
		var uri string // on the victim, whose own replica serves reads if it is in sync
		if err := c.Await(t.Context(), victim+" serves", func(ctx context.Context) (ok bool, state string, err error) {
			if uri, err = c.Attach(ctx, volumeName, victim); err != nil {
				return false, err.Error(), nil
			}
			return true, "", nil
		}); err != nil {
			t.Fatal(err)
		}
		l.SetDial(check.NBD(uri, nil))
		readAll(t, l)
		waitInSync(t, c)
		readAll(t, l)
		run()
		waitInSync(t, c)
	}
	readEverywhere(t, c, l)
	linearizable(t, l)
	events, err := c.Cairn(t.Context(), "events")
	if err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(events, "with a new incarnation"); n != 2 {
		t.Errorf("the restored store was recognised %d times, want 2:\n%s", n, events)
	}
}
