// This file implements Run, which applies scheduled faults to a cluster.

package fault

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Clock measures the time since the start of a run.
type Clock interface {
	Now() time.Duration
	Wait(ctx context.Context, until time.Duration) error // returns ctx's error if ctx ends first
}

// RealClock returns a Clock that starts now.
func RealClock() Clock { return realClock{time.Now()} }

type realClock struct{ start time.Time }

func (c realClock) Now() time.Duration { return time.Since(c.start) }

func (c realClock) Wait(ctx context.Context, until time.Duration) error {
	return linux.Sleep(ctx, until-c.Now())
}

// Done is the record of an attempted action.
type Done struct {
	Action
	Name string        // the process it hit; "" if there was none
	Late time.Duration // delay after its scheduled time
	Note string        // why it had no effect; "" if it had one
}

// String formats the record as a script line, with the leader or gateway resolved to a name, so
// that the lines of a run replay it. Actions without effect, and releases, which follow from their
// hold, become comments.
func (d Done) String() string {
	a := d.Action
	if d.Name != "" {
		a.Target = d.Name
	}
	switch {
	case d.Note != "":
		return fmt.Sprintf("# %v: %s", a, d.Note)
	case a.Do == release:
		return fmt.Sprintf("# %v", a)
	case d.Target == leader:
		return fmt.Sprintf("%v # the metadata leader", a)
	case d.Target == gateway:
		return fmt.Sprintf("%v # the gateway", a)
	}
	return a.String()
}

// Config holds the arguments of Run.
type Config struct {
	Scheduler *Scheduler
	Cluster   Cluster
	Clock     Clock      // nil: RealClock
	Log       func(Done) // called for each action, one at a time; may be nil
}

// Run injects faults until ctx or the schedule ends, and then undoes them: it releases held
// processes, calls the undo functions from Breaker.Break, and waits for pauses to end (at most 10
// minutes). It returns an error if a fault could not be applied, but not because ctx ended.
func Run(ctx context.Context, cfg Config) error {
	r := &runner{Config: cfg, holds: map[int]string{}, held: map[string]int{}, failed: make(chan error, 1)}
	r.Clock = cmp.Or(r.Clock, RealClock())
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r.cancel = cancel
	err := r.loop(ctx)
	if err != nil {
		cancel(err) // undo the lasting faults now
	}
	for name := range r.held { // first, because the end of another fault may need that process
		err = errors.Join(err, r.Cluster.Release(name))
	}
	r.pauses.Wait()
	select {
	case perr := <-r.failed:
		return errors.Join(perr, err)
	default:
		return err
	}
}

type runner struct {
	Config
	cancel context.CancelCauseFunc
	holds  map[int]string // hold ID → process name
	held   map[string]int // process name → number of active holds, > 0
	pauses sync.WaitGroup
	failed chan error // the first pause that failed
	mu     sync.Mutex // serialises Log, because pauses end concurrently with the loop
}

func (r *runner) loop(ctx context.Context) error {
	for {
		due, any := r.Scheduler.Due()
		if !any || r.Clock.Wait(ctx, due) != nil {
			return nil
		}
		for _, a := range r.Scheduler.Next(r.Clock.Now()) {
			if ctx.Err() != nil {
				return nil
			}
			if err := r.act(ctx, a); err != nil {
				return err
			}
		}
	}
}

// act performs one action. A missing target is only logged; any other failure is an error.
func (r *runner) act(ctx context.Context, a Action) error {
	d := Done{Action: a, Name: a.Target, Late: max(0, r.Clock.Now()-a.At)}
	if a.Do == release {
		return r.release(d)
	}
	if find := r.finder(a.Target); find != nil {
		name, err := find()
		if err != nil && !isAbsent(err) {
			return fmt.Errorf("%v: find the %s: %w", a, a.Target, err)
		}
		if err != nil {
			d.Name, d.Note = "", err.Error()
			r.log(d)
			return nil
		}
		d.Name, d.Late = name, max(0, r.Clock.Now()-a.At) // resolving the target takes time
	}
	switch {
	case a.Do != Kill && a.Do != Pause && a.Do != Hold || a.Target == All:
		return r.breaks(ctx, d)
	case a.Do == Pause:
		r.pause(d)
		return nil
	case a.Do == Hold:
		if err := r.Cluster.Hold(d.Name); err != nil {
			return fmt.Errorf("%v: %w", a, err)
		}
		r.holds[a.id] = d.Name
		r.held[d.Name]++
		if err := r.Cluster.Kill(d.Name); err != nil && !isAbsent(err) {
			return fmt.Errorf("%v: %w", a, err)
		}
		r.log(d) // even if it was already down: now it stays down
		return nil
	}
	return r.finish(d, r.Cluster.Kill(d.Name))
}

// finder returns the resolver for a target that is resolved when the fault is due, or nil for any
// other target.
func (r *runner) finder(target string) func() (string, error) {
	switch target {
	case leader:
		return r.Cluster.MetaLeader
	case gateway:
		if g, ok := r.Cluster.(Gatewayed); ok {
			return g.Gateway
		}
		return func() (string, error) {
			return "", status.Errorf(status.Unsupported, "this cluster cannot report which process is the gateway")
		}
	}
	return nil
}

// breaks applies a fault through the Breaker in the background, and undoes it when its time is up.
func (r *runner) breaks(ctx context.Context, d Done) error {
	b, ok := r.Cluster.(Breaker)
	if !ok {
		return status.Errorf(status.Unsupported, "%v: this cluster supports only kill, pause and hold of single processes", d.Action)
	}
	r.background(func() error {
		undo, err := b.Break(ctx, d.Action, d.Name)
		if err != nil && !isAbsent(err) {
			r.log(d) // a replay needs the fault that has failed the run
		}
		if err = r.finish(d, err); undo == nil {
			return err
		}
		_ = linux.Sleep(ctx, d.For) // the end of the run also ends the fault
		return errors.Join(err, undo())
	})
	return nil
}

// background runs f in a goroutine. If f fails, the run ends.
func (r *runner) background(f func() error) {
	r.pauses.Go(func() {
		if err := f(); err != nil {
			select {
			case r.failed <- err:
				r.cancel(err)
			default: // keep only the first error
			}
		}
	})
}

// pause runs in the background, so that other faults can hit the paused process.
func (r *runner) pause(d Done) {
	r.background(func() error { return r.finish(d, r.Cluster.Pause(d.Name, d.For)) })
}

func (r *runner) release(d Done) error {
	name, ok := r.holds[d.id]
	if !ok {
		return nil // its hold found no leader
	}
	d.Name = name
	delete(r.holds, d.id)
	if r.held[name]--; r.held[name] > 0 {
		d.Note = "another hold is still active"
		r.log(d)
		return nil
	}
	delete(r.held, name)
	return r.finish(d, r.Cluster.Release(name))
}

// finish logs an action with its outcome.
func (r *runner) finish(d Done, err error) error {
	if err != nil && !isAbsent(err) {
		return fmt.Errorf("%v: %w", d.Action, err)
	}
	if err != nil {
		d.Note = err.Error()
	}
	r.log(d)
	return nil
}

// isAbsent reports whether err means that the target is not running at the moment.
func isAbsent(err error) bool {
	return errors.Is(err, status.NotFound) || errors.Is(err, status.Unavailable)
}

func (r *runner) log(d Done) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Log != nil {
		r.Log(d)
	}
}
