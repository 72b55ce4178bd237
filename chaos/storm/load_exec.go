// This file runs a user's own program on a volume. The program lives like a guest on the host that serves
// the volume: when that machine goes down or loses the volume, the program is killed. Its check runs once
// the volume is back, and then the program starts again.

package storm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/nbd"
)

// ownGuarantee stands for the user's program among the guarantees of a report.
const ownGuarantee = "exec"

const (
	defaultPatience = time.Minute
	rerunPeriod     = 100 * time.Millisecond // at least, from one start to the next
)

// workload is the load exec of one round. The methods that faults call accept nil.
type workload struct {
	*commands
	volume, dir  string
	load, verify string // shell commands; verify may be ""
	patience     time.Duration
	output       programOutput

	signs atomic.Int64 // of progress: the program's writes to its output, and its successes
	stop  context.CancelFunc
	done  chan struct{} // closed when run has returned

	// These belong to run.
	host      string // where the volume is attached
	recovered int    // outages after which the volume was checked
	failure   error

	mu      sync.Mutex // guards the fields below
	excused int        // outages that are announced, and have not ended
	away    int        // those of them that have begun
	outages int
	kill    context.CancelFunc // of the step that runs
	ending  bool               // the faults are over
}

// startWorkload creates the program's volume, and starts it.
func (p *play) startWorkload(ctx context.Context) error {
	l, ok := p.sc.Has("exec")
	if !ok {
		return nil
	}
	name := fmt.Sprintf("%sexec-%d", p.rig.prefix, p.x.Number)
	w := &workload{commands: newCommands(p.rig, p.x.Number), volume: name, dir: filepath.Join(p.rig.run(), name),
		load: l.Command, verify: p.sc.Verify, patience: cmp.Or(p.sc.Patience, defaultPatience), done: make(chan struct{}), kill: func() {}}
	if _, err := w.ask(context.WithoutCancel(ctx), p.createVolume(name)...); err != nil {
		return err
	}
	p.rig.programVolume = name
	if err := errors.Join(os.MkdirAll(w.dir, 0o700), w.attach(ctx)); err != nil {
		return err
	}
	ctx, w.stop = context.WithCancel(ctx)
	p.own = w
	go func() {
		defer close(w.done)
		if err := w.run(ctx); err != nil && ctx.Err() == nil {
			w.failure = err
			(*p.clients.fail.Load())(err)
		}
	}()
	return nil
}

// step is what a workload does next.
type step uint8

const (
	stepLoad    step = iota
	stepRecover      // attach the volume after an outage, and check it
	stepVerify       // the last check
)

// run repeats the program until the faults are over, and then checks its data. The result of a step that has
// met an outage does not count.
func (w *workload) run(ctx context.Context) (err error) {
	for next, began := stepLoad, time.Now(); linux.Sleep(ctx, rerunPeriod-time.Since(began)) == nil && ctx.Err() == nil; {
		began = time.Now()
		w.mu.Lock()
		life, kill := context.WithCancel(ctx)
		away, outages := w.away > 0, w.outages
		w.kill = kill
		w.mu.Unlock()
		switch {
		case away:
		case outages > w.recovered:
			if next, err = stepRecover, w.attach(life); err == nil {
				err = w.check(life)
			}
		case next == stepVerify:
			err = w.check(life)
		default:
			next, err = stepLoad, w.exec(life, "load", w.load)
		}
		kill()
		w.mu.Lock()
		void, ending := away || w.outages > outages || err != nil && w.excused > 0, w.ending
		w.mu.Unlock()
		switch {
		case void:
		case err != nil || next == stepVerify:
			return err
		case next == stepRecover:
			w.recovered = outages
		default:
			if w.signs.Add(1); ending {
				next = stepVerify
			}
		}
	}
	return ctx.Err()
}

func (w *workload) check(ctx context.Context) error {
	if w.verify == "" {
		return nil
	}
	return w.exec(ctx, "verify", w.verify)
}

// attach attaches the volume on the host that serves the volume under test.
func (w *workload) attach(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	err := w.r.Await(ctx, "the program's volume is attached", func(ctx context.Context) (bool, string, error) {
		w.host = w.r.place().host
		v, err := w.r.ShowVolume(ctx, w.volume)
		args := []string{"volume", "attach", w.volume, "--host", w.host}
		if v.Holder != "" && v.Holder != w.host {
			args = append(args, "--takeover", "--force")
		}
		if err == nil {
			_, err = w.r.Cairn(ctx, args...)
		}
		return err == nil, "", err
	})
	if err != nil {
		return broken{"P5", err}
	}
	return nil
}

// exec runs the command of a line, load or verify.
func (w *workload) exec(ctx context.Context, line, command string) error {
	fmt.Fprintf(&w.output, "--- %s exec\n", line)
	out := io.Writer(&w.output)
	if line == "load" {
		out = io.MultiWriter(out, counter{&w.signs})
	}
	err := runProgram(ctx, command, out, "CAIRN_CHAOS_URI="+nbd.UnixURI(w.volume, w.r.socket(w.host)), "CAIRN_CHAOS_DIR="+w.dir)
	if err != nil {
		return broken{ownGuarantee, fmt.Errorf("the program of `%s exec` failed: %w", line, err)}
	}
	return nil
}

// outage announces that the program's machine is about to go down, which excuses its failures. The caller must
// call down when it has, and then up when the volume can be attached again.
func (w *workload) outage() (down, up func()) {
	if w == nil {
		return func() {}, func() {}
	}
	locked := func(f func()) func() {
		return func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			f()
		}
	}
	locked(func() { w.excused++ })()
	down = locked(func() {
		w.away, w.outages = w.away+1, w.outages+1
		w.kill()
	})
	return down, locked(func() { w.away, w.excused = w.away-1, w.excused-1 })
}

// awaitProgress returns once the program has printed something or succeeded.
func (w *workload) awaitProgress(ctx context.Context) error {
	if w == nil {
		return nil
	}
	before := w.signs.Load()
	wait := machines.Wait{Timeout: w.patience}
	if wait.UntilTrue(ctx, "it makes progress", func() bool { return w.signs.Load() > before }) != nil {
		return cmp.Or(ctx.Err(), w.hung("it has neither printed anything nor ended for %v"))
	}
	return nil
}

func (w *workload) hung(what string) error {
	return broken{ownGuarantee, fmt.Errorf("the program hangs, and was killed: "+what+"; raise `patience` if it needs longer", w.patience)}
}

// finish waits for the program's last run and its check, and removes its volume.
func (w *workload) finish(ctx context.Context) error {
	if w == nil {
		return nil
	}
	w.mu.Lock()
	w.ending = true
	w.mu.Unlock()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(w.patience):
		return w.hung("it, or a `verify exec` after it, has not ended within %v after the faults")
	case <-w.done:
	}
	if w.failure != nil {
		return w.failure
	}
	if err := w.r.removeVolume(context.WithoutCancel(ctx), w.volume); err != nil {
		return err
	}
	w.r.programVolume = ""
	return os.RemoveAll(w.dir)
}

// halt kills the program, and returns the end of its output.
func (w *workload) halt() string {
	if w == nil {
		return ""
	}
	w.stop()
	<-w.done
	return w.output.String()
}
