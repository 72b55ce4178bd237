// This file decides which drills may run, and keeps their scratch volumes out of the space that guests need.

package leader

import (
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// drillStoreFill is the fill level from which a store gets no further chunks of a drill. Guests may have
// written since the drill was admitted.
const drillStoreFill = 0.8

func drillRoomOn(h *pb.Host, u *pb.StoreUsage) uint64 {
	if state.TakesNothing(h) {
		return 0
	}
	s := spaceOf(u)
	return max(s.Limit*DrillPoolPercent/100, s.Live) - s.Live
}

func (w *policyView) unfinishedDrills() map[string]*pb.Task {
	drills := map[string]*pb.Task{}
	for _, s := range w.subjects {
		if id := s.record.Drill.Task; id != 0 {
			drills[state.DrillSlot(w.kv, s.policy.Tenant)] = state.TaskByID(w.kv, id)
		}
	}
	return drills
}

// needsScratch reports whether a subject's drill restores to volumes.
func (s protected) needsScratch() bool { return s.policy.Boot && s.ID.Vm != "" }

// scratchBytes estimates the space that one independent replica of each of the volumes takes at most.
func (w *policyView) scratchBytes(volumes []uint64) (sum uint64) {
	for _, id := range volumes {
		v := state.VolumeByID(w.kv, id)
		size, data := v.GetSizeBytes(), uint64(0)
		for ; v != nil; v = state.VolumeByID(w.kv, v.Origin.GetVolumeId()) {
			data += state.AllocatedBytes(v)
		}
		sum += min(size, data)
	}
	return sum
}

// scratchFits reports whether there is space to restore a point once the unfinished drills have ended.
func (w *policyView) scratchFits(point *pb.RecoveryPoint) bool {
	room := w.drillRoom
	for _, t := range w.drills {
		room += w.scratchBytes(t.OwnedVolumes)
	}
	return room > 0 && w.scratchBytes(point.Volumes) <= room
}

// dueDrills returns the drills to start now: at most one for the cluster, and one for each tenant. Each
// reserves its space until it ends.
func (w *policyView) dueDrills() (ops []*pb.SchedulePolicy) {
	busy, reserved := map[string]bool{}, uint64(0)
	for slot, t := range w.drills {
		if busy[slot] = !w.stuck(t); busy[slot] && t.Scope.GetCreates() {
			reserved += w.scratchBytes(t.Scope.ReadVolumes)
		}
	}
	var due []protected
	for _, s := range w.subjects {
		if s.selected && policy.DrillDue(s.policy, s.record, w.now) != nil {
			due = append(due, s)
		}
	}
	slices.SortStableFunc(due, func(a, b protected) int { return longestWaiting(a.record.Drill, b.record.Drill) })
	for _, s := range due {
		slot := state.DrillSlot(w.kv, s.policy.Tenant)
		if busy[slot] || w.drillBlocked(s) != "" {
			continue
		}
		op := w.planDrill(s, w.drills[slot])
		if scope := op.Task.Scope; scope.Creates {
			need := w.scratchBytes(scope.ReadVolumes)
			if reserved+need > w.drillRoom {
				continue
			}
			reserved += need
		}
		busy[slot], ops = true, append(ops, op)
	}
	return ops
}

// spareForGuests removes the stores that are too full for a volume if it belongs to a drill.
func spareForGuests(kv state.KV, v *pb.Volume, stores []StoreView) ([]StoreView, error) {
	if owningKind(kv, v) != policy.DrillKind {
		return stores, nil
	}
	if stores = slices.DeleteFunc(stores, func(s StoreView) bool { return s.Space.FillWith(0) >= drillStoreFill }); len(stores) == 0 {
		return nil, status.Errorf(status.NoSpace, "a drill may not use stores that are %.0f %% full: free or add space", 100*drillStoreFill)
	}
	return stores, nil
}

// owningKind returns the kind of the task that owns a volume, or "".
func owningKind(kv state.KV, v *pb.Volume) string {
	task, owned := strings.CutPrefix(v.Owner, state.OwnerTask+":")
	id, err := strconv.ParseUint(task, 10, 64)
	if !owned || err != nil {
		return ""
	}
	return state.TaskByID(kv, id).GetKind()
}
