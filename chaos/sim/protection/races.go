// This file lets single operations race each other, and then requires that the repository recovers.

package protection

import (
	"fmt"
	"slices"
	"time"
)

// pick returns one of the newest tasks that ok accepts, or nil.
func (w *world) pick(ok func(*backupTask) bool) *backupTask {
	ts := slices.DeleteFunc(slices.Clone(w.tasks), func(t *backupTask) bool { return !ok(t) })
	if len(ts) == 0 {
		return nil
	}
	return ts[len(ts)-1-w.rng.IntN(min(len(ts), 3))]
}

func unfinished(t *backupTask) bool { return !t.ended && t.ClusterUUID == manual }

func (w *world) listed(t *backupTask) bool {
	if t.reported == nil {
		return false
	}
	if !w.attacked {
		return w.hasBackup(t.Name())
	}
	r, err := w.open(w.storage.Direct()) // after an attack, it may be gone
	if err == nil {
		_, err = r.Find(w.ctx, t.Name())
	}
	return err == nil
}

// event starts a process or moves a clock. It returns the process, or nil.
func (w *world) event() *process {
	on := func(ok func(*backupTask) bool, do func(*backupTask) *process) *process {
		if t := w.pick(ok); t != nil {
			return do(t)
		}
		return nil
	}
	switch n := w.rng.IntN(24); {
	case w.cfg.Vanish && w.rng.IntN(4) == 0:
		return w.vanishOrReturn()
	case w.cfg.Damage && w.rng.IntN(6) == 0:
		w.harm()
		return nil
	case w.cfg.Damage && w.rng.IntN(4) == 0:
		return w.verify()
	case n < 4 && w.pick(unfinished) == nil || n == 0:
		return w.attempt(w.newTask())
	case n < 7:
		return on(unfinished, w.attempt)
	case n < 8:
		return on(unfinished, w.cancel)
	case n < 13:
		return on(w.listed, w.expire)
	case n < 15:
		return on(w.listed, w.restore)
	case n < 20:
		return w.sweep()
	case n < 21:
		return on(w.listed, w.renew)
	case n < 22 && w.skew == 0:
		w.skew = time.Duration(w.rng.IntN(21)-10) * 365 * day
	default:
		w.skew, w.storage.Time = 0, w.storage.Time.Add([]time.Duration{8 * day, 11 * day, 45 * day, 800 * day}[w.rng.IntN(4)])
	}
	w.note("fault", "clocks", fmt.Sprint("the hosts are off by ", w.skew))
	return nil
}

// interleave runs events and processes in bursts, and freezes and kills processes.
func (w *world) interleave(turns int) {
	w.faults = true
	for turn := range turns {
		w.turn = turn
		awake := w.awake()
		if len(awake) == 0 || len(awake) < 4 && w.rng.IntN(4) == 0 {
			w.event()
			continue
		}
		p := awake[w.rng.IntN(len(awake))]
		if w.run(p, 1+w.rng.IntN([]int{4, 16, 64, 256}[w.rng.IntN(4)])) {
			continue
		}
		switch n := w.rng.IntN(30); {
		case n == 0:
			w.kill(p)
		case n < 9:
			p.frozenUntil = turn + w.rng.IntN(turns/3)
		}
	}
	w.faults = false
}

// converge wakes every process. Then all tasks must be able to finish, and sweeps to free everything.
func (w *world) converge() {
	w.skew = 0
	w.finishAll()
	if w.attacked {
		return
	}
	for len(w.away) > 0 {
		w.comeBack()
	}
	for _, t := range w.tasks {
		if unfinished(t) {
			if w.finish(w.attempt(t)); !t.ended {
				w.fail("backup %s cannot be completed: %v", t.Name(), w.lastError)
			}
		}
	}
	if w.cfg.Damage {
		w.checkVouched()
		w.finish(w.verify())
	}
	w.storage.Time = w.storage.Time.Add(2 * w.lock)
	for _, t := range w.tasks {
		if t.ClusterUUID == manual || w.hasBackup(t.Name()) {
			w.finish(w.expire(t))
		}
	}
	if w.finish(w.sweep()); len(w.storage.Names(dataDir)) > 0 {
		w.fail("without backups, objects are left: %v", w.lastError)
	}
	for _, dir := range []string{"deleted/", "outlines/", "families/"} {
		if left := slices.Concat(w.storage.Names(dir), w.storage.Names("sealed/"+dir)); len(left) > 0 {
			w.fail("without backups, files are left: %v", left)
		}
	}
}

func (w *world) attack() {
	w.note("fault", "attack", "on every object")
	w.attacked = true
	w.storage.Time = w.storage.Time.Add(time.Second)
	w.storage.Attack(w.rng.IntN)
	w.check()
}
