// This file has what happens to a cluster between the steps of its workers: commands, elections, clock
// jumps, restored metadata and the verdicts of drills.

package protection

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (s *site) randomKeep() map[string]uint32 {
	keep := map[string]uint32{"hourly": 1 + s.w.rng.Uint32N(5)}
	for _, tier := range []string{"last", "daily", "weekly", "yearly"} {
		if s.w.rng.IntN(2) == 0 {
			keep[tier] = 1 + s.w.rng.Uint32N(3)
		}
	}
	return keep
}

func (s *site) createPolicy() {
	p := metarig.Hourly("safe")
	p.Keep, p.KeepBackups, p.DrillEverySeconds, p.BackupEverySeconds = s.randomKeep(), s.randomKeep(), 6*3600, 3600<<s.w.rng.IntN(2)
	if s.w.cfg.Damage {
		p.VerifyEverySeconds = 3 * 3600
	}
	s.happens("new policy")
	s.Do(metarig.PutPolicy(p))
	s.knowledge = knowledge{own: map[string]bool{}, builtOnBad: map[string]bool{}, retentions: []retentionUntil{{p.Keep, p.KeepBackups, 1 << 62}}}
}

func (s *site) jump() {
	const year = 365 * 24 * time.Hour
	by := []time.Duration{time.Hour, 24 * time.Hour, 8 * 24 * time.Hour, year, 80 * year}[s.w.rng.IntN(5)]
	if s.w.rng.IntN(2) == 0 {
		by = -by
	}
	if to := s.Today() + int64(by); time.Duration(to-metarig.Monday.UnixNano()).Abs() < 100*year {
		s.happens("calendar jump")
		s.SetToday(to)
	}
}

func (s *site) save() {
	b := s.BackUpMetadata()
	s.saved, s.savedAs = &b, s.clone()
}

func (s *site) administer() {
	r := state.Protections(s.KV, "p")
	switch {
	case s.w.chance(8):
		s.jump()
	case s.w.chance(60):
		s.happens("election")
		s.Elect()
	case s.w.chance(70):
		keep, keepBackups := s.randomKeep(), s.randomKeep()
		s.happens("new retention")
		s.Change(func(p *pb.ProtectionPolicy) { p.Keep, p.KeepBackups = keep, keepBackups })
		s.retentions[len(s.retentions)-1].until = s.Clock
		s.retentions = append(s.retentions, retentionUntil{keep, keepBackups, 1 << 62})
	case len(r) > 0 && s.w.chance(15):
		_, _ = s.Try(&pb.Command{Op: &pb.Command_RequestRun{RequestRun: &pb.RequestRun{Policy: "p", Subjects: []*pb.PolicySubject{r[0].Subject}}}}) // refused while paused
	case len(r) > 0 && r[0].Run.Task != 0 && s.w.chance(10):
		s.Do(&pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: r[0].Run.Task}}})
	case len(s.backups) > 0 && s.w.chance(25):
		recent := s.backups[max(0, len(s.backups)-5):]
		s.happens("backup removed by hand")
		s.w.finish(s.w.expire(s.w.byName[recent[s.w.rng.IntN(len(recent))].name]))
	case len(s.existing) > 0 && s.w.chance(15):
		s.touchSnapshot(s.existing[s.w.rng.IntN(len(s.existing))])
	case s.w.chance(20):
		_, _ = s.Try(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: state.SweepTask("safe")}}}) // it may be refused
	case s.w.chance(60):
		s.save()
	case s.saved != nil && s.w.chance(100):
		s.happens("metadata restore")
		s.RestoreMetadata(*s.saved)
		s.knowledge, s.existing, s.held = s.savedAs.clone(), s.Snapshots(s.volume), ""
		s.checkNothingResumes()
	case state.TasksPaused(s.KV) && s.w.chance(3):
		s.Do(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
	case s.w.chance(400):
		s.Do(&pb.Command{Op: &pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{Name: "p"}}})
		s.createPolicy()
	}
}

func (s *site) checkNothingResumes() {
	for _, t := range state.Tasks(s.KV) {
		if !state.TaskEnded(t) && t.Kind != state.SweepKind {
			s.fail("task %d would resume, although it may have finished after the backup", t.Id)
		}
	}
}

// touchSnapshot deletes a snapshot as a user, or moves the user's hold to it.
func (s *site) touchSnapshot(name string) {
	if s.w.rng.IntN(2) == 0 {
		_, _ = s.Try(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: s.volume, Name: name}}}) // refused if it is held
		s.existing = s.Snapshots(s.volume)
		return
	}
	s.release()
	s.Do(&pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: s.volume, Name: name, Hold: "user"}}})
	s.held = name
}

func (s *site) release() {
	for _, name := range s.Snapshots(s.volume) {
		s.Do(&pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: s.volume, Name: name, Release: "user"}}})
	}
	s.held = ""
}

// drilled returns the point that a drill is restoring, or "".
func (s *site) drilled() string {
	var args policy.Drill
	if t := state.Drilling(s.KV); t == nil || json.Unmarshal(t.Arguments, &args) != nil {
		return ""
	}
	return args.Volume + "@" + args.Point
}

func (s *site) endDrill() {
	for _, t := range s.Running(policy.DrillKind) {
		name := s.drilled()
		at := slices.IndexFunc(s.backups, func(k knownPoint) bool { return k.name == name })
		switch {
		case at >= 0 && s.backups[at].damaged: // since the drill began
			s.End(t, status.Errorf(status.IO, "the drill has failed"))
		case at < 0 || s.backups[at].bad:
			s.fail("the drill restores %s, which is not a good backup", name)
		case s.w.chance(4):
			s.happens("mismatch in a drill")
			for i := at; i < len(s.backups); i++ {
				s.backups[i].bad = true
			}
			for _, point := range state.Protections(s.KV, "p")[0].Backups.Points {
				s.builtOnBad[metarig.StoredName(point)] = s.builtOnBad[metarig.StoredName(point)] || !point.Complete
			}
			if s.needsFull = true; s.passed == name {
				s.passed = ""
			}
			s.End(t, status.Errorf(status.Corrupt, "the backup differs"))
		case !s.w.hasBackup(name) || s.w.chance(6):
			s.End(t, status.Errorf(status.IO, "the drill has failed"))
		default:
			s.happens("passed drill")
			s.passed = name
			s.End(t, nil)
		}
	}
}
