// This file runs the policies of two clusters, which share the repository.

package protection

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// site is a cluster with one volume under a policy.
type site struct {
	*metarig.Cluster
	knowledge
	w            *world
	name, volume string
	started      map[[2]uint64]bool // task and attempt
	existing     []string           // the volume's snapshots at the last look
	held         string
	saved        *metarig.MetadataBackup
	savedAs      knowledge
	removed      int
}

func (s *site) fail(format string, args ...any) {
	s.w.violate("retention", "cluster %s: %s", s.name, fmt.Sprintf(format, args...))
}

func (s *site) happens(what string) {
	s.w.reached[what]++
	s.w.note(s.name, "event", what)
}

// runPolicies runs the clusters under faults, and then for two quiet days.
func (w *world) runPolicies() {
	for _, name := range []string{"east", "west"} {
		s := &site{w: w, name: name, volume: name + "-disk", started: map[[2]uint64]bool{}}
		s.Cluster = metarig.New(s.fail, s.volume)
		s.createPolicy()
		w.sites = append(w.sites, s)
	}
	w.faults = true
	for range w.cfg.Rounds {
		w.round()
	}
	w.faults, w.skew = false, 0
	w.finishAll()
	for _, s := range w.sites {
		s.release()
		s.Do(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
	}
	for quiet := time.Duration(0); quiet < 50*time.Hour; quiet += w.round() {
		w.storage.Time = w.storage.Time.Add(2 * w.lock) // no lock keeps an expired backup
	}
	for _, s := range w.sites {
		s.checkRecovery()
	}
	w.sites = nil
}

// round lets some time pass, which it returns, and runs all processes until they end or freeze.
func (w *world) round() time.Duration {
	d := time.Duration(5+w.rng.IntN(40)) * time.Minute
	w.turn++
	w.storage.Time = w.storage.Time.Add(d)
	if w.cfg.Damage && w.chance(4) {
		w.harm()
	}
	if w.chance(50) {
		w.skew = time.Duration(w.rng.IntN(21)-10) * 365 * day
		w.note("fault", "clocks", fmt.Sprint("the hosts are off by ", w.skew))
	} else if w.chance(4) {
		w.skew = 0
	}
	for _, s := range w.sites {
		s.administer()
		s.startTasks(d)
	}
	for awake := w.awake(); len(awake) > 0; awake = w.awake() {
		switch p := awake[w.rng.IntN(len(awake))]; {
		case w.run(p, 1+w.rng.IntN([]int{8, 64, 256}[w.rng.IntN(3)])):
		case w.chance(40):
			w.kill(p)
		case w.chance(20):
			w.note(p.name, "freezes", "")
			p.frozenUntil = w.turn + 1 + w.rng.IntN(20)
		}
		w.checkChanges()
	}
	for _, s := range w.sites {
		if !w.faults || w.chance(6) {
			s.endDrill()
		}
	}
	return d
}

// startTasks lets the leader act after d, and starts a process for each new attempt.
func (s *site) startTasks(d time.Duration) {
	s.w.must(s.Term.Sweep(s.Boot))
	s.Lead(d)
	if n, d := len(s.Running(policy.RunKind)), len(s.Running(policy.DrillKind)); n > 1 || d > 1 || n+d > 0 && state.TasksPaused(s.KV) {
		s.fail("%d runs and %d drills are under way; paused: %v", n, d, state.TasksPaused(s.KV))
	}
	for _, t := range state.RunningTasks(s.KV) {
		at := [2]uint64{t.Id, uint64(t.Attempt)}
		if s.started[at] {
			continue
		}
		switch s.started[at] = true; t.Kind {
		case policy.RunKind:
			k := &worker{s: s, task: t}
			s.w.must(json.Unmarshal(t.Arguments, &k.args))
			s.own[s.volume+"@"+k.args.Point] = true
			s.work(t, k.run)
		case policy.VerifyKind:
			s.work(t, func(p *process) error { return s.verify(t, p) })
		case state.SweepKind:
			s.work(t, s.sweep)
		case policy.DrillKind: // endDrill gives the verdict
			if b := s.w.byName[s.drilled()]; b != nil && t.Attempt == 1 {
				s.w.restore(b)
			}
		}
	}
}

// work starts the process of an attempt.
func (s *site) work(t *pb.Task, do func(*process) error) {
	s.Do(&pb.Command{Task: metarig.Attempt(t), Op: &pb.Command_UpdateTask{UpdateTask: &pb.UpdateTask{Begin: true}}})
	s.w.spawn(fmt.Sprintf("%s, task %d, attempt %d: %s", s.name, t.Id, t.Attempt, t.Summary), func(p *process) error {
		err := do(p)
		switch {
		case p.killed:
			err = metarig.ErrCrash
		case backup.Outside(err) != "":
			err = status.Errorf(status.Unavailable, "%w", err)
		case status.Of(err) == status.Fenced:
			s.w.reached["fenced run"]++
		}
		s.End(t, err)
		return err
	})
}

// sweep cannot tell whether a task of the other cluster has ended.
func (s *site) sweep(p *process) error {
	r, err := s.w.connect(p)
	if err != nil {
		return err
	}
	return s.w.sweepWith(r, func(id backup.TaskID) bool {
		if id.Cluster != s.name {
			return s.w.ended(id)
		}
		t := state.TaskByID(s.KV, id.ID)
		return t == nil || state.TaskEnded(t)
	})
}
