package host

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// workerRig supervises real workers. Their metadata node never answers, so attempts run until they
// are stopped.
type workerRig struct {
	*supervisor
	t    *testing.T
	stop func()
}

func newWorkerRig(t *testing.T, idle, stopWait time.Duration) *workerRig {
	ring, err := keyring.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = silent.Close() })
	s := newSupervisor(workerSetup{Host: ring.Dir(), Identity: ring.Dir()}, func() metaNodes { return metaNodes{Addrs: []string{silent.Addr().String()}} }, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	s.idle, s.stopWait = idle, stopWait
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() { defer close(ended); s.run(ctx) }()
	r := &workerRig{s, t, func() { cancel(); <-ended }}
	t.Cleanup(r.stop)
	return r
}

// pid returns the id of this rig's worker process, or 0.
func (r *workerRig) pid() int {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	for _, file := range files {
		if b, _ := os.ReadFile(file); string(b) == workerName+"\x00"+r.setup.Host+"\x00" {
			pid, _ := strconv.Atoi(strings.Split(file, "/")[2]) // digits
			return pid
		}
	}
	return 0
}

func (r *workerRig) until(what string, ok func() bool) {
	r.t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(time.Minute); !ok(); <-tick.C {
		if time.Now().After(end) {
			r.t.Fatal("never: " + what)
		}
	}
}

// runs assigns n tasks, waits until want of them run, and returns the worker's id.
func (r *workerRig) runs(n, want int) (pid int) {
	r.t.Helper()
	var tasks []*pb.TaskAttempt
	for id := range uint64(n) {
		tasks = append(tasks, &pb.TaskAttempt{Id: id + 1, Attempt: 1})
	}
	r.assign(tasks)
	r.until(fmt.Sprintf("%d tasks run", want), func() bool { pid = r.pid(); return len(r.tasks()) == want && (want == 0 || pid != 0) })
	return pid
}

func (r *workerRig) signal(pid int, sig syscall.Signal) {
	r.t.Helper()
	if err := syscall.Kill(pid, sig); err != nil {
		r.t.Fatal(err)
	}
}

func (r *workerRig) untilGone() { r.until("the worker is gone", func() bool { return r.pid() == 0 }) }

func TestWorkerStartsOnDemandAndExitsWhenIdle(t *testing.T) {
	r := newWorkerRig(t, time.Millisecond, time.Hour)
	if r.runs(0, 0) != 0 {
		t.Error("a worker runs without tasks")
	}
	if first, second := r.runs(6, 4), r.runs(1, 1); first != second {
		t.Errorf("stopping tasks replaced worker %d by %d", first, second)
	}
	r.runs(0, 0)
	r.untilGone()
}

func TestCrashedWorkerIsReplaced(t *testing.T) {
	r := newWorkerRig(t, time.Hour, time.Hour)
	first := r.runs(2, 2)
	r.signal(first, syscall.SIGKILL)
	r.until("heartbeats omit the tasks", func() bool { return len(r.tasks()) == 0 })
	if r.runs(2, 2) == first {
		t.Error("there is no new worker")
	}
}

func TestHungWorkerIsKilled(t *testing.T) {
	r := newWorkerRig(t, time.Hour, time.Millisecond)
	r.signal(r.runs(1, 1), syscall.SIGSTOP)
	r.runs(0, 0)
	r.untilGone()

	r.signal(r.runs(1, 1), syscall.SIGSTOP)
	r.stop() // nor does it keep its host from stopping
	r.untilGone()
}
