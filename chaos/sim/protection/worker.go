// This file connects the steps of a policy's run with the cluster and the repository, as
// cmd/cairn/internal/admin does in production.

package protection

import (
	"errors"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// worker implements policy.Worker for one attempt.
type worker struct {
	s    *site
	p    *process
	task *pb.Task
	args policy.Run
	repo *backup.Repo // opened after the snapshot
	made *backup.Index

	told   moment          // of the last report
	listed map[string]bool // the backups that existed when Missing began
}

func (k *worker) run(p *process) error {
	k.p = p
	return k.args.Do(k)
}

// interfere stops a worker, or lets something happen between two of its actions.
func (s *site) interfere(action string) error {
	switch {
	case s.w.chance(40):
		return metarig.ErrCrash
	case s.w.chance(80):
		return status.Errorf(status.IO, "an error in %s", action)
	case action == "backup" && s.w.chance(8):
		return status.Errorf(status.Unavailable, "the repository is unreachable")
	case s.w.chance(100):
		s.jump()
	case strings.Contains(action, "backup") && s.w.chance(5):
		s.endDrill()
	case s.w.chance(150):
		s.save()
	}
	return nil
}

// step runs an action unless the worker stops before it. It may also stop before it learns the result.
func (k *worker) step(action string, do func() error) error {
	if !k.s.w.await(k.p, action) {
		return errDead
	}
	if err := k.s.interfere(action); err != nil {
		return err
	}
	k.s.w.note(k.p.name, action, k.args.Point)
	if err := do(); err != nil {
		return err
	}
	return k.s.interfere("after " + action)
}

// inRepository is step for an action that needs the repository.
func (k *worker) inRepository(action string, do func(*world) error) error {
	return k.step(action, func() (err error) {
		if k.repo == nil {
			if k.repo, err = k.s.w.connect(k.p); err != nil {
				return err
			}
		}
		return do(k.s.w)
	})
}

func (k *worker) Report(op *pb.ReportRun) (p *pb.ProtectionPolicy, r *pb.Protection, err error) {
	s, w := k.s, k.s.w
	err = k.step("report", func() error {
		if p, r, err = s.ReportRun(k.task, op); err != nil {
			return err
		}
		if op.BackedUp {
			t := w.byName[k.made.Name()]
			t.reported, t.at, w.changed = k.made, w.storage.Time, true
			w.reached["backup of "+s.name]++
			w.vouchFor(k.made)
		}
		s.checkRecord(r)
		k.told = s.now()
		k.told.backups, k.told.retentions = slices.Clone(s.backups), slices.Clone(s.retentions)
		return nil
	})
	return p, r, err
}

func (k *worker) Snapshot() ([]uint64, error) {
	return k.task.Scope.ReadVolumes, k.step("snapshot", func() error { return k.s.SnapshotRun(k.task, k.args) })
}

func (*worker) InUse(*pb.RecoveryPoint) bool { return false }

func (*worker) Spares(*pb.RecoveryPoint) (bool, error) { return false, nil }

func (k *worker) BackUp(point *pb.RecoveryPoint) error {
	s, name := k.s, metarig.StoredName(point)
	s.checkBackup(name, point)
	return k.inRepository("backup", func(w *world) error {
		t := w.byName[name]
		if t == nil { // there are enough contents for some to fall out of use, and to return
			t = w.add(&backupTask{data: snapshot{0: byte(1 + w.rng.IntN(24))}, Volume: s.volume, VolumeID: k.args.VolumeID, ID: point.Name,
				CutUnixNs: point.ClockNs, Order: point.ClockNs, SizeBytes: 512, ClusterUUID: s.name, Task: k.task.Id, Policy: k.args.Policy, Sequence: point.Sequence, Tiers: point.Tiers, Rewrite: point.Full})
		}
		if t.Task != k.task.Id {
			return status.Errorf(status.Exists, "the repository already has a backup %s of other data", name)
		}
		x := t.Index
		x.Attempt, k.made = uint64(k.task.Attempt), &x
		return w.backUp(k.repo, t, &x, func(base *backup.Index) bool {
			return !point.Full && base.CutUnixNs < x.CutUnixNs && slices.Contains(s.existing, base.ID)
		})
	})
}

func (k *worker) Missing(points []*pb.RecoveryPoint) (missing []*pb.RecoveryPoint, err error) {
	err = k.inRepository("find missing", func(w *world) error {
		w.checkChanges()
		k.listed = w.complete
		l, err := k.repo.Outlines(w.ctx, k.s.volume, nil)
		missing = slices.DeleteFunc(points, func(point *pb.RecoveryPoint) bool {
			return slices.ContainsFunc(l.Complete, func(x *backup.Index) bool { return x.ID == point.Name })
		})
		if err == nil && w.cfg.Damage {
			err = k.s.survey(k.task, k.p, k.repo)
		}
		return err
	})
	return missing, err
}

func (k *worker) Expire(point *pb.RecoveryPoint) (locked bool, err error) {
	name := metarig.StoredName(point)
	k.s.checkExpiry(k.told, k.listed, name)
	err = k.inRepository("expire", func(w *world) error {
		if t := w.byName[name]; t != nil {
			t.expiring = true
		}
		switch err := k.repo.Expire(w.ctx, name); {
		case err == nil:
			w.reached["expiry by a policy"]++
		case errors.Is(err, backup.ErrLocked):
			locked = true
			w.reached["expiry that meets a lock"]++
		case status.Of(err) != status.NotFound:
			return err
		}
		return nil
	})
	return locked, err
}
