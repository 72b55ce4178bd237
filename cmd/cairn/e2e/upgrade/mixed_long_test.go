package upgrade_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/release"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// The third release's command line sends commands that a leader of the second logs without
// understanding them. An upgraded follower must ignore them as that leader does.
func TestLongRefusedCommandsLeaveOneState(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	u, follower := withUpgradedFollower(t, release.Second)
	for _, program := range []string{testkit.ReleasedProgram(t, release.Third), u.current} {
		u.use(program)
		for _, line := range []string{"volume retention --minimum 3d", "vm undelete web", "protect rm daily"} {
			if r := u.Cairn(strings.Fields(line)...); r.Status != testkit.ExitFailed {
				t.Errorf("%s: %+v", line, r)
			}
			u.settle()
		}
	}
	u.neverDiverged(follower)
}

// The first release stores a host's map of keys as unknown bytes, in the order of their arrival.
func TestLongUnknownMapsLeaveOneState(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	u, upgraded := withUpgradedFollower(t, release.First)
	addr := strings.Replace(upgraded, "meta-", "127.0.0.", 1) + u.Ports[":7100"]
	c := client.New(client.Config{Addrs: []string{addr}, Who: "test"})
	defer c.Close()
	register := func(name string) {
		host := &pb.Host{Name: name, Wraps: map[string]string{}}
		for i := range 20 {
			host.Wraps[fmt.Sprint("key-", i)] = "00000000"
		}
		_, err := c.Do(t.Context(), &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}})
		u.Must(err)
		u.settle()
		u.neverDiverged(upgraded)
	}
	register("under-the-old-leader")
	testkit.Until(t, "the upgraded node leads", func() bool { return c.Elect(t.Context(), addr, upgraded) == nil })
	register("under-the-new-leader")
}

// withUpgradedFollower starts three metadata nodes of a release, and upgrades one that does not lead.
func withUpgradedFollower(t *testing.T, from release.Release) (u *upgrade, follower string) {
	u = newUpgrade(t, testkit.ReleasedProgram(t, from))
	u.size = 3
	u.configure(from)
	for n := 1; n <= u.size; n++ {
		u.Start(fmt.Sprint("meta-", n))
	}
	testkit.Until(t, "the release uses its state version", func() bool { return u.settle() == from.StateVersion })
	follower = "meta-1"
	if u.Leader() == follower {
		follower = "meta-2"
	}
	testkit.Until(t, "the upgraded node follows an older one", func() bool {
		u.restart(u.current, follower)
		return u.Leader() != follower
	})
	return u, follower
}

// neverDiverged complements settle, which also accepts a node that has recovered.
func (u *upgrade) neverDiverged(node string) {
	u.T.Helper()
	if strings.Contains(u.Log(node), "has diverged") {
		u.T.Fatalf("%s has diverged", node)
	}
}
