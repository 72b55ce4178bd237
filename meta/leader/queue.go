package leader

import (
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The queue of VMs runs on the leader: it has everybody's heartbeats and heat in memory
// and commits what it decides. Being deposed does no harm, nor would a second one: a
// bind is compare-and-set, checked at the commit.

const (
	turnMax  = 256 // commands of one turn
	theQueue = "the queue"
)

// Queue has VMs that wait placed, once. A bind that lost a race is planned anew in the
// next turn.
func (t *Term) Queue(now time.Duration) error {
	var binds []*pb.BindVM
	err := t.cfg.State.Read(func(kv state.KV) {
		for _, vm := range state.VMsUnderway(kv) {
			if vm.GetQueue().GetStep() == state.StepQueued {
				binds = t.cfg.Placer.Turn(t.picture(kv, now, nil))
				return
			}
		}
	})
	if err != nil {
		return err
	}
	return t.bindAll(binds)
}

// bindAll commits binds; those that lost a race are planned anew.
func (t *Term) bindAll(binds []*pb.BindVM) error {
	for _, b := range binds[:min(len(binds), turnMax)] {
		res, err := t.do(theQueue, &pb.Command{Op: &pb.Command_BindVm{BindVm: b}})
		if err != nil {
			return err
		}
		if k := status.Kind(res.Status); k != status.OK && k != status.Conflict && k != status.NoSpace && k != status.NotFound {
			return status.Errorf(k, "binding VM %s to host %q: %s", b.Vm, b.Host, res.Detail)
		}
	}
	return nil
}

// PlaceVM says which host is the best for a VM, and why.
func (t *Term) PlaceVM(q *pb.PlaceVM, now time.Duration) (host, reason string, err error) {
	bad := t.cfg.State.Read(func(kv state.KV) {
		if state.VMByName(kv, q.Vm) == nil {
			err = state.NoVM(q.Vm)
			return
		}
		host, reason, err = t.cfg.Placer.PlaceVM(t.picture(kv, now, q.ExceptHosts), q.Vm)
	})
	if bad != nil {
		return "", "", bad
	}
	return host, reason, err
}

// Answer answers a person's question about placement.
func (t *Term) Answer(q *pb.PlaceQuestion, now time.Duration) (ans *pb.PlaceAnswer, err error) {
	if q.Heat {
		return &pb.PlaceAnswer{HeatSaid: true, Heat: t.hottest(q.HeatOf, now)}, nil
	}
	if q.Rebalance {
		ans, err = t.rebalance(q, true, now)
		if err == nil && ans == nil {
			err = status.Errorf(status.Internal, "the placer planned nothing, not even nothing to do")
		}
		return ans, err
	}
	bad := t.cfg.State.Read(func(kv state.KV) {
		if q.Settings {
			ans = &pb.PlaceAnswer{Settings: state.PlacementOf(kv)}
			return
		}
		ans, err = t.cfg.Placer.Answer(t.picture(kv, now, nil), q)
	})
	if bad != nil {
		return nil, bad
	}
	return ans, err
}
