package cluster_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/pb"
)

// loadNewVolume starts verified I/O on a new volume v on host-1.
func loadNewVolume(c *testkit.Cluster, flags ...string) *movingLoad {
	c.OK(append([]string{"volume", "create", "v", "--size", "8M"}, flags...)...)
	return startMovingLoad(c.T, c.OK("volume", "attach", "v", "--host", "host-1"))
}

// verify ends a load that must never have been disconnected, and checks all that it has read and written.
func (l *movingLoad) verify(c *testkit.Cluster) {
	c.T.Helper()
	c.Must(l.Stop())
	if n := l.Stats().Reconnects; n > 0 {
		c.T.Errorf("the client was disconnected %d times", n)
	}
	_, err := l.ReadAll(c.T.Context())
	c.Must(errors.Join(err, check.Linearizable(c.T.Context(), l.History())))
}

// wrap returns a program that runs a shell script.
func wrap(c *testkit.Cluster, name, script string) string {
	c.Must(os.WriteFile(c.Beside(name), []byte("#!/bin/sh -e\n"+script+"\n"), 0o700))
	return c.Beside(name)
}

// denyFiles keeps daemons from opening anything. allow fails if one of them has exited meanwhile.
func denyFiles(c *testkit.Cluster, names ...string) (allow func()) {
	var usual unix.Rlimit
	pids := map[string]int{}
	for _, name := range names {
		pids[name] = c.Pid(name)
		c.Must(unix.Prlimit(pids[name], unix.RLIMIT_NOFILE, nil, &usual))
		c.Must(unix.Prlimit(pids[name], unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: usual.Max}, nil))
	}
	return func() {
		for name, pid := range pids {
			if c.Pid(name) != pid {
				c.T.Fatalf("%s has crashed: %s", name, regexp.MustCompile(`(?m)^(panic|fatal error)(.*\n){1,30}`).FindString(c.Log(name)))
			}
			c.Must(unix.Prlimit(pid, unix.RLIMIT_NOFILE, &usual, nil))
		}
	}
}

// Hosts without descriptors keep serving, say what they lack, and blame neither their disks nor their keys.
func TestLongHostsRunOutOfDescriptors(t *testing.T) {
	testenv.Long(t)
	c := testkit.Up(t, testkit.Dir(t), "--processes", "--meta-nodes", "1")
	l := loadNewVolume(c, "--encrypt")
	allow := denyFiles(c, "host-1", "host-2", "host-3")
	advice := c.AwaitFinding("host-silent", "limit of open files")
	testkit.Until(t, "each host reports its limit", func() bool { return strings.Count(advice.Run("events"), "limit of 3 open files") == 3 })
	l.awaitProgress(t)
	if fs, _ := c.Alarms(); slices.ContainsFunc(fs, func(f health.Finding) bool { return f.Code != "host-silent" }) {
		t.Errorf("something else is blamed: %+v", fs)
	}
	allow()

	testkit.Until(t, "a host warns while it still responds", func() bool {
		lowestFree := 0
		for ; ; lowestFree++ {
			if _, err := os.Lstat(fmt.Sprintf("/proc/%d/fd/%d", c.Pid("host-2"), lowestFree)); err != nil {
				break
			}
		}
		testkit.Tool(t, "prlimit", "--pid", fmt.Sprint(c.Pid("host-2")), fmt.Sprintf("--nofile=%d:", lowestFree+8))
		fs, _ := c.Alarms()
		return slices.ContainsFunc(fs, func(f health.Finding) bool { return f.Code == "host-open-files" })
	})
	c.AwaitFinding("host-open-files", "raise that limit")
	allow()
	c.AwaitRecovery()
	c.OK("snapshot", "create", "v@after")
	l.verify(c)
}

// A node without descriptors steps aside while the others write more than a memtable, and then catches up.
func TestLongMetadataNodesRunOutOfDescriptors(t *testing.T) {
	testenv.Long(t)
	c := testkit.Up(t, testkit.Dir(t), "--processes")
	l := loadNewVolume(c)
	follower := "meta-3"
	if c.Leader() == follower {
		follower = "meta-2"
	}
	allow := denyFiles(c, follower)
	var sessions []*admin.Session
	for range 16 {
		sessions = append(sessions, c.Session())
	}
	c.Must(together.Do(sessions, func(s *admin.Session) (err error) {
		for i := 0; i < 160 && err == nil; i++ {
			_, err = s.Meta.Do(t.Context(), &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: strings.Repeat("x", 4000)}}})
		}
		return err
	}))
	if strings.Contains(c.Log(follower), "panic") {
		t.Fatalf("%s has crashed", follower)
	}
	if f := c.AwaitFinding("meta-node-stalled", "for a limit, raise it"); !strings.Contains(f.What, "limit of 3 open files") {
		t.Errorf("the cause is missing: %s", f.What)
	}
	allow()
	c.AwaitRecovery()

	allow = denyFiles(c, c.Leader())
	testkit.Until(t, "the other nodes take over", func() bool { return c.Cairn("tenant", "set", "acme", "--logical", "1G").Status == 0 })
	allow()

	allow = denyFiles(c, "meta-1", "meta-2", "meta-3")
	c.AwaitFinding("meta-unreachable", "their logs show what they lack")
	testkit.Until(t, "the log names the limit", func() bool { return strings.Contains(c.Log("meta-1"), "limit of 3 open files") })
	l.awaitProgress(t)
	allow()
	c.AwaitRecovery()
	testkit.Until(t, "all nodes have the same state", func() bool {
		ms := testkit.Decode[[]health.MetaNode](t, c.OK("meta", "ls", "-o", "json"))
		return ms[0].StateHash == ms[1].StateHash && ms[1].StateHash == ms[2].StateHash
	})
	l.verify(c)
}

// startInCgroup restarts a daemon in a new cgroup with a memory limit.
func startInCgroup(c *testkit.Cluster, name, limit string) {
	root, file := "/sys/fs/cgroup/memory", "memory.limit_in_bytes"
	if _, err := os.Stat(root); err != nil {
		root, file = filepath.Dir(root), "memory.max"
	}
	group, err := os.MkdirTemp(root, "cairn-test-")
	if err != nil {
		testenv.Missing(c.T, "a memory cgroup: %v", err)
	}
	c.T.Cleanup(func() {
		c.Stop(name, syscall.SIGTERM) // fails if the kernel has killed it
		testkit.Until(c.T, "the cgroup is empty", func() bool { return os.Remove(group) == nil })
	})
	c.Must(os.WriteFile(filepath.Join(group, file), []byte(limit), 0))
	c.Stop(name, syscall.SIGTERM)
	program := c.Program
	c.Program = wrap(c, name, fmt.Sprintf(`echo $$ >%s/cgroup.procs; exec %q "$@"`, group, program))
	c.Start(name)
	c.Program = program
}

// Clients have more data in flight than the daemons' cgroups allow, and the kernel kills nothing.
func TestLongDaemonsFitTheirCgroups(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	startInCgroup(c, "meta-1", "128M")
	for n := 1; n <= 2; n++ {
		startInCgroup(c, configureThinHost(c, n), "256M")
	}
	l := loadNewVolume(c, "--replicas", "2")
	c.OK("volume", "create", "bulk", "--size", "384M", "--replicas", "2")
	testkit.Tool(t, "fio", "--name=bulk", "--ioengine=nbd", "--uri="+c.OK("volume", "attach", "bulk", "--host", "host-1"), "--rw=write", "--bs=1M",
		"--iodepth=48", "--numjobs=6", "--size=64M", "--offset_increment=64M", "--verify=crc32c", "--verify_state_save=0")
	c.InSync("bulk")
	l.verify(c)
}

// configureThinHost configures a host with a thin store and no fencing agent.
func configureThinHost(c *testkit.Cluster, n int) (name string) {
	c.Must(machines.EditConfig(c.Configure("host.toml", n), func(cfg machines.Config) {
		delete(cfg, "guard")
		cfg["store"].([]map[string]any)[0]["thin"] = true
	}))
	return fmt.Sprint("host-", n)
}
