package volume_test

import (
	"bytes"
	"fmt"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// throughFaults starts a slow task by a command, and then ends the command's terminal, the worker
// and the metadata leader. It returns once the task has advanced after each.
func throughFaults(n *testkit.Cluster, id uint64, advanced func(was, is admin.TaskView) bool, command ...string) (at admin.TaskView) {
	n.T.Helper()
	advances := func(after string, attempt uint32) {
		n.T.Helper()
		was := at
		at = n.AwaitTask(id, "advances after "+after, func(v admin.TaskView) bool { return v.State == "running" && v.Attempt >= attempt && advanced(was, v) })
		n.T.Logf("task %d after %s: attempt %d on %s, %d bytes", id, after, at.Attempt, at.Host, at.DoneBytes)
	}
	cmd := n.StartCommand(command...)
	advances("its start", 1)
	n.Must(cmd.Process.Signal(syscall.SIGHUP))
	if cmd.Wait() == nil {
		n.T.Fatalf("%v survived its terminal", command)
	}
	advances("the loss of the terminal", 1)
	n.Must(syscall.Kill(n.WorkerOf(at.Host), syscall.SIGKILL))
	advances("a crash of the worker", at.Attempt+1)
	n.Must(fault.Processes{Dir: n.Dir}.Kill(n.Leader()))
	advances("the loss of the leader", 1)
	if joined := n.OK(append(command, "--detach")...); joined != fmt.Sprint(id) {
		n.T.Errorf("the repeated command has task %s", joined)
	}
	return at
}

// freezeAfterCursor stops the worker of an import that has committed a part of its copy.
func freezeAfterCursor(n *testkit.Cluster, id uint64, part string, worker int) {
	n.T.Helper()
	l, err := local.Open(n.Dir)
	n.Must(err)
	s := command.NewSession(l.MetaAddrs(), nil, 0)
	defer func() { n.Must(s.Meta.Close()) }()
	testkit.Until(n.T, "the copy begins", func() bool {
		v, _ := s.Meta.Volume(n.T.Context(), part) // it does not exist at first
		return v.GetChunkCount() > 0
	})
	n.Must(syscall.Kill(worker, syscall.SIGSTOP))
	due := n.AwaitTask(id, "runs", func(admin.TaskView) bool { return true }).TookMs + admin.CommitInterval.Milliseconds()
	n.AwaitTask(id, "is due to commit", func(v admin.TaskView) bool { return v.TookMs > due })
	n.Must(syscall.Kill(worker, syscall.SIGCONT))
	testkit.Until(n.T, "the cursor advances", func() bool {
		row, err := admin.Tasks(s).Get(n.T.Context(), id)
		n.Must(err)
		if row.Progress.Cursor == nil {
			n.T.Fatalf("the import ended too soon: %v", row)
		}
		return testkit.Decode[struct{ Offset int }](n.T, string(row.Progress.Cursor)).Offset > 0
	})
	n.Must(syscall.Kill(worker, syscall.SIGSTOP))
}

func TestLongTasksSurviveTerminalWorkerLeaderAndHost(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--processes")
	web := serveImage(t, 192<<20)
	for off := 0; off < len(web.content); off += 16 << 10 { // many small writes make the import slow
		clear(web.content[off : off+12<<10])
	}
	holds := func(volume string) {
		t.Helper()
		n.InSync(volume)
		if !bytes.Equal(n.Image(volume), web.content) {
			t.Fatalf("volume %s is not the image", volume)
		}
	}

	at := throughFaults(n, 1, func(_, is admin.TaskView) bool { return isDownloading(is) && len(is.Log) == int(is.Attempt) }, "volume", "import", "v", web.url)
	worker := n.WorkerOf(at.Host)
	close(web.open)
	freezeAfterCursor(n, 1, "v.part", worker)
	n.LoseHost(1, at.Host)
	n.OK("task", "wait", "1")
	holds("v")

	n.OK("snapshot", "create", "v@s")
	n.OK("volume", "clone", "v@s", "c")
	for i, verb := range []string{"flatten", "rekey"} {
		id := uint64(2 + i)
		n.OK("volume", "set", "c", "--iops", "1")
		at := throughFaults(n, id, func(was, is admin.TaskView) bool { return is.DoneBytes > was.DoneBytes }, "volume", verb, "c")
		n.LoseHost(id, at.Host)
		n.OK("volume", "set", "c", "--iops", "0")
		n.OK("task", "wait", fmt.Sprint(id))
		if verb == "flatten" {
			n.OK("volume", "rm", "v", "--now")
		}
		holds("c")
	}
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "c", "-o", "json")); v.Key != "default" || n.Volumes() != "[c]" {
		t.Errorf("volumes %s; %+v", n.Volumes(), v)
	}
}
