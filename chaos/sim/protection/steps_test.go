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
func TestProcessesStoppedAtEveryStep(t *testing.T) { inBothFormats(t, testProcessesStoppedAtEveryStep) }

func testProcessesStoppedAtEveryStep(t *testing.T, like Config) {
	victims := []func(w *world, last *backupTask) *process{
		func(w *world, _ *backupTask) *process { return w.attempt(w.newTask()) },
		func(w *world, _ *backupTask) *process { return w.sweep() },
		(*world).expire,
		(*world).restore,
	}
	stop := func(seed uint64, victim, step int, kill bool) (ended bool) {
		scriptIn(t, like, seed, func(w *world) {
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
func TestBaseExpiresAtEveryStep(t *testing.T) { inBothFormats(t, testBaseExpiresAtEveryStep) }

func testBaseExpiresAtEveryStep(t *testing.T, like Config) {
	stop := func(step int) (ended bool) {
		scriptIn(t, like, 1, func(w *world) {
			w.finish(w.attempt(w.unchanged()))
			p := w.attempt(w.unchanged())
			ended = w.run(p, step)
			w.finish(w.expire(w.tasks[0]))
			for range 2 {
				w.finish(w.sweep())
				w.storage.Time = w.storage.Time.Add(8 * day) // a finished sweep's list stays for a week
			}
			w.converge()
		})
		return ended
	}
	for step := 1; !stop(step); {
		step++
	}
}

// While a sweep lists the indexes for the last time, a backup begins and its base expires, so that the
// sweep sees neither. The base has used a name that the sweep has condemned.
func TestBaseHandsOnACondemnedName(t *testing.T) {
	script(t, 1, func(w *world) {
		base, sweep := w.attempt(w.unchanged()), w.sweep()
		w.runUntil(base, "put volumes/")
		w.runUntil(sweep, "put condemned/")
		w.runUntil(sweep, "list running/")
		w.finish(base)
		for range 2 {
			w.runUntil(sweep, "list volumes/")
		}
		w.runUntil(w.attempt(w.unchanged()), "put volumes/")
		w.finish(w.expire(w.tasks[0]))
		if w.finish(sweep); w.reached["freed object"] == 0 {
			t.Error("the sweep has seen one of the backups")
		}
		w.converge()
	})
}

// A sweep keeps the objects of a complete attempt while the empty entry of the next one hides it.
func TestSweepKeepsAHiddenAttempt(t *testing.T) {
	script(t, 1, func(w *world) {
		task := w.unchanged()
		first, sweep := w.attempt(task), w.sweep()
		w.runUntil(first, "put volumes/")
		w.runUntil(sweep, "put condemned/")
		second := w.attempt(task)
		w.finish(first)
		for range 2 {
			w.runUntil(sweep, "list running/")
		}
		w.runUntil(second, "list condemned/")
		w.finish(sweep)
		w.converge()
	})
}

// A task that is repeated from restored metadata, and then fails, does not destroy the backup that it
// had made.
func TestDropKeepsAnAttemptThatSucceeded(t *testing.T) {
	for _, seed := range []uint64{1, 3} {
		script(t, seed, func(w *world) {
			task := w.unchanged()
			w.finish(w.attempt(task))
			task.expiring = true // it is hidden for a while
			again := w.attempt(task)
			w.runUntil(again, "list condemned/")
			w.finish(w.sweep())
			task.expiring = false
			w.check()
			w.converge()
		})
	}
}

// A sweep that gives up waiting leaves no list for every backup to read.
func TestSweepThatGivesUpLeavesNoList(t *testing.T) {
	script(t, 1, func(w *world) {
		w.runUntil(w.attempt(w.unchanged()), "put volumes/")
		w.finish(w.sweep())
		if lists := w.storage.Names("condemned/"); w.reached["waiting sweep"] == 0 || len(lists) > 0 {
			t.Errorf("after %d waits, %v are left", w.reached["waiting sweep"], lists)
		}
		w.converge()
	})
}

// A backup's files return at each step of a sweep, or vanish then. It shares the data of a deleted one.
func TestFilesComeAndGoAtEveryStep(t *testing.T) {
	stop := func(step int, returns, withReceipt bool) (ended bool) {
		scriptIn(t, Config{Vanish: true}, 1, func(w *world) {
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
	inBothFormats(t, func(t *testing.T, like Config) {
		like.Damage = true
		stop := func(seed uint64, step int) (ended bool) {
			scriptIn(t, like, seed, func(w *world) {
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
	})
}
