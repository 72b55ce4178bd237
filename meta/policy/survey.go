// This file makes a subject's record follow what the repository says about its backups.

package policy

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// Follow applies a survey of the record's repository, and reports whether it concerns the record. A
// point that the repository lacks is only marked, because its file system may return.
func Follow(p *pb.ProtectionPolicy, r *pb.Protection, survey *pb.BackupSurvey) (concerned bool) {
	newest := true
	for _, point := range slices.Backward(slices.Clone(r.Backups.Points)) {
		if !point.Complete {
			continue
		}
		i := slices.IndexFunc(survey.Subjects, func(s *pb.SurveyedBackups) bool { return lists(s.Summary, r.Subject, point) })
		if i >= 0 && survey.Number > point.Survey {
			concerned, point.Survey = true, survey.Number
			switch s := survey.Subjects[i]; {
			case slices.Contains(s.Good, point.Name):
				markIntact(p, r, point, newest)
			case slices.Contains(s.Damaged, point.Name):
				markDamaged(r, point, newest, s.Summary.Why)
			case survey.Deleted:
				Drop(r.Backups, point.Sequence, true)
			default:
				markDamaged(r, point, newest, fmt.Sprintf("backup %s is missing from repository %s", point.Name, r.Repository))
			}
		}
		newest = false
	}
	return concerned
}

// lists reports whether a point is stored under the name that d describes.
func lists(d *pb.BackupDamage, s *pb.PolicySubject, point *pb.RecoveryPoint) bool {
	switch {
	case s.Metadata:
		return d.Metadata
	case s.Vm != "":
		return d.Vm == point.StoredAs
	}
	return d.Name == point.StoredAs
}

func markDamaged(r *pb.Protection, point *pb.RecoveryPoint, newest bool, why string) {
	if newest && !point.Bad {
		r.NeedsFull, r.Damage = true, why
	}
	point.Damaged = true
	MarkBad(r.Backups, point)
}

// markIntact keeps a drill's verdict that the repository has not recorded.
func markIntact(p *pb.ProtectionPolicy, r *pb.Protection, point *pb.RecoveryPoint, newest bool) {
	if !point.Damaged {
		return
	}
	if point.Bad, point.Damaged = false, false; newest {
		r.NeedsFull = false
	}
	for _, t := range tiers {
		if slices.Contains(point.Tiers, t.name) {
			retake(r.Backups, point, t, backupCalendar(p, r))
		}
	}
}

// retake undoes vacate for one tier. Two points of the same period would make an older one expire early.
func retake(s *pb.PointSeries, point *pb.RecoveryPoint, t tier, c calendar) {
	slot := &pb.CalendarSlot{Number: t.number(c.nominal(point.UnixNs)), ClockNs: point.ClockNs}
	for _, later := range s.Points {
		if later.Sequence > point.Sequence && !due(slot, t.number(c.nominal(later.UnixNs)), later.ClockNs, t.period) {
			later.Tiers = slices.DeleteFunc(later.Tiers, func(name string) bool { return name == t.name })
		}
	}
	if latest := s.Tiers[t.name]; latest == nil || !due(slot, latest.Number, latest.ClockNs, t.period) {
		if s.Tiers == nil {
			s.Tiers = map[string]*pb.CalendarSlot{}
		}
		s.Tiers[t.name] = slot
	}
}
