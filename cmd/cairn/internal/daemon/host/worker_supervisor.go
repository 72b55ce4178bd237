// This file starts the host's worker when the leader assigns tasks, and ends it when there are none.

package host

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/systemd"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	workerIdle     = 30 * time.Second // without a task, the worker is ended
	workerStopWait = time.Minute      // an attempt that takes longer to stop is hung, and the worker is killed
	workerExitWait = 3 * time.Second  // the same for a worker that is told to exit
)

// supervisor makes the worker run the attempts that the last heartbeat's reply has named.
//
// It keeps no record of attempts that have ended. If the leader still names one, because the worker
// or the host has crashed, it is started again. The metadata service refuses that second beginning
// and queues the task.
type supervisor struct {
	setup          workerSetup
	meta           func() metaNodes
	log            *slog.Logger
	idle, stopWait time.Duration

	assigned chan []*pb.TaskAttempt // the newest assignment that run has not seen
	running  atomic.Pointer[[]*pb.TaskAttempt]

	// Owned by run.
	proc     *workerProcess          // nil if there is none
	attempts map[attemptID]time.Time // when each was told to stop; zero if it was not
	idleFrom time.Time
}

func newSupervisor(setup workerSetup, meta func() metaNodes, log *slog.Logger) *supervisor {
	s := &supervisor{setup: setup, meta: meta, log: log, idle: workerIdle, stopWait: workerStopWait,
		assigned: make(chan []*pb.TaskAttempt, 1), attempts: map[attemptID]time.Time{}}
	s.publish()
	return s
}

// assign passes on the tasks of a heartbeat's reply. It does not block. Calls must not overlap.
func (s *supervisor) assign(tasks []*pb.TaskAttempt) {
	select {
	case <-s.assigned:
	default:
	}
	s.assigned <- tasks
}

// tasks returns the attempts that are running, for a heartbeat.
func (s *supervisor) tasks() []*pb.TaskAttempt { return *s.running.Load() }

func (s *supervisor) publish() {
	var running []*pb.TaskAttempt
	for a, stopped := range s.attempts {
		if stopped.IsZero() {
			running = append(running, a.proto())
		}
	}
	s.running.Store(&running)
}

// run supervises the worker until ctx ends, and then ends it.
func (s *supervisor) run(ctx context.Context) {
	for {
		var news <-chan workerNews
		var due <-chan time.Time
		if s.proc != nil {
			news = s.proc.news
			if at := s.deadline(); !at.IsZero() {
				due = time.After(time.Until(at))
			}
		}
		select {
		case <-ctx.Done():
			s.endWorker(workerExitWait)
			return
		case tasks := <-s.assigned:
			s.follow(tasks)
		case n, alive := <-news:
			if alive {
				s.log.Info("task attempt ended", "task", n.Task, "attempt", n.Attempt, "err", n.Error)
				delete(s.attempts, n.attemptID)
				s.idleFrom = time.Now()
			} else {
				s.log.Error("the worker has crashed; its tasks will resume", "tasks", len(s.attempts))
				s.endWorker(0)
			}
		case <-due:
			if len(s.attempts) == 0 {
				s.endWorker(workerExitWait)
			} else {
				s.log.Error("a task does not stop, perhaps because a mount hangs; killing the worker, whose other tasks will resume")
				s.endWorker(0)
			}
		}
		s.publish()
	}
}

// deadline returns when the worker is to be ended, or zero if it is not.
func (s *supervisor) deadline() (at time.Time) {
	if len(s.attempts) == 0 {
		return s.idleFrom.Add(s.idle)
	}
	for _, stopped := range s.attempts {
		if late := stopped.Add(s.stopWait); !stopped.IsZero() && (at.IsZero() || late.Before(at)) {
			at = late
		}
	}
	return at
}

// follow stops the attempts that are not among tasks, and starts the new ones.
func (s *supervisor) follow(tasks []*pb.TaskAttempt) {
	free := state.TasksPerHost
	for a, stopped := range s.attempts {
		switch {
		case !stopped.IsZero():
		case slices.ContainsFunc(tasks, func(t *pb.TaskAttempt) bool { return a == attemptID{t.Id, t.Attempt} }):
			free--
		default:
			s.attempts[a] = time.Now()
			s.proc.send(workerOrder{attemptID: a, Stop: true})
		}
	}
	for _, t := range tasks {
		a := attemptID{t.Id, t.Attempt}
		if _, known := s.attempts[a]; known || free == 0 {
			continue
		}
		if s.proc == nil {
			var err error
			if s.proc, err = startWorker(s.setup, s.log); err != nil {
				s.log.Error("cannot start the worker for tasks; will retry", "err", err)
				return
			}
		}
		free--
		s.attempts[a] = time.Time{}
		s.log.Info("task attempt starts", "task", a.Task, "attempt", a.Attempt)
		s.proc.send(workerOrder{attemptID: a, Meta: s.meta()})
	}
}

func (s *supervisor) endWorker(patience time.Duration) {
	if s.proc != nil {
		s.proc.end(patience)
		s.proc = nil
		clear(s.attempts)
	}
}

// workerProcess is a running worker. None of its methods waits for the worker without a limit.
type workerProcess struct {
	cmd    *exec.Cmd
	thread *linux.Thread
	log    *slog.Logger
	orders *os.File
	news   chan workerNews // closed when the worker has exited
	logged chan struct{}   // closed when its standard error has ended
}

func startWorker(setup workerSetup, log *slog.Logger) (_ *workerProcess, err error) {
	p := &workerProcess{cmd: exec.Command("/proc/self/exe"), log: log, news: make(chan workerNews), logged: make(chan struct{})}
	p.cmd.Args = []string{workerName, setup.Host}
	// Its own process group keeps a terminal's Ctrl-C from it, and includes the programs it starts.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	stdin, orders, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer func() { _ = stdin.Close() }() // the worker has its own descriptor
	p.cmd.Stdin, p.orders = stdin, orders
	stdout, err := p.cmd.StdoutPipe()
	var stderr io.Reader
	if err == nil {
		stderr, err = p.cmd.StderrPipe()
	}
	if err == nil {
		p.thread, err = linux.NewThread(p.cmd.Start) // Pdeathsig is sent when the starting thread ends
	}
	if err != nil {
		return nil, errors.Join(err, orders.Close())
	}
	go p.listen(stdout, stderr)
	go p.demote()
	p.send(setup)
	return p, nil
}

// demote moves the worker out of the daemons' slice. With their weight, a backup would starve the guests.
func (p *workerProcess) demote() {
	if !systemd.Available() {
		return
	}
	pid := p.cmd.Process.Pid
	scope := systemd.Scope{Name: fmt.Sprintf("cairn-worker-%d.scope", pid), Description: "cairn tasks", Slice: "system.slice", PIDs: []int{pid},
		Before: []string{systemd.HostUnit}}
	if err := scope.Start(); err != nil {
		p.log.Warn("tasks run with the priority of the host", "err", err)
	}
}

// listen passes on the worker's news and logs its other output, such as the trace of a panic.
func (p *workerProcess) listen(stdout, stderr io.Reader) {
	defer close(p.news)
	go func() {
		defer close(p.logged)
		for lines := bufio.NewScanner(stderr); lines.Scan(); {
			p.log.Error("worker", "output", lines.Text())
		}
		_, _ = io.Copy(io.Discard, stderr) // after a line that is too long
	}()
	for dec := json.NewDecoder(stdout); ; {
		var n workerNews
		if dec.Decode(&n) != nil {
			return
		}
		p.news <- n
	}
}

// send writes a message to the worker, and kills a worker that does not read.
func (p *workerProcess) send(message any) {
	err := p.orders.SetWriteDeadline(time.Now().Add(workerExitWait))
	if err == nil {
		err = json.NewEncoder(p.orders).Encode(message)
	}
	if err != nil {
		p.log.Error("cannot reach the worker", "err", err)
		p.kill()
	}
}

// kill kills the worker's process group. Its id is not reused before end has collected the worker.
func (p *workerProcess) kill() {
	_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) // fails only if nothing is left
}

// end asks the worker to exit, and kills it after patience. A process that hangs in the kernel does
// not even die then, so it is collected in the background.
func (p *workerProcess) end(patience time.Duration) {
	_ = p.orders.Close() // a pipe has nothing to lose
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		for range p.news {
		}
	}()
	select {
	case <-exited:
	case <-time.After(patience):
	}
	p.kill()
	go func() {
		<-exited
		<-p.logged
		if err := p.cmd.Wait(); err != nil {
			p.log.Warn("the worker has ended", "err", err)
		}
		p.thread.Close()
	}()
}

// metaAddrs returns the addresses of the metadata nodes: those that are configured, and those that
// the cluster has reported since. The last restore tells the worker which of them to ignore.
func (h *Host) metaAddrs() metaNodes {
	return metaNodes{config.Union(h.meta.Addresses(), h.cfg.Meta), h.restores.Known()}
}
