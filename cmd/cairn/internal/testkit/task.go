package testkit

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

// WorkerOf returns the process id of a host's worker.
func (c *Cluster) WorkerOf(host string) int {
	c.T.Helper()
	parent := fmt.Sprintf("\nPPid:\t%d\n", c.Pid(host))
	files, err := filepath.Glob("/proc/[0-9]*/status")
	c.Must(err)
	for _, file := range files {
		if b, _ := os.ReadFile(file); strings.HasPrefix(string(b), "Name:\tcairn-worker\n") && strings.Contains(string(b), parent) {
			pid, err := strconv.Atoi(strings.Split(file, "/")[2])
			c.Must(err)
			return pid
		}
	}
	c.T.Fatalf("host %s has no worker", host)
	return 0
}

// LoseHost kills a task's host and keeps it down until the task has moved.
func (c *Cluster) LoseHost(id uint64, host string) {
	c.T.Helper()
	procs, worker := fault.Processes{Dir: c.Dir}, c.WorkerOf(host)
	c.Must(procs.Hold(host))
	c.Must(procs.Kill(host))
	Until(c.T, "the worker dies with its host", func() bool {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", worker))
		return len(b) == 0
	})
	c.AwaitTask(id, "moves to another host", func(v admin.TaskView) bool { return v.Host != host })
	c.Must(procs.Release(host))
}

// AwaitTask waits until a task exists and ok accepts it.
func (c *Cluster) AwaitTask(id uint64, what string, ok func(admin.TaskView) bool) (v admin.TaskView) {
	c.T.Helper()
	Until(c.T, fmt.Sprintf("task %d %s", id, what), func() bool {
		r := c.Cairn("task", "show", fmt.Sprint(id), "-o", "json")
		if r.Status == ExitOK {
			v = Decode[admin.TaskView](c.T, r.Out)
		}
		return r.Status == ExitOK && ok(v)
	})
	return v
}
