// This file implements the registration, retirement and removal of stores.

package state

import (
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Store classes. New chunks go to fast stores, and cold chunks to slow ones.
const (
	ClassFast = "fast"
	ClassSlow = "slow"
)

// PoolNotice, PoolWarning and PoolCritical are the pool usage thresholds, in percent, at which
// administrators are alerted.
const PoolNotice, PoolWarning, PoolCritical = 75, 85, 95

// ClassOf returns a store's class.
func ClassOf(s *pb.Store) string {
	if s.GetClass() == "" {
		return ClassFast
	}
	return s.Class
}

// retireStore takes a store out of service, or returns it to service. The holders of its volumes
// move its chunks, and `cairn store show` reports how many are left.
func (a *apply) retireStore(op *pb.RetireStore) (*pb.Result, error) {
	s := StoreByID(a.kv, op.Store)
	if s == nil {
		return nil, status.Errorf(status.NotFound, "there is no store %x: `cairn store ls` lists them", op.Store)
	}
	if op.AcceptLoss {
		return a.acceptStoreLoss(s)
	}
	if op.Retired && len(op.Successor) > 0 {
		return a.replaceStore(s, op.Successor)
	}
	if s.Retired == op.Retired {
		return &pb.Result{}, nil
	}
	s.Retired, s.Successor = op.Retired, nil
	if FormatOf(a.kv) >= dataLossFormat {
		s.LossAccepted = false
	}
	a.setStore(s.Id, s)
	if s.Retired {
		a.event("store %x on host %s retired: its replicas will move to other stores", s.Id[:4], s.Host)
	} else {
		a.event("store %x on host %s is in service again", s.Id[:4], s.Host)
	}
	return &pb.Result{}, nil
}

// acceptStoreLoss retires a store, and lets its replicas move without the blocks that it cannot read.
// A replacement keeps its successor.
func (a *apply) acceptStoreLoss(s *pb.Store) (*pb.Result, error) {
	if a.notAdmin {
		return nil, status.Errorf(status.Permission, "only an administrator can accept the loss of data on store %x", s.Id[:4])
	}
	if !s.Retired || !s.LossAccepted {
		s.Retired, s.LossAccepted = true, true
		a.setStore(s.Id, s)
		a.event("store %x on host %s retired, and the loss of the blocks that no replica can read is accepted", s.Id[:4], s.Host)
	}
	return &pb.Result{}, nil
}

// removeStore removes an empty store. Its orphans stay recorded, so that it deletes them if its
// disk ever comes back.
func (a *apply) removeStore(op *pb.RemoveStore) (*pb.Result, error) {
	s := StoreByID(a.kv, op.Store)
	if s == nil {
		return nil, status.Errorf(status.NotFound, "there is no store %x: `cairn store ls` lists them", op.Store)
	}
	if !s.Retired {
		return nil, status.Errorf(status.Conflict, "store %x on host %s is in service: run `cairn store drain %x` first, and wait until its replicas have moved", s.Id[:4], s.Host, s.Id[:4])
	}
	if user := a.userOf(s.Id); user != nil {
		return nil, status.Errorf(status.Held, "store %x on host %s still has a replica of volume %s: %s", s.Id[:4], s.Host, user.Name,
			a.moveAdvice(user, "it moves automatically if another store has free space"))
	}
	a.setStore(s.Id, nil)
	a.event("store %x of host %s removed", s.Id[:4], s.Host)
	return &pb.Result{}, nil
}

// moveAdvice says how to get a volume's replica off a store. usual applies if it can move.
func (a *apply) moveAdvice(v *pb.Volume, usual string) string {
	if v.DeletedUnixNs == 0 {
		return usual
	}
	if FormatOf(a.kv) >= OutageFormat {
		return usual + "; that volume is deleted, so you can also run `cairn volume purge " + v.Name + "`"
	}
	return "that volume is deleted, so its replicas do not move: undelete it, or run `cairn volume purge " + v.Name + "`"
}

// usersOf lists the volumes that have a store as a member.
func usersOf(kv KV, store []byte) (volumes []uint64) {
	kv.Scan(key(tUse, store), nil, func(k, _ []byte) bool {
		volumes = append(volumes, u64(k[17:]))
		return true
	})
	return volumes
}

// eachUser applies fn to a store's member record in every volume that has one. fn reports whether
// it changed the membership, which raises the volume's revision.
func (a *apply) eachUser(store []byte, fn func(*pb.Volume, *pb.Member) bool) {
	for _, id := range usersOf(a.kv, store) {
		v := VolumeByID(a.kv, id)
		if m := member(v, store); m != nil {
			if fn(v, m) {
				v.Revision++
			}
			put(a.kv, key(tVolume, id), v)
		}
	}
}

func (a *apply) registerStore(op *pb.RegisterStore) (*pb.Result, error) {
	s := op.GetStore()
	if len(s.GetId()) != 16 {
		return nil, status.Errorf(status.Invalid, "a store id must be 16 bytes, not %d", len(s.GetId()))
	}
	h := HostByName(a.kv, s.Host)
	if h == nil {
		return nil, status.Errorf(status.NotFound, "host %q is not registered: register the host before its stores", s.Host)
	}
	if s.Class != "" && s.Class != ClassFast && s.Class != ClassSlow {
		return nil, status.Errorf(status.Invalid, "store %x cannot be of class %q: use %s or %s", s.Id[:4], s.Class, ClassFast, ClassSlow)
	}
	old := StoreByID(a.kv, s.Id)
	if err := a.maybeOlder(old, op); err != nil {
		return nil, err
	}
	a.newRun(op)
	s = proto.Clone(s).(*pb.Store)
	s.Retired = old.GetRetired() // set by an administrator, not by the host
	if FormatOf(a.kv) >= 7 {
		s.Disk, s.Successor = old.GetDisk(), old.GetSuccessor()
	}
	if FormatOf(a.kv) >= dataLossFormat {
		s.LossAccepted = old.GetLossAccepted()
	}
	a.setStore(s.Id, s)
	switch {
	case old == nil:
		a.event("store %x joined on host %s with a capacity of %s", s.Id[:4], s.Host, ids.FormatSize(s.CapacityBytes))
	case old.Incarnation != s.Incarnation:
		why := "came back"
		if op.Older {
			why = "may have been restored from an older copy, and came back"
		}
		a.event("store %x %s with a new incarnation: all its replicas are out of sync", s.Id[:4], why)
		// This applies even to a last replica: marking a different disk as in sync would promote
		// whatever data it holds.
		a.eachUser(s.Id, func(v *pb.Volume, m *pb.Member) bool {
			was := m.InSync
			if was {
				a.markOutOfSync(v, m)
			}
			m.Host, m.DataAddr, m.InSync = s.Host, h.DataAddr, false
			m.Older = m.Older || op.Older
			return was
		})
	case old.Host != s.Host:
		a.eachUser(s.Id, func(_ *pb.Volume, m *pb.Member) bool { m.Host, m.DataAddr = s.Host, h.DataAddr; return false })
	}
	a.checkReplicaMarks(op)
	if old != nil && ClassOf(old) != ClassOf(s) {
		a.event("store %x on host %s is now of class %s", s.Id[:4], s.Host, ClassOf(s))
	}
	return &pb.Result{}, nil
}
