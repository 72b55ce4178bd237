// This file runs one command, and reconciles its outcome with the model.

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// A command is one run of the command line, with what the model expects of it.
type command struct {
	args    []string
	volumes []string // those it acts on; none: all
	effect  effect   // with status 0
	aborted []effect // the possible effects when it is cut short; nil: none, or effect

	promised bool // the manual says that it succeeds now, on a cluster without faults
	always   bool // it succeeds even while a host is down or the stores are full
	refused  bool // it cannot succeed
	busy     bool // a guest may use the first volume meanwhile
	unlisted bool // only the volume's contents tell whether it took effect

	// A command that resumes is run again, whatever became of it, and must then succeed.
	resumes  bool
	finished func(context.Context) bool // excuses a refusal: an earlier run has removed the command's subject
	service  *service                   // if it starts daemons
	said     string                     // the standard error of its last run

	before *command // runs first, must be refused, and is not counted as a step
	hint   string   // of such a command: what its refusal must mention

	setup   func(context.Context) error // prepares the cluster; errSkipped skips the command
	cleanup func(context.Context) error // runs after the command and its tasks, whatever their outcome

	scratch string       // a file that is removed before the command runs, with what a killed export has left
	first   func() error // makes that file, if it is the command's input

	step *Step // not nil: the next attempt is this step's own, and meets the sick disks

	until func(context.Context) bool // the command is killed as soon as this holds
	ended func(outcome)              // is told the outcome of each attempt

	// instant checks a copy of the first volume after status 0. It gets the standard output, the volume's
	// earlier contents, and the guest's writes in their order. That guest does not pause.
	instant func(out string, before image, writes []write) error

	// then is a further check after status 0. It gets the command's standard output.
	then func(ctx context.Context, out string) error
}

// execute runs a command, interrupted if that is planned, and checks what became of it.
func (r *round) execute(ctx context.Context, op *operation, c *command, plan *Interrupt) error {
	step := r.step
	if c.volumes == nil {
		c.volumes = sortedKeys(r.model.volumes)
	}
	if plan != nil && plan.How == crash && (r.impaired() || r.sick != nil) {
		plan = nil // one failure at a time
	}
	if c.until != nil {
		plan = &Interrupt{How: kill}
	}
	if c.resumes {
		return r.executeTwice(ctx, op, c, plan)
	}
	if c.before != nil {
		if err := r.expectRefusal(ctx, c.before); err != nil {
			return err
		}
	}
	c.step = &step
	res, outcome, err := r.attempt(ctx, c, plan)
	if errors.Is(err, errSkipped) {
		r.trace("  skipped")
		return nil
	}
	if err != nil {
		return err
	}
	r.coverage.add(op, c.volumes, outcome)
	if outcome == interrupted && (plan == nil || plan.Repeat) {
		// Plan the command again: after a partial first attempt, it may now be refused.
		return r.take(ctx, r.step)
	}
	if outcome != refused || !c.always && (!c.promised || r.impaired()) {
		return nil
	}
	if r.exposed() {
		return r.repeatWithoutFault(ctx)
	}
	return r.eventually(ctx, func() error { // a daemon may still be finishing an earlier command
		if res, outcome, err = r.attempt(ctx, c, nil); err == nil && outcome == refused {
			return violated(refusal, "%v", res)
		}
		return final(err)
	})
}

// executeTwice runs a command that resumes. If the plan abandons it, guests use the half-changed
// cluster before the second run.
func (r *round) executeTwice(ctx context.Context, op *operation, c *command, plan *Interrupt) error {
	if plan == nil {
		plan = &Interrupt{Repeat: true}
	}
	if err := c.prepare(ctx); err != nil {
		return err
	}
	if err := r.meet(ctx, r.step, c); err != nil {
		return err
	}
	res, cut, err := r.interrupted(ctx, *plan, c.service, c.args)
	r.trace("  %v", res)
	switch {
	case err != nil:
		return err
	case res.status == 0:
		r.coverage.add(op, c.volumes, done)
	case cut:
		r.coverage.add(op, c.volumes, interrupted)
	case res.status == 1:
		r.coverage.add(op, c.volumes, refused)
	default:
		return violated(progress, "%v", res)
	}
	if !plan.Repeat {
		if err := r.allGuestsWrite(ctx); err != nil {
			return err
		}
	}
	err = r.eventually(ctx, func() error {
		res, _, err = r.interrupted(ctx, Interrupt{}, c.service, c.args)
		r.trace("  %v", res)
		if err == nil && res.status != 0 && (c.finished == nil || !c.finished(ctx)) {
			return violated(refusal, "when it was run again, %v", res)
		}
		return final(err)
	})
	if err != nil {
		return err
	}
	c.said = res.err
	if err := inOrder(ctx, c.cleanup, r.settle); err != nil {
		return err
	}
	return r.conclude(ctx, c, res.String(), []effect{nil})
}

// expectRefusal repeats a command until it is refused for the expected reason.
func (r *round) expectRefusal(ctx context.Context, c *command) error {
	return r.eventually(ctx, func() error {
		res, _, err := r.attempt(ctx, c, nil)
		if err == nil && !strings.Contains(res.err, c.hint) {
			return violated(refusal, "%v; the error should mention %s", res, c.hint)
		}
		return final(err)
	})
}

// impaired reports whether a fault in the cluster may make commands fail halfway.
func (r *round) impaired() bool { return r.down != nil || r.full }

// attempt runs a command once, and brings the model up to date.
func (r *round) attempt(ctx context.Context, c *command, plan *Interrupt) (res result, o outcome, err error) {
	if err := c.prepare(ctx); err != nil {
		return res, 0, err
	}
	if step := c.step; step != nil {
		c.step = nil
		if err := r.meet(ctx, *step, c); err != nil {
			return res, 0, err
		}
	}
	r.sick.commandRuns(true)
	stopGuest := func() ([]write, error) { return nil, nil }
	var before image
	if c.instant != nil {
		before = r.model.volumes[c.volumes[0]].copy()
	}
	if c.busy && r.holder(c.volumes[0]) != "" && !r.full {
		stopGuest = r.busyGuest(ctx, c.volumes[0], c.instant != nil)
	}
	var cut bool
	switch {
	case c.until != nil:
		res, cut, err = r.abandonWhen(ctx, c)
	case plan == nil:
		res, err = r.cairn(ctx, nil, c.args...)
	default:
		res, cut, err = r.interrupted(ctx, *plan, nil, c.args)
	}
	r.sick.commandRuns(false)
	writes, guestErr := stopGuest()
	if err = errors.Join(err, guestErr); err != nil {
		return res, 0, err
	}
	r.trace("  %v", res)
	o, possible, err := r.judge(c, res, cut)
	if err != nil {
		return res, 0, err
	}
	if c.ended != nil {
		c.ended(o)
	}
	if cut || o == interrupted {
		err = r.quiesce(ctx, plan == nil || plan.How == crash)
	} else if o == refused && r.exposed() && !c.refused {
		r.endFaultNow("the command has failed")
		err = r.quiesce(ctx, true)
	}
	if err == nil && c.cleanup != nil {
		err = c.cleanup(ctx)
	}
	if len(writes) > 0 {
		possible = slices.Clone(possible)
		for i, e := range possible {
			possible[i] = during(c.volumes[0], writes, e)
		}
	}
	if err == nil {
		err = r.conclude(ctx, c, res.String(), possible)
	}
	if err == nil && res.status == 0 && c.instant != nil {
		err = c.instant(res.out, before, writes)
	}
	if err == nil && res.status == 0 && c.then != nil {
		err = c.then(ctx, res.out)
	}
	return res, o, err
}

// maxUnknown is how many commands of a round may end with an unknown outcome although the test caused no fault.
// On a busy machine, the metadata can lose its leader at any time.
const maxUnknown = 2

// judge returns how a command has ended, and the effects that it may have had.
func (r *round) judge(c *command, res result, cut bool) (outcome, []effect, error) {
	aborted := c.aborted
	if aborted == nil {
		aborted = []effect{nil, c.effect}
	}
	switch {
	case res.status == 0 && c.refused:
		return 0, nil, violated(settings, "%v; it should have been refused", res)
	case res.status == 0:
		return done, []effect{c.effect}, nil
	case cut:
		return interrupted, aborted, nil
	case res.status != 1 && res.status != 2 || res.err == "":
		return 0, nil, violated(progress, "%v", res)
	case r.impaired() || r.exposed() && !c.refused:
		return refused, aborted, nil
	case !c.refused && r.unknown < maxUnknown && strings.Contains(res.err, "the outcome of the command is unknown"):
		r.unknown++
		return interrupted, aborted, nil
	default:
		return refused, []effect{nil}, nil
	}
}

func (c *command) prepare(ctx context.Context) error {
	if c.setup != nil {
		return c.setup(ctx)
	}
	if c.scratch == "" {
		return nil
	}
	if err := errors.Join(os.RemoveAll(c.scratch), os.RemoveAll(c.scratch+".part")); err != nil || c.first == nil {
		return err
	}
	return c.first()
}

// conclude finds the possible effect that the cluster shows, and applies it to the model.
func (r *round) conclude(ctx context.Context, c *command, cause string, possible []effect) error {
	if err := r.observe(ctx); err != nil {
		return err
	}
	var candidates []*model
	for _, e := range possible {
		if candidates = append(candidates, r.model.with(e)); r.late != nil {
			candidates = append(candidates, r.model.withLate(r.late, e))
		}
	}
	var mismatch error
	for i, m := range candidates {
		err := r.checkSettings(m)
		if err == nil {
			err = r.checkContents(ctx, m, c, len(possible) > 1)
		}
		if err == nil {
			if r.model, r.late = m, nil; i == 0 && len(possible) > 1 && c.aborted == nil {
				r.late = c.effect
			}
			return nil
		}
		if mismatch == nil || i == len(candidates)-1 && r.late == nil {
			mismatch = errors.Join(mismatch, err)
		}
	}
	return fmt.Errorf("after %s: %w", cause, mismatch)
}

// checkContents reads the attached volumes that a command has acted on. A detached one is read
// only if its contents must decide between several outcomes: an attach changes what is tested.
func (r *round) checkContents(ctx context.Context, m *model, c *command, ambiguous bool) error {
	defer func(kept *model) { r.model = kept }(r.model)
	r.model = m
	for _, id := range c.volumes {
		var err error
		switch v, host := r.usable(id), r.holder(id); {
		case v != nil && host != "":
			err = r.read(ctx, host, v.name, v.image)
		case v != nil && ambiguous && c.unlisted:
			err = r.verifyExport(ctx, v.name, v.image)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// quietFor is how long the metadata must stay the same after an interruption.
const quietFor = 250 * time.Millisecond

// quiesce waits until the daemons have finished or dropped what an interrupted command began.
func (r *round) quiesce(ctx context.Context, crashed bool) error {
	if crashed {
		if err := r.settle(ctx); err != nil {
			return err
		}
	}
	var last string
	for range 40 {
		if err := inOrder(ctx, r.awaitTasks, r.observe); err != nil {
			return err
		}
		now := fmt.Sprint(r.volumes, r.guestVMs)
		if now == last {
			break
		}
		last = now
		if err := linux.Sleep(ctx, quietFor); err != nil {
			return err
		}
	}
	return nil
}
