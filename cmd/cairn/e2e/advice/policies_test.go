package advice_test

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// startWithPolicy returns a cluster whose policy prod has backed up the volume v to the repository nas.
func startWithPolicy(t *testing.T) *testkit.Cluster {
	c := start(t, 1, 1)
	createVolume(c, "v", 1)
	c.OK("repo", "add", "nas", c.Beside("repo"), "--hosts", "all", "--no-encrypt")
	c.OK("protect", "set", "prod", "--volume", "v", "--every", "300d", "--to", "nas", "--keep-backups", "last=3")
	c.OK("protect", "run", "prod")
	return c
}

func TestLongRunAndDrillFail(t *testing.T) {
	long(t)
	c := startWithPolicy(t)
	cancel := func(verb string) {
		defer moveAway(c, c.Beside("repo"))()
		c.OK("protect", verb, "prod", "--detach")
		var task uint64
		testkit.Until(t, "the policy has a task", func() bool {
			s := testkit.Decode[health.Policy](t, c.OK("protect", "show", "prod", "-o", "json")).Subjects[0]
			task = map[string]uint64{"run": s.Task, "drill": s.DrillTask}[verb]
			return task != 0
		})
		c.OK("task", "cancel", fmt.Sprint(task))
	}
	cancel("run")
	c.AwaitFinding("policy-run-failed").Run("protect run")
	c.AwaitRecovery()
	cancel("drill")
	c.AwaitFinding("drill-failed").Run("protect drill")
	c.AwaitRecovery()
}

func TestLongPolicyIsOverdue(t *testing.T) {
	long(t)
	c := startWithPolicy(t)
	c.OK("protect", "pause", "prod")
	c.OK("protect", "set", "prod", "--every", "1s", "--backup-every", "1s", "--drill", "1s")
	run, drill := c.AwaitFinding("policy-overdue"), c.AwaitFinding("drill-overdue")
	run.Run("protect show")
	run.Run("protect run")
	drill.Run("protect drill")
	c.AwaitRecovery()
}

func TestLongTaskWaitsForItsRepository(t *testing.T) {
	long(t)
	c := startWithPolicy(t)
	back := moveAway(c, c.Beside("repo"))
	task := fmt.Sprint(testkit.Decode[uint64](t, c.Cairn("volume", "backup", "v", "nas", "--detach").Out)) // fails for want of a snapshot
	c.AwaitFinding("task-waiting", "remove the cause")
	back()
	c.AwaitRecovery()
	c.OK("task", "wait", task)
}

func TestLongRestoredMetadataPausesWork(t *testing.T) {
	long(t)
	c := startWithPolicy(t)
	c.OK("snapshot", "create", "v@s")
	c.OK("volume", "clone", "v@s", "clone")
	c.OK("volume", "attach", "v@s", "--host", "host-1")
	c.Stop("host-1", syscall.SIGTERM)
	task := c.OK("volume", "flatten", "clone", "--detach")
	c.OK("meta", "backup", c.Beside("backup"))
	restore(c, c.Beside("backup"), "meta-1", "host-1")
	c.AwaitFinding("host-retrying", "remove the cause") // the snapshot's volume is closed
	for _, volume := range []string{"v", "clone"} {
		c.AwaitFinding("volume-closed", "trust "+volume).Run("volume trust")
	}
	c.AwaitFinding("policies-paused", "`cairn task resume`")
	c.AwaitFinding("tasks-paused").Run("task resume")
	c.AwaitRecovery()
	c.OK("task", "wait", task)
	c.OK("protect", "run", "prod")
	wantService(c, c.OK("volume", "attach", "v"))
}
