package advice_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestLongNodeRestoredBesideRunningCluster(t *testing.T) {
	long(t)
	c := start(t, 3, 1)
	c.OK("meta", "backup", c.Beside("backup"))
	restore(c, c.Beside("backup"), "meta-3")
	dir := filepath.Join(c.Dir, "meta-3")
	c.AwaitFinding("meta-node-restored", "move "+dir+" away and start this node")
	c.Stop("meta-3", syscall.SIGTERM)
	moveAway(c, dir)
	c.Start("meta-3")
	c.AwaitRecovery()
}

func TestLongRemovedNode(t *testing.T) {
	long(t)
	c := start(t, 3, 1)
	requireAuthentication(c)
	c.Stop("meta-3", syscall.SIGTERM)
	c.OK("meta", "rm", "meta-3")
	c.Start("meta-3")
	c.Address = []string{"--meta", "127.0.0.3" + c.Ports[":7100"]}
	c.AwaitFinding("meta-node-removed", "stop it", "use the remaining nodes")
	c.Stop("meta-3", syscall.SIGTERM)
	c.Address = nil
	c.AwaitRecovery()
}

func TestLongMetadataDiskFills(t *testing.T) {
	long(t)
	if !testenv.InOwnMounts(t) {
		return
	}
	c := testkit.NewMachines(t)
	dir := filepath.Join(c.Dir, "meta-1")
	c.Must(errors.Join(os.Mkdir(dir, 0o700), syscall.Mount("meta", dir, "tmpfs", 0, "size=1100m,mode=700")))
	t.Cleanup(func() { c.Must(syscall.Unmount(dir, syscall.MNT_DETACH)) })
	startMeta(c, 1)
	c.Start(configureHost(c, 1))
	filler := filepath.Join(dir, "filler")
	testkit.Tool(t, "fallocate", "-l", "80M", filler)
	c.AwaitFinding("meta-disk-filling", "free space on that disk")
	c.Must(os.Remove(filler))
	c.AwaitRecovery()
}

// A limit on the size of its files makes all writes of a node fail.
func TestLongNodeCannotStoreItsTerm(t *testing.T) {
	long(t)
	c := start(t, 3, 1)
	leader, sick := c.Leader(), "meta-3"
	if leader == sick {
		sick = "meta-2"
	}
	limit := func(size string) { testkit.Tool(t, "prlimit", "--pid", fmt.Sprint(c.Pid(sick)), "--fsize="+size+":") }
	limit("0")
	c.Stop(leader, syscall.SIGKILL)
	c.Start(leader)
	c.AwaitFinding("meta-node-stalled", "repair it", "rejoins automatically")
	limit("unlimited")
	c.AwaitRecovery()
	c.Stop(leader, syscall.SIGKILL)
	c.OK("tenant", "create", "needs-its-vote")
}

func TestLongMetadataDiskIsSlow(t *testing.T) {
	long(t)
	testenv.Root(t)
	testenv.Programs(t, "strace")
	c := start(t, 1, 1)
	delay, err := machines.StartProcess(exec.CommandContext(t.Context(), "strace", "-f", "-o", os.DevNull, "-p", fmt.Sprint(c.Pid("meta-1")),
		"-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_exit=600ms"))
	c.Must(err)
	testkit.Until(t, "the node has measured its disk", func() bool {
		c.OK("tenant", "set", "acme", "--logical", "1G")
		fs, _ := c.Alarms()
		return slices.ContainsFunc(fs, func(f health.Finding) bool { return f.Code == "meta-disk-slow" })
	})
	c.AwaitFinding("meta-disk-slow", "check that disk and its other users")
	c.Must(delay.Stop(30 * time.Second))
	c.AwaitRecovery()
}
