// This file implements the Housekeeping command, with which the leader processes deadlines and
// makes its own changes.

package state

import (
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// NextDue returns the earliest deadline for Housekeeping in the cluster's wall-clock time, or 0 if
// there is none.
func NextDue(kv KV) (unixNs int64) {
	kv.Scan(key(tDue), nil, func(k, _ []byte) bool {
		unixNs = int64(u64(k[1:]))
		return false
	})
	return unixNs
}

// Late returns how long the oldest deadline has been overdue. A purge in progress does not count.
func Late(kv KV, today int64) (late time.Duration) {
	kv.Scan(key(tDue), key(tDue, uint64(dueAtOnceNs+1)), func(k, _ []byte) bool {
		late = max(0, time.Duration(today-int64(u64(k[1:]))))
		return false
	})
	return late
}

// housekeeping does a bounded part of the work that is due. It is not a client command: it has no
// sequence number, and applying it twice does the next part.
func (a *apply) housekeeping(op *pb.Housekeeping) (*pb.Result, error) {
	a.raiseFormat(op.Format)
	a.takeUUID(op.ClusterUuid)
	if op.Tiebreaker {
		a.noteTiebreaker()
	}
	if len(op.Marks) > 0 {
		return a.markStores(op.Marks)
	}
	switch {
	case len(op.ReleaseLayers) > 0:
		return a.releaseLayers(op.ReleaseLayers)
	case len(op.Outages) > 0:
		return a.recordOutages(op.Outages)
	case len(op.Comparisons) > 0:
		return a.recordComparisons(op.Comparisons)
	case len(op.Relocated) > 0:
		return a.endRelocations(op.Relocated)
	case op.Join != nil:
		return a.admit(op.Join)
	case op.ChangeKey != nil:
		return a.changeKey(op.ChangeKey)
	}
	a.moreCopies(op.MoreCopies)
	if op.OffsetNs != nil {
		a.setOffset(*op.OffsetNs)
	}
	if op.Restored > 0 {
		a.beginRestored(op.Restored)
	}
	a.adoptTrust(op.Adopt)
	if op.CloseKeys {
		a.revokeExpiredKeys()
	}
	if op.Expel != "" {
		a.expel(op.Expel)
	}
	if op.Expel != "" || op.CloseKeys || op.Adopt != nil || op.Restored > 0 || op.Audit || op.Format > 0 || op.OffsetNs != nil || len(op.MoreCopies) > 0 {
		return &pb.Result{}, nil
	}
	var due []byte
	a.kv.Scan(key(tDue), nil, func(k, _ []byte) bool {
		if int64(u64(k[1:])) <= a.now {
			due = append(due, k...)
		}
		return false
	})
	if due == nil {
		return &pb.Result{}, nil
	}
	v := VolumeByID(a.kv, u64(due[9:]))
	a.onBehalfOf = v.GetTenant()
	a.expireRollbacks(v)
	switch {
	case u64(due[9:]) == 0: // a deadline of hosts, not of a volume
		a.kv.Delete(due)
		a.endMaintenances()
	case a.postpone(v, due):
	case v != nil && v.DeletedUnixNs > 0 && v.PurgeUnixNs <= a.now:
		if a.awaitClones(v, due) {
			break
		}
		if len(due) > 0 && u64(due[1:]) != uint64(dueAtOnceNs) {
			a.kv.Delete(due)
			a.event("volume %s, deleted %s, is purged: its retention period has expired", v.Name, stamp(v.DeletedUnixNs))
		}
		a.purgeSome(v)
	case v != nil && v.DeletedUnixNs == 0 && v.ShrunkFrom > 0 && v.UndoUnixNs <= a.now:
		a.cutSome(v, due)
	default: // the volume was undeleted, or the deadline has moved
		a.kv.Delete(due)
	}
	return &pb.Result{}, nil
}
