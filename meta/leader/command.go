// This file has the leader's hooks before and after a client's command is committed.

package leader

import (
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Prepared is the result of Prepare, which the caller passes on to Committed.
type Prepared struct {
	Volume *pb.Volume    // the volume before an attach or detach; nil if it does not exist
	After  time.Duration // the earliest time at which the command may be committed
}

// Prepare adds to a client's command what only the leader knows: whether an attach may take over,
// where chunks and replicas are placed, and what compression saves.
func (t *Term) Prepare(cmd *pb.Command, now time.Duration) (p Prepared, err error) {
	with := func(state.KV) {}
	switch op := cmd.Op.(type) {
	case *pb.Command_Attach:
		with = func(kv state.KV) {
			p.Volume = state.VolumeByName(kv, op.Attach.Volume)
			t.prepareAttach(kv, p.Volume, op.Attach, now)
		}
	case *pb.Command_Detach: // a detached volume must have no running lease, so that its next attach need not wait
		with = func(kv state.KV) {
			if v := state.VolumeByID(kv, op.Detach.VolumeId); v != nil && v.Epoch == op.Detach.Epoch && v.HolderSession != "" {
				p = Prepared{v, t.leases.clear(v)}
			}
		}
	case *pb.Command_Allocate:
		with = func(kv state.KV) {
			if err = t.place(kv, op.Allocate, now); err == nil {
				err = checkCredit(kv, op.Allocate, cmd.CreditBytes)
			}
		}
	case *pb.Command_MoveChunks:
		with = func(kv state.KV) { err = t.placeCopies(kv, op.MoveChunks, now) }
	case *pb.Command_BeginRekey:
		with = func(kv state.KV) { err = t.checkFitsEncrypted(kv, op.BeginRekey, now) }
	case *pb.Command_PutPolicy:
		with = func(kv state.KV) { err = state.CheckSelection(kv, op.PutPolicy.GetPolicy()) }
	case *pb.Command_LoseWitnesses:
		return p, t.witnessesLost(op.LoseWitnesses)
	case *pb.Command_SetPlacement:
		return p, t.cfg.Placer.CheckPolicy(op.SetPlacement.GetPlacement())
	}
	bad := t.cfg.State.Read(func(kv state.KV) {
		cmd.CreditBytes = t.credit(kv, cmd, now)
		with(kv)
	})
	if bad != nil {
		return p, bad
	}
	return p, err
}

// Committed records the result of a command that was committed in this term, and returns the
// earliest time for the reply. For an attach, that is when no reads of an older epoch can be served
// any more.
func (t *Term) Committed(cmd *pb.Command, p Prepared, res *pb.Result, now time.Duration) (answer time.Duration) {
	switch op := cmd.Op.(type) {
	case *pb.Command_Attach:
		prev := p.Volume
		t.assignments.drop(assignment{res.Volume.Id, "", op.Attach.Host}) // the host is the holder now
		gone := prev != nil && prev.HolderHost == op.Attach.Host && (op.Attach.PredecessorGone || prev.HolderSession == op.Attach.Session)
		return t.leases.attached(res.Volume, prev, gone, now)
	case *pb.Command_HandOver:
		for _, v := range res.Volumes {
			t.leases.handed(v, now)
		}
	case *pb.Command_DeleteVolume:
		t.leases.forget(res.Volume.GetId())
	case *pb.Command_DeleteVm, *pb.Command_RollbackVm, *pb.Command_AssembleVm: // they delete auxiliary volumes
		for _, v := range res.Volumes {
			t.leases.forget(v.Id)
		}
	}
	return 0
}
