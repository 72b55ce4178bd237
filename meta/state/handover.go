// This file implements the handover of volumes from one host to another, as in a live migration.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const maxHandOver = 64 // volumes per handover, in addition to the first

// handOver transfers volumes, and the VM that uses them, to another writer at the request of the
// current one. The current writer has stopped serving them, so there is no lease to wait for.
func (a *apply) handOver(op *pb.HandOver) (*pb.Result, error) {
	if op.Host == "" || op.Session == "" || len(op.Host) > maxTextBytes || len(op.Session) > maxTextBytes || len(op.Also) > maxHandOver {
		return nil, status.Errorf(status.Invalid, "a handover needs a host and a session, and moves at most %d additional volumes", maxHandOver)
	}
	var vs []*pb.Volume
	for _, o := range append([]*pb.HandOver{op}, op.Also...) {
		v, err := a.current(o.VolumeId, o.Epoch)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(vs, func(x *pb.Volume) bool { return x.Id == v.Id }) {
			return nil, status.Errorf(status.Invalid, "volume %s is listed twice in a handover", v.Name)
		}
		if v.Owner != "" && op.Bind == nil {
			return nil, a.unfinished("volume", v.Name, v.Owner)
		}
		if err := cmp.Or(a.checkOpens(v, op.Host, false), a.nextEpoch(v)); err != nil {
			return nil, err
		}
		vs = append(vs, v)
	}
	res := &pb.Result{}
	if op.Bind != nil {
		bound, err := a.switchVM(op)
		if err != nil {
			return nil, err
		}
		res.Vm = bound.Vm
	}
	for _, v := range vs {
		giveUpOpen(v)
		a.reopenKept(v, op.Host)
		a.chargeForOlderWriter(v, op.Host)
		a.event("volume %s handed over from host %s to host %s, epoch %d", v.Name, v.HolderHost, op.Host, v.Epoch)
		v.HolderHost, v.HolderSession, v.AttachedUnixNs, v.Moved, v.Maintenance = op.Host, op.Session, a.now, false, false
		v.Borrowed = false
		a.attachedAt(v)
		a.dropKeyCheckForOlderWriter(v)
		a.recordWriter(v)
		put(a.kv, key(tVolume, v.Id), v)
		res.Volumes = append(res.Volumes, Leaving(a.kv, v))
	}
	res.Volume = res.Volumes[0]
	addMap(a.kv, res, op.MapApart)
	return res, nil
}

// switchVM moves the VM of a handover. A concurrent change of the VM is Invalid rather than
// Conflict, because a retry cannot succeed: a VM's revision only rises. The volumes, which are
// checked first, have not moved.
func (a *apply) switchVM(op *pb.HandOver) (*pb.Result, error) {
	if b := op.Bind; b.Host != op.Host || b.GetQueue().GetStep() != StepSwitched {
		return nil, status.Errorf(status.Invalid, "VM %s cannot move to host %q while its volumes move to host %q: this is a bug in the caller", b.Vm, b.Host, op.Host)
	}
	if vm := VMByName(a.kv, op.Bind.Vm); vm != nil && vm.Revision != op.Bind.Revision {
		return nil, status.Errorf(status.Invalid, "VM %s was changed during its migration (revision %d, not %d): it stays on its host", vm.Name, vm.Revision, op.Bind.Revision)
	}
	return a.bind(op.Bind, true)
}

// nextEpoch raises the writer epoch.
func (a *apply) nextEpoch(v *pb.Volume) error {
	if v.Epoch >= ids.MaxEpoch {
		return status.Errorf(status.TooBig, "volume %s has used all %d writer epochs: copy it to a new volume", v.Name, ids.MaxEpoch)
	}
	v.Epoch++
	return nil
}
