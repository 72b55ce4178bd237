package policy

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// undeleting is a worker whose repository deletes nothing: it fails with refusal, or reports a lock.
type undeleting struct {
	Worker
	policy  *pb.ProtectionPolicy
	record  *pb.Protection
	refusal error
	spared  uint64
}

func (w undeleting) Report(op *pb.ReportRun) (*pb.ProtectionPolicy, *pb.Protection, error) {
	if op.BackedUp {
		BackedUp(w.policy, w.record)
	}
	for _, sequence := range op.GoneBackups {
		Drop(w.record.Backups, sequence, false)
	}
	return w.policy, w.record, nil
}

func (w undeleting) Spares(p *pb.RecoveryPoint) (bool, error)               { return p.Sequence == w.spared, nil }
func (undeleting) BackUp(*pb.RecoveryPoint) error                           { return nil }
func (undeleting) Missing([]*pb.RecoveryPoint) ([]*pb.RecoveryPoint, error) { return nil, nil }
func (w undeleting) Expire(*pb.RecoveryPoint) (bool, error)                 { return w.refusal == nil, w.refusal }

// The record forgets only the oldest expired backups, and the run says so.
func TestBackupsThatCannotBeDeletedAreBounded(t *testing.T) {
	const kept, forgotten = 3, 5
	for _, refusal := range []error{errors.New("access denied"), nil} {
		p, r := nightly(), NewRecord("p", &pb.PolicySubject{Metadata: true}, 0)
		p.KeepBackups = map[string]uint32{"yearly": 1, Last: kept - 1}
		for run := range int64(kept + maxExpired + forgotten) {
			now := Now{Clock: run}
			Begin(p, r, &pb.PolicyRun{Name: NextName(r, now), Backup: true}, 1, now)
			if run < kept+maxExpired-1 {
				BackedUp(p, r)
				continue
			}
			err := Run{Metadata: true, Repository: "r"}.Do(undeleting{policy: p, record: r, refusal: refusal})
			if said := err != refusal; said != (run >= kept+maxExpired) || refusal != nil && !errors.Is(err, refusal) {
				t.Fatalf("run %d: %v", run, err)
			}
		}
		if points := r.Backups.Points; len(points) != kept+maxExpired || points[0].Sequence != 1 || points[1].Sequence != 2+forgotten {
			t.Errorf("%v: %d points, beginning with %v", refusal, len(points), points[:2])
		}
	}
}

type deleting struct{ undeleting }

func (deleting) Expire(*pb.RecoveryPoint) (bool, error) { return false, nil }

func TestSparedBackupHoldsUpNoLaterOne(t *testing.T) {
	p, r := nightly(), NewRecord("p", &pb.PolicySubject{Metadata: true}, 0)
	p.KeepBackups = map[string]uint32{Last: 1}
	for run := range int64(4) {
		Begin(p, r, &pb.PolicyRun{Name: NextName(r, Now{Clock: run}), Backup: true}, 1, Now{Clock: run})
		if err := (Run{Metadata: true, Repository: "r"}).Do(deleting{undeleting{policy: p, record: r, spared: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	if points := r.Backups.Points; len(points) != 2 || points[0].Sequence != 1 {
		t.Error(points)
	}
}
