package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

func (n *localCluster) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// workerOf returns the process id of a host's worker.
func (n *localCluster) workerOf(host string) int {
	n.t.Helper()
	parent := fmt.Sprintf("\nPPid:\t%d\n", n.pid(host))
	files, err := filepath.Glob("/proc/[0-9]*/status")
	n.must(err)
	for _, file := range files {
		if b, _ := os.ReadFile(file); strings.HasPrefix(string(b), "Name:\tcairn-worker\n") && strings.Contains(string(b), parent) {
			pid, err := strconv.Atoi(strings.Split(file, "/")[2])
			n.must(err)
			return pid
		}
	}
	n.t.Fatalf("host %s has no worker", host)
	return 0
}

// loseHost kills a task's host and keeps it down until the task has moved.
func (n *localCluster) loseHost(id uint64, host string) {
	n.t.Helper()
	procs, worker := fault.Processes{Dir: n.dir}, n.workerOf(host)
	n.must(procs.Hold(host))
	n.must(procs.Kill(host))
	until(n.t, "the worker dies with its host", func() bool {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", worker))
		return len(b) == 0
	})
	n.awaitTask(id, "moves to another host", func(v admin.TaskView) bool { return v.Host != host })
	n.must(procs.Release(host))
}

// throughFaults starts a slow task by a command, and then ends the command's terminal, the worker
// and the metadata leader. It returns once the task has advanced after each.
func (n *localCluster) throughFaults(id uint64, advanced func(was, is admin.TaskView) bool, command ...string) (at admin.TaskView) {
	n.t.Helper()
	advances := func(after string, attempt uint32) {
		n.t.Helper()
		was := at
		at = n.awaitTask(id, "advances after "+after, func(v admin.TaskView) bool { return v.State == "running" && v.Attempt >= attempt && advanced(was, v) })
		n.t.Logf("task %d after %s: attempt %d on %s, %d bytes", id, after, at.Attempt, at.Host, at.DoneBytes)
	}
	cmd := n.startCommand(command...)
	advances("its start", 1)
	n.must(cmd.Process.Signal(syscall.SIGHUP))
	if cmd.Wait() == nil {
		n.t.Fatalf("%v survived its terminal", command)
	}
	advances("the loss of the terminal", 1)
	n.must(syscall.Kill(n.workerOf(at.Host), syscall.SIGKILL))
	advances("a crash of the worker", at.Attempt+1)
	n.must(fault.Processes{Dir: n.dir}.Kill(n.leader()))
	advances("the loss of the leader", 1)
	if joined := n.ok(append(command, "--detach")...); joined != fmt.Sprint(id) {
		n.t.Errorf("the repeated command has task %s", joined)
	}
	return at
}

// freezeAfterCursor stops the worker of an import that has committed a part of its copy.
func (n *localCluster) freezeAfterCursor(id uint64, part string, worker int) {
	n.t.Helper()
	l, err := local.Open(n.dir)
	n.must(err)
	s := command.NewSession(l.MetaAddrs(), nil, 0)
	defer func() { n.must(s.Meta.Close()) }()
	until(n.t, "the copy begins", func() bool {
		v, _ := s.Meta.Volume(n.t.Context(), part) // it does not exist at first
		return v.GetChunkCount() > 0
	})
	n.must(syscall.Kill(worker, syscall.SIGSTOP))
	due := n.awaitTask(id, "runs", func(admin.TaskView) bool { return true }).TookMs + admin.CommitInterval.Milliseconds()
	n.awaitTask(id, "is due to commit", func(v admin.TaskView) bool { return v.TookMs > due })
	n.must(syscall.Kill(worker, syscall.SIGCONT))
	until(n.t, "the cursor advances", func() bool {
		row, err := s.Tasks().Get(n.t.Context(), id)
		n.must(err)
		if row.Progress.Cursor == nil {
			n.t.Fatalf("the import ended too soon: %v", row)
		}
		return decodeJSON[struct{ Offset int }](n.t, string(row.Progress.Cursor)).Offset > 0
	})
	n.must(syscall.Kill(worker, syscall.SIGSTOP))
}

func TestLongTasksSurviveTerminalWorkerLeaderAndHost(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := startUp(t, dir(t), "--processes")
	web := serveImage(t, 192<<20)
	for off := 0; off < len(web.content); off += 16 << 10 { // many small writes make the import slow
		clear(web.content[off : off+12<<10])
	}
	holds := func(volume string) {
		t.Helper()
		n.inSync(volume)
		if !bytes.Equal(n.image(volume), web.content) {
			t.Fatalf("volume %s is not the image", volume)
		}
	}

	at := n.throughFaults(1, func(_, is admin.TaskView) bool { return isDownloading(is) && len(is.Log) == int(is.Attempt) }, "volume", "import", "v", web.url)
	worker := n.workerOf(at.Host)
	close(web.open)
	n.freezeAfterCursor(1, "v.part", worker)
	n.loseHost(1, at.Host)
	n.ok("task", "wait", "1")
	holds("v")

	n.ok("snapshot", "create", "v@s")
	n.ok("volume", "clone", "v@s", "c")
	for i, verb := range []string{"flatten", "rekey"} {
		id := uint64(2 + i)
		n.ok("volume", "set", "c", "--iops", "1")
		at := n.throughFaults(id, func(was, is admin.TaskView) bool { return is.DoneBytes > was.DoneBytes }, "volume", verb, "c")
		n.loseHost(id, at.Host)
		n.ok("volume", "set", "c", "--iops", "0")
		n.ok("task", "wait", fmt.Sprint(id))
		if verb == "flatten" {
			n.ok("volume", "rm", "v", "--now")
		}
		holds("c")
	}
	if v := decodeJSON[health.Volume](t, n.ok("volume", "show", "c", "-o", "json")); v.Key != "default" || n.volumes() != "[c]" {
		t.Errorf("volumes %s; %+v", n.volumes(), v)
	}
}
