// This file has the steps of a run. It keeps no cursor: the record says what is done, so a run that
// is stopped anywhere can start over.

package policy

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Worker does the I/O of one run. Each method can be repeated.
type Worker interface {
	// Report sends a report to the metadata, and returns the policy and the record afterwards.
	Report(*pb.ReportRun) (*pb.ProtectionPolicy, *pb.Protection, error)
	// Snapshot takes the run's snapshot unless it exists, and returns the volumes that have it.
	Snapshot() ([]uint64, error)
	// InUse reports whether a client may be reading a snapshot.
	InUse(*pb.RecoveryPoint) bool
	// BackUp makes or completes a backup.
	BackUp(*pb.RecoveryPoint) error
	// Missing returns those of the complete backups that the repository no longer has. If the
	// repository and the points disagree about damage, it first sends a survey to the metadata.
	Missing([]*pb.RecoveryPoint) ([]*pb.RecoveryPoint, error)
	// Spares reports whether a backup that has expired must stay for now.
	Spares(*pb.RecoveryPoint) (bool, error)
	// Expire removes a backup, or the remains of an incomplete one, unless Object Lock protects it.
	Expire(*pb.RecoveryPoint) (locked bool, err error)
}

// beforeAll is a cluster time at which a former retention applies, if there is one. A worker does not
// know cluster time, so the answer to a report has no former retention that has lapsed.
const beforeAll = 0

// steps is a run with the latest answer of the metadata.
type steps struct {
	Worker
	policy *pb.ProtectionPolicy
	record *pb.Protection
}

// Do takes the snapshot, makes the backup if one is due, and applies the retention.
func (args Run) Do(w Worker) error {
	s := &steps{Worker: w}
	err := s.report(&pb.ReportRun{})
	if err == nil && args.NoSnapshot != "" {
		return cmp.Or(s.expireSnapshots(), status.Errorf(status.Held, "%s", args.NoSnapshot))
	}
	if err == nil && !args.Metadata {
		err = s.snapshot()
	}
	switch {
	case err != nil:
	case args.NoBackup != "":
		err = status.Errorf(status.Held, "%s", args.NoBackup)
	case args.Repository != "":
		err = s.backUp()
	}
	return err
}

// ExpireSnapshots applies only the retention of snapshots.
func ExpireSnapshots(w Worker) error {
	s := &steps{Worker: w}
	if err := s.report(&pb.ReportRun{}); err != nil {
		return err
	}
	return s.expireSnapshots()
}

func (s *steps) report(op *pb.ReportRun) error {
	p, r, err := s.Report(op)
	if err == nil {
		s.policy, s.record = p, r
	}
	return err
}

// snapshot also applies the retention, so that snapshots do not pile up while backups fail.
func (s *steps) snapshot() error {
	point := Find(s.record.Snapshots, s.record.Sequence)
	if point == nil {
		return status.Errorf(status.NotFound, "snapshot %s was deleted before its run had ended: the next run takes another", s.record.Current.Name)
	}
	if !point.Complete {
		volumes, err := s.Snapshot()
		if err != nil {
			return err
		}
		if err := s.report(&pb.ReportRun{SnapshotOf: volumes}); err != nil {
			return err
		}
	}
	return s.expireSnapshots()
}

func (s *steps) expireSnapshots() error {
	op := &pb.ReportRun{}
	for _, point := range ExpiredSnapshots(s.policy, s.record, beforeAll) {
		if !s.InUse(point) {
			op.ExpireSnapshots = append(op.ExpireSnapshots, point.Sequence)
		}
	}
	if len(op.ExpireSnapshots) == 0 || s.policy.Paused {
		return nil
	}
	return s.report(op)
}

func (s *steps) backUp() error {
	if point := Find(s.record.Backups, s.record.Sequence); point != nil && !point.Complete {
		if err := s.BackUp(point); status.Of(err) == status.NoSpace {
			return s.makeRoom(err)
		} else if err != nil {
			return err
		}
		if err := s.report(&pb.ReportRun{BackedUp: true}); err != nil {
			return err
		}
	}
	if err := s.forgetMissing(); err != nil {
		return err
	}
	if err := s.expireSnapshots(); err != nil { // the previous backup's is no longer needed
		return err
	}
	return s.expireBackups()
}

// makeRoom applies the retention although the backup has failed with full, so that a sweep can free
// space for the next attempt.
func (s *steps) makeRoom(full error) error {
	err := s.forgetMissing()
	if err == nil {
		err = s.expireBackups()
	}
	if err != nil {
		return fmt.Errorf("%w; expired backups could not be deleted: %s", full, status.Plain(err))
	}
	return full
}

// forgetMissing keeps a backup that was removed or damaged from taking a good one's place in a tier.
// If even the new backup is missing, the repository's answer is not trusted for the others.
func (s *steps) forgetMissing() error {
	missing, err := s.Missing(slices.DeleteFunc(slices.Clone(s.record.Backups.Points), func(point *pb.RecoveryPoint) bool { return !point.Complete }))
	if err != nil {
		return err
	}
	op := &pb.ReportRun{}
	for _, point := range missing {
		op.GoneBackups = append(op.GoneBackups, point.Sequence)
	}
	if slices.Contains(op.GoneBackups, s.record.Sequence) {
		op.GoneBackups = []uint64{s.record.Sequence}
	}
	if err := s.report(op); err != nil { // also to learn what a survey has changed
		return err
	}
	if Find(s.record.Backups, s.record.Sequence) == nil {
		return status.Errorf(status.NotFound, "backup %s is no longer in repository %s, or its volume was renamed meanwhile: the next run makes another", s.record.Current.Name, s.record.Repository)
	}
	return nil
}

// expireBackups decides again after each removal, so a worker that was frozen or replaced acts on at
// most one outdated decision.
func (s *steps) expireBackups() error {
	spared := map[uint64]bool{}
	for {
		expired := slices.DeleteFunc(ExpiredBackups(s.policy, s.record, beforeAll), func(point *pb.RecoveryPoint) bool { return spared[point.Sequence] })
		if len(expired) == 0 || s.policy.Paused {
			return nil
		}
		if stays, err := s.Spares(expired[0]); err != nil {
			return err
		} else if stays {
			spared[expired[0].Sequence] = true
			continue
		}
		if locked, err := s.Expire(expired[0]); locked || err != nil { // later ones are locked at least as long
			return s.forgetExcess(expired, err)
		}
		if err := s.report(&pb.ReportRun{GoneBackups: []uint64{expired[0].Sequence}}); err != nil {
			return err
		}
	}
}

// maxExpired is the number of expired backups that a record remembers while they cannot be deleted.
// It exceeds what Object Lock keeps, whose locks last up to a third longer than their period.
const maxExpired = 2 * MaxBackups

// forgetExcess bounds the record after a removal has failed with why, or has met a lock. The backups
// that it forgets stay in the repository.
func (s *steps) forgetExcess(expired []*pb.RecoveryPoint, why error) error {
	if len(expired) <= maxExpired {
		return why
	}
	op, excess := &pb.ReportRun{}, expired[:len(expired)-maxExpired]
	for _, point := range excess {
		op.GoneBackups = append(op.GoneBackups, point.Sequence)
	}
	if err := s.report(op); err != nil {
		return err
	}
	return fmt.Errorf("more than %d expired backups cannot be deleted, so the policy has forgotten those up to %s: delete them later with `cairn backup rm`: %w",
		maxExpired, excess[len(excess)-1].Name, cmp.Or(why, status.Errorf(status.Held, "they are still immutable")))
}
