package leader_test

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
)

// policyRig runs the real steps of a run, with a map as the repository.
type policyRig struct {
	*metarig.Cluster
	t       *testing.T
	backups map[string]*pb.RecoveryPoint // by SUBJECT@ID
	// before is called before and after each action of a worker, which stops if it returns an error.
	before func(action string) error
}

func newPolicyRig(t *testing.T, volumes ...string) *policyRig {
	return &policyRig{metarig.New(t.Fatalf, volumes...), t, map[string]*pb.RecoveryPoint{}, func(string) error { return nil }}
}

// run lets time pass in steps, in which all runs are done. Drills stay unfinished.
func (r *policyRig) run(d, step time.Duration) {
	for ; d > 0; d -= step {
		r.Lead(step)
		for _, t := range r.Running(policy.RunKind) {
			r.work(t)
		}
	}
}

// work runs an attempt, and reports its end as a worker does.
func (r *policyRig) work(t *pb.Task) {
	w := rigWorker{policyRig: r, task: t}
	if err := json.Unmarshal(t.Arguments, &w.args); err != nil {
		r.t.Fatal(err)
	}
	r.End(t, w.args.Do(w))
}

// rigWorker implements policy.Worker.
type rigWorker struct {
	*policyRig
	task *pb.Task
	args policy.Run
}

// step runs an action unless the worker stops before it. It may also stop before it learns the result.
func (w rigWorker) step(action string, f func() error) error {
	if err := w.before(action); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	return w.before("after " + action)
}

func (w rigWorker) Report(op *pb.ReportRun) (p *pb.ProtectionPolicy, r *pb.Protection, err error) {
	err = w.step("report", func() error {
		p, r, err = w.ReportRun(w.task, op)
		return err
	})
	return p, r, err
}

func (w rigWorker) Snapshot() ([]uint64, error) {
	return w.task.Scope.ReadVolumes, w.step("snapshot", func() error { return w.SnapshotRun(w.task, w.args) })
}

func (rigWorker) InUse(*pb.RecoveryPoint) bool { return false }

func (rigWorker) Spares(*pb.RecoveryPoint) (bool, error) { return false, nil }

func (w rigWorker) BackUp(point *pb.RecoveryPoint) error {
	return w.step("backup", func() error {
		w.backups[metarig.StoredName(point)] = point
		return nil
	})
}

func (w rigWorker) Missing(points []*pb.RecoveryPoint) ([]*pb.RecoveryPoint, error) {
	return slices.DeleteFunc(points, func(point *pb.RecoveryPoint) bool { return w.backups[metarig.StoredName(point)] != nil }), w.before("list")
}

func (w rigWorker) Expire(point *pb.RecoveryPoint) (locked bool, err error) {
	return false, w.step("expire", func() error {
		delete(w.backups, metarig.StoredName(point))
		return nil
	})
}
