// This file reports replicas that have, or may have, flushed writes which their volume lacks.

package health

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// StateDiverged is the state of a member that is kept out of sync until an operator decides.
const StateDiverged = "diverged"

// noteLate marks the diverged members, and lists the awaited ones that the volume no longer needs.
func (w *Volume) noteLate(v *pb.Volume) {
	w.awaited = nil
	for i, m := range v.Members[:min(len(v.Members), len(w.Members))] {
		if state.Diverged(m) {
			w.Members[i].State = StateDiverged
		} else if state.Awaited(m) && v.Health.GetReplicasLeft() >= v.Replicas {
			w.awaited = append(w.awaited, w.Members[i].Store)
		}
	}
}

// keptLate reports whether lateHealth explains why a member is out of sync.
func (w *Volume) keptLate(m Member) bool {
	return m.State == StateDiverged || slices.Contains(w.awaited, m.Store)
}

func lateHealth(v Volume) []Finding {
	out := divergedHealth(v)
	for _, m := range v.Members {
		if slices.Contains(v.awaited, m.Store) {
			out = append(out, Finding{Code: "replica-awaited", Severity: Warning, Since: m.OutSince,
				What:  fmt.Sprintf("volume %s has all its replicas again, and also keeps the one in store %s on %s", v.Name, m.Store[:8], m.Host),
				Means: "the volume went on without that replica, which may have flushed writes that it lacks; the space of older snapshots is not freed meanwhile",
				Next:  fmt.Sprintf("the replica is examined when its store is back; if that is permanently lost, run `cairn store drain %s`", m.Store[:8])})
		}
	}
	return out
}

func divergedHealth(v Volume) []Finding {
	var kept []string
	for _, m := range v.Members {
		if m.State == StateDiverged {
			kept = append(kept, fmt.Sprintf("%s on %s", m.Store[:min(8, len(m.Store))], m.Host))
		}
	}
	if len(kept) == 0 {
		return nil
	}
	return []Finding{{Code: "replica-diverged", Severity: Critical,
		What:  fmt.Sprintf("volume %s lacks flushed writes that only a diverged replica has (%s)", v.Name, units.Some(kept)),
		Means: "the volume went on without those writes; both sides are kept, and that replica does not resync until you decide",
		Next: fmt.Sprintf("to get the writes back, stop the volume's clients, detach it, and run `cairn volume recover %s`, which first reports what that would lose; "+
			"to give them up, run `cairn volume recover %[1]s --discard-diverged`", v.Name)}}
}

// divergedVersion is the first state version that records a diverged replica.
const divergedVersion = 9

// adviseFinish adds the step that comes first to a volume's findings, if the metadata cannot record a divergence yet.
// Only the host of an attached volume then reports one.
func adviseFinish(findings []Finding, v Volume, away map[string]offlineStore, version uint32) {
	if version == 0 || version >= divergedVersion {
		return
	}
	suspect := slices.ContainsFunc(v.Members, func(m Member) bool {
		_, gone := away[m.Store]
		return m.State == "out" && !gone
	})
	steps := fmt.Sprintf("upgrade any remaining machines with `cairn upgrade --skip-resync %s --exec COMMAND`, and run `cairn upgrade finish`", v.Name)
	for i, f := range findings {
		switch {
		case f.Code == "replica-diverged":
			findings[i].Next = "first " + steps + "; a minute later, " + f.Next
		case suspect && (f.Code == "replicas-missing" || f.Code == "last-replica"):
			findings[i].Next += "; a replica that never resyncs may have flushed writes that the volume lacks: " + steps + "; `cairn status` then shows your choices"
		}
	}
}
