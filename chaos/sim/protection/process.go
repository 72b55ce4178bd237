// This file runs processes as coroutines that stop before each request, and freezes and kills them.

package protection

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
)

type process struct {
	name        string
	resume      func() (struct{}, bool)
	stop        func()
	yield       func(struct{}) bool
	next        string // its next request
	frozenUntil int
	killed      bool
	unlucky     bool // one of its requests has failed
}

var errDead = errors.New("the process was killed")

// spawn creates a process, which does nothing until it is run.
func (w *world) spawn(name string, run func(*process) error) *process {
	p := &process{name: fmt.Sprint("pid-", w.events)}
	w.note(p.name, "starts", name)
	p.resume, p.stop = iter.Pull(func(yield func(struct{}) bool) {
		p.yield = yield
		w.lastError = run(p)
		w.note(p.name, "ends", fmt.Sprint(w.lastError))
	})
	w.processes = append(w.processes, p)
	return p
}

// start creates a process that opens the repository first.
func (w *world) start(name string, run func(*process, *backup.Repo) error) *process {
	return w.spawn(name, func(p *process) error {
		r, err := w.connect(p)
		if err != nil {
			return err
		}
		return run(p, r)
	})
}

// await suspends the running process before a request, and reports whether it is still alive.
func (w *world) await(p *process, request string) bool {
	p.next = request
	return !p.killed && w.violation == nil && p.yield(struct{}{}) && !p.killed
}

// connect opens the repository for the running process.
func (w *world) connect(p *process) (*backup.Repo, error) {
	return w.open(w.storage.Connect(func(what, name string, do func() error) error { return w.serve(p, what, name, do) }))
}

// serve runs a request to the storage, and may lose it or its answer.
func (w *world) serve(p *process, what, name string, do func() error) error {
	if !w.await(p, what+" "+name) {
		return errDead
	}
	w.storage.Time = w.storage.Time.Add(time.Duration(w.rng.IntN(3)) * time.Second)
	lost := w.chance(300 + 600*len(w.sites)) // a policy's run makes many requests
	if p.unlucky = p.unlucky || lost; lost && w.rng.IntN(2) == 0 {
		return backup.ErrMemLost
	}
	err := do()
	w.note(p.name, what, name)
	if what == "remove" || what == "put" && !strings.HasPrefix(name, dataDir) {
		if w.changed = true; w.sites == nil { // policies keep too many backups, and are checked after each turn
			w.check()
		}
	}
	if lost {
		return backup.ErrMemLost
	}
	return err
}

// run lets a process make up to n requests, and reports whether it has ended.
func (w *world) run(p *process, n int) (ended bool) {
	for range n {
		if _, more := p.resume(); !more {
			w.processes = slices.DeleteFunc(w.processes, func(q *process) bool { return q == p })
			return true
		}
		if w.interrupt {
			w.interrupt = false
			break
		}
	}
	return false
}

func (w *world) finish(p *process) {
	if !w.run(p, 100_000) {
		w.fail("%s does not end", p.name)
	}
}

func (w *world) kill(p *process) {
	w.note(p.name, "is killed", "")
	p.killed, p.unlucky = true, true
	w.finish(p)
}

func (w *world) awake() []*process {
	return slices.DeleteFunc(slices.Clone(w.processes), func(p *process) bool { return p.frozenUntil > w.turn })
}

// finishAll wakes every process and lets it end.
func (w *world) finishAll() {
	for len(w.processes) > 0 {
		w.finish(w.processes[w.rng.IntN(len(w.processes))])
	}
}
