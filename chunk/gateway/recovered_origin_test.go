package gateway

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func cloneRig(t *testing.T) *rig {
	r := newRig(t, "", state.Format)
	r.g.Recover(r.patience())
	r.write(r.attach(), 0, 1)
	r.snapshot("s")
	r.meta.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "s", Name: "c"}}})
	return r
}

func (r *rig) recoverParent() {
	r.recoverParentUnnoticed()
	r.g.Changed(r.patience(), 0)
}

// recoverParentUnnoticed also trusts the parent, which erases Volume.Recovered.
func (r *rig) recoverParentUnnoticed() {
	r.forceRecovery()
	r.meta.ok(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: "v"}}})
}

func (r *rig) forceRecovery() {
	v := r.volume()
	r.meta.ok(&pb.Command{ClockNs: 1, TimeUnixNs: 1, Op: &pb.Command_RecoverVolume{RecoverVolume: &pb.RecoverVolume{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Token: "t",
		Copies: []*pb.StoreCopy{{Store: v.Members[0].Store, Incarnation: v.Members[0].Incarnation}}}}})
}

func (r *rig) openClone(x volume.Exports) volume.Target {
	target, err := x.Open("c")
	r.must(err)
	return target
}

func TestClonesClientsLearnOfItsParentsRecovery(t *testing.T) {
	r := cloneRig(t)
	open := r.openClone
	r.g.Expect("c", 1<<20, nil)
	migrated := open(r.g.Exports())
	r.attachClone()
	r.g.cfg.Users = func(string) int { return 1 }
	client := open(r.g.Exports())
	r.expectAnswer(client, flushOp, status.OK)
	r.expectAnswer(migrated, flushOp, status.OK)

	device := true
	r.g.cfg.HasDevice = func(string) bool { return device }
	r.recoverParent()
	r.expectAnswer(migrated, flushOp, status.IO)
	r.expectAnswer(client, flushOp, status.IO)
	r.expectAnswer(client, flushOp, status.IO)
	r.expectAnswer(open(r.g.RetryingExports()), flushOp, status.IO)
	device = false
	r.expectAnswer(migrated, flushOp, status.IO)
	r.g.Changed(r.patience(), 0)
	r.expectAnswer(open(r.g.Exports()), flushOp, status.OK)
}

func TestRecoveryEndsTheViewsOfSnapshots(t *testing.T) {
	r := cloneRig(t)
	view, err := r.g.Show(r.patience(), "v@s")
	r.must(err)
	var client ids.Binding
	r.reconnect("v@s", &client)
	if r.recoverParent(); view.State() != volume.Ended {
		t.Errorf("the view is %v", view.State())
	}
	if _, err := r.g.Exports().Open("v@s"); status.Of(err) != status.Fenced {
		t.Errorf("a client that reconnects: %v", err)
	}
	view, err = r.g.Show(r.patience(), "v@s")
	r.must(err)
	r.g.Changed(r.patience(), 0)
	r.expect(view, 0, 1)
	if _, _, err := r.g.Exports().OpenBound("v@s", client); status.Of(err) != status.Fenced {
		t.Errorf("a client from before the recovery, after an attach: %v", err)
	}
}

func TestClonesClientLearnsOfARecoveryDuringARestart(t *testing.T) {
	for _, clean := range []bool{false, true} {
		r := cloneRig(t)
		r.attachClone()
		r.expectAnswer(r.openClone(r.g.Exports()), flushOp, status.OK)
		if clean {
			r.must(r.g.Close(r.patience()))
			r.killAndRecover() // the client stays idle through two restarts
		}
		r.stop()
		r.recoverParentUnnoticed()
		r.boots--
		r.start()
		r.g.Recover(r.patience())
		r.expectAnswer(r.openClone(r.g.Exports()), flushOp, status.IO)
		r.killAndRecover()
		r.expectAnswer(r.openClone(r.g.Exports()), flushOp, status.OK)
	}
}

func TestClonesClientLearnsOfARecoveryDuringAFailover(t *testing.T) {
	for later, want := range []status.Kind{status.IO, status.OK} {
		r := cloneRig(t)
		before := r.attachClone()
		r.recoverParentUnnoticed()
		r.killAndRecover()
		r.attachClone().ClientSince(uint32(before.epoch) + uint32(later))
		r.expectAnswer(r.openClone(r.g.Exports()), flushOp, want)
	}
}
