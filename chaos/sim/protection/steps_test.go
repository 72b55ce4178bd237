// This file stops simulated processes at chosen requests.

package protection

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
)

// Each kind of process is stopped before each of its requests, while others do whole operations. Then
// it is killed, or wakes up.
func TestProcessesStoppedAtEveryStep(t *testing.T) {
	victims := []func(w *world, last *backupTask) *process{
		func(w *world, _ *backupTask) *process { return w.attempt(w.newTask()) },
		func(w *world, _ *backupTask) *process { return w.sweep() },
		(*world).expire,
		(*world).restore,
	}
	stop := func(seed uint64, victim, step int, kill bool) (ended bool) {
		script(t, Config{}, seed, func(w *world) {
			for range 3 {
				w.finish(w.attempt(w.newTask()))
			}
			w.storage.Time = w.storage.Time.Add(2 * w.lock)
			w.finish(w.expire(w.tasks[0]))
			w.finish(w.expire(w.tasks[1]))
			p := victims[victim](w, w.tasks[2])
			if ended = w.run(p, step); !ended && kill {
				w.kill(p)
			}
			w.rng = rand.New(rand.NewPCG(seed, uint64(step)))
			for range 12 {
				if other := w.event(); other != nil {
					w.finish(other)
				}
			}
			w.converge()
		})
		return ended
	}
	forSeeds(3, func(seed uint64) {
		for victim := range victims {
			for step := 1; !stop(seed, victim, step, false); step++ {
				stop(seed, victim, step, true)
			}
		}
	})
}

// runUntil lets a process run until its next request begins with prefix.
func (w *world) runUntil(p *process, prefix string) {
	for ended := w.run(p, 1); !strings.HasPrefix(p.next, prefix); ended = w.run(p, 1) {
		if ended {
			w.fail("%s ends without the request %q", p.name, prefix)
		}
	}
}

// unchanged returns a task for a volume whose data is always the same.
func (w *world) unchanged() *backupTask {
	t := w.newTask()
	t.Volume, t.VolumeID, t.Rewrite, t.data = "a", 1, false, snapshot{0: 1}
	w.byName[t.Name()] = t
	return t
}

// A backup is frozen at each step while its base expires, and all traces of the sweep vanish.
func TestBaseExpiresAtEveryStep(t *testing.T) {
	stop := func(step int) (ended bool) {
		script(t, Config{}, 1, func(w *world) {
			w.finish(w.attempt(w.unchanged()))
			p := w.attempt(w.unchanged())
			ended = w.run(p, step)
			w.finish(w.expire(w.tasks[0]))
			for range 2 {
				w.finish(w.sweep())
			}
			w.converge()
		})
		return ended
	}
	for step := 1; !stop(step); {
		step++
	}
}

// A sweep keeps the objects of a complete attempt while the empty entry of the next one hides it.
func TestSweepKeepsAHiddenAttempt(t *testing.T) {
	script(t, Config{}, 1, func(w *world) {
		task := w.unchanged()
		first := w.attempt(task)
		w.runUntil(first, "put volumes/")
		second := w.attempt(task)
		w.finish(first)
		w.runUntil(second, "put running/")
		w.run(second, 1)
		w.finish(w.sweep())
		w.converge()
	})
}

// A task that is repeated from restored metadata, and then fails, does not destroy the backup that it
// had made.
func TestDropKeepsAnAttemptThatSucceeded(t *testing.T) {
	for _, seed := range []uint64{1, 3} {
		script(t, Config{}, seed, func(w *world) {
			task := w.unchanged()
			w.finish(w.attempt(task))
			task.expiring = true // it is hidden for a while
			again := w.attempt(task)
			w.runUntil(again, "put running/")
			w.run(again, 1)
			w.finish(w.sweep())
			task.expiring = false
			w.check()
			w.converge()
		})
	}
}

// A backup's files return at each step of a sweep, or vanish then. It shares the data of a deleted one.
func TestFilesComeAndGoAtEveryStep(t *testing.T) {
	stop := func(step int, returns, withReceipt bool) (ended bool) {
		script(t, Config{Vanish: true}, 1, func(w *world) {
			base, next := w.unchanged(), w.unchanged()
			base.SizeBytes, next.SizeBytes, next.data = 2*backup.PieceBytes, 2*backup.PieceBytes, snapshot{0: 1, backup.PieceBytes: 2}
			w.finish(w.attempt(base))
			w.finish(w.attempt(next))
			w.finish(w.expire(base))
			change := []func(){func() { w.vanish(next, withReceipt) }, w.comeBack}
			if returns {
				change[0]()
				change = change[1:]
			}
			p := w.sweep()
			ended = w.run(p, step)
			change[0]()
			w.converge()
		})
		return ended
	}
	for i := range 4 {
		for step := 1; !stop(step, i&1 != 0, i&2 != 0); {
			step++
		}
	}
}

// A backup is frozen at each step while a verification finds its base damaged, and the other way round.
func TestBaseIsFoundDamagedAtEveryStep(t *testing.T) {
	stop := func(seed uint64, step int) (ended bool) {
		script(t, Config{Damage: true}, seed, func(w *world) {
			w.finish(w.attempt(w.unchanged()))
			w.harm()
			both := []*process{w.attempt(w.unchanged()), w.verify()}
			ended = w.run(both[seed%2], step)
			w.finish(both[1-seed%2])
			if w.finishAll(); w.tasks[1].reported != nil {
				w.vouchFor(w.tasks[1].reported)
			}
			w.converge()
		})
		return ended
	}
	forSeeds(4, func(seed uint64) {
		for step := 1; !stop(seed, step); {
			step++
		}
	})
}
