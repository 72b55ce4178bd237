package upgrade_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/release"
)

// The third release's command line sends commands that a leader of the second logs without
// understanding them. An upgraded follower must ignore them as that leader does.
func TestLongRefusedCommandsLeaveOneState(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	u := newUpgrade(t, testkit.ReleasedProgram(t, release.Second))
	u.size = 3
	u.configure(release.Second)
	for n := 1; n <= u.size; n++ {
		u.Start(fmt.Sprint("meta-", n))
	}
	testkit.Until(t, "the release uses its state version", func() bool { return u.settle() == release.Second.StateVersion })
	follower := "meta-1"
	if u.Leader() == follower {
		follower = "meta-2"
	}
	testkit.Until(t, "the upgraded node follows an older one", func() bool {
		u.restart(u.current, follower)
		return u.Leader() != follower
	})
	for _, program := range []string{testkit.ReleasedProgram(t, release.Third), u.current} {
		u.use(program)
		for _, line := range []string{"volume retention --minimum 3d", "vm undelete web", "protect rm daily"} {
			if r := u.Cairn(strings.Fields(line)...); r.Status != testkit.ExitFailed {
				t.Errorf("%s: %+v", line, r)
			}
			u.settle()
		}
	}
	if log := u.Log(follower); strings.Contains(log, "has diverged") { // settle would also accept a node that has recovered
		t.Errorf("%s has diverged", follower)
	}
}
