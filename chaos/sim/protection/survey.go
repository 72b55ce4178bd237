// This file runs a policy's verifications, and reports damaged backups to the cluster.

package protection

import (
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// verify requires that the policy counts no damaged backup afterwards.
func (s *site) verify(t *pb.Task, p *process) error {
	r, err := s.w.connect(p)
	if err != nil {
		return err
	}
	harms := s.w.harms
	if err := s.w.verifyWith(p, r, s.volume); err != nil {
		return err
	}
	verified := maps.Clone(s.w.vouched)
	if err := s.survey(t, p, r); err != nil || harms != s.w.harms {
		return err
	}
	for _, point := range state.Protections(s.KV, "p")[0].Backups.Points {
		if name := metarig.StoredName(point); policy.Good(point) && verified[name] {
			s.w.checkRestores(name, "cluster "+s.name)
		} else if point.Damaged {
			s.w.reached["damaged recovery point"]++
		}
	}
	return nil
}

func (s *site) survey(t *pb.Task, p *process, r *backup.Repo) error {
	res, err := s.Try(&pb.Command{Task: metarig.Attempt(t), Op: &pb.Command_ReportRun{ReportRun: &pb.ReportRun{Survey: &pb.BackupSurvey{}}}})
	if err != nil {
		return err
	}
	l, err := r.Summaries(s.w.ctx, s.volume, func() {})
	if err != nil {
		return err
	}
	found := &pb.SurveyedBackups{Summary: &pb.BackupDamage{Name: s.volume}}
	for _, x := range l.Complete {
		if x.Damage == "" {
			found.Good = append(found.Good, x.ID)
		} else {
			found.Damaged = append(found.Damaged, x.ID)
		}
	}
	if !s.w.await(p, "survey") {
		return errDead
	}
	if _, _, err = s.ReportRun(t, &pb.ReportRun{Survey: &pb.BackupSurvey{Number: res.Condition.Survey, Subjects: []*pb.SurveyedBackups{found}}}); err == nil {
		s.learnDamage(found)
	}
	return err
}

// learnDamage takes over what a survey has changed, as far as the repository's listing supports it.
func (s *site) learnDamage(found *pb.SurveyedBackups) {
	r := state.Protections(s.KV, "p")[0]
	s.needsFull = s.needsFull && r.NeedsFull
	for _, point := range r.Backups.Points {
		i := slices.IndexFunc(s.backups, func(k knownPoint) bool { return k.name == metarig.StoredName(point) })
		if i < 0 {
			continue
		}
		k := &s.backups[i]
		if k.bad != point.Bad && point.Bad == slices.Contains(found.Good, point.Name) {
			s.fail("%v contradicts the survey %v", point, found)
		}
		k.bad, k.damaged, k.tiers = point.Bad, point.Damaged, point.Tiers
	}
}
