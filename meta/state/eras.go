// This file divides the log into eras, so that any later state can tell whether it descends from a given one.
//
// An era ends when another process leads. Metadata that returns to a snapshot of its disks is restarted,
// so the era of the snapshot permanently ends at the snapshot. A store that has seen more of that era, or an
// era that the list lacks, therefore proves the revert however late it returns. Indexes of the log, epochs and
// revisions cannot do that, because the reverted metadata catches up with them. PostgreSQL's timelines work
// alike.
//
// No crash or election can give such a proof: stores learn moments only from queries, which see committed
// states, and Raft keeps those.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// RevertFormat is the state version from which the metadata has eras, and adopts the stores' records.
	RevertFormat = 9

	keptEras = 1024

	// Each era leaves at least this many chunk IDs unused, and at most twice as many. No record shows a store's last
	// chunks before a crash. After a revert their IDs are among the unused ones, which the counter cannot overtake.
	skippedChunks = 1 << 20
)

var (
	eraKey  = key(tMeta, "era")  // the current era (8), and the Command.leader_run that began it (8)
	erasKey = key(tMeta, "eras") // pb.Eras
)

// Now returns the moment of a state, or nil before the first era.
func Now(kv KV) *pb.Moment {
	era := u64(kv.Get(eraKey))
	if era == 0 {
		return nil
	}
	return &pb.Moment{Era: era, ClockNs: Clock(kv)}
}

// ErasOf returns the eras up to the moment of a state, or nil before the first.
func ErasOf(kv KV) *pb.Eras {
	e := one[pb.Eras](kv, erasKey)
	if e != nil {
		last := e.Eras[len(e.Eras)-1]
		last.EndClockNs, last.LastVolume = Clock(kv), u64(kv.Get(key(tMeta, "volume")))
	}
	return e
}

// MomentLost reports whether a moment belongs to a history that the metadata has lost. The moment must have been
// learned before e was read.
func MomentLost(e *pb.Eras, m *pb.Moment) bool {
	if m.GetEra() <= e.GetDropped() {
		return false
	}
	i, found := slices.BinarySearchFunc(e.GetEras(), m.Era, func(x *pb.Era, id uint64) int { return cmp.Compare(x.Id, id) })
	return !found || m.ClockNs > e.Eras[i].EndClockNs
}

// followLeader begins an era with the first command of another process. It runs before the command has moved the clock.
func followLeader(kv KV, cmd *pb.Command) {
	if cmd.LeaderRun == 0 {
		return
	}
	if b := kv.Get(eraKey); b != nil && u64(b[8:]) == cmd.LeaderRun || FormatOf(kv) < RevertFormat {
		return
	}
	beginEra(kv, cmd, 0)
}

// beginEra ends the current era. The next one's ID exceeds above.
func beginEra(kv KV, cmd *pb.Command, above uint64) {
	// The random part tells two histories apart even if their clocks are equal, or behind.
	id := max(uint64(max(cmd.TimeUnixNs, 0)), u64(kv.Get(eraKey)), above) + 1 + cmd.LeaderRun%(1<<24)
	e := ErasOf(kv)
	if e == nil {
		e = &pb.Eras{}
	} else {
		skipChunks(kv, skippedChunks+cmd.LeaderRun%skippedChunks)
	}
	if e.Eras = append(e.Eras, &pb.Era{Id: id}); len(e.Eras) > keptEras {
		e.Dropped, e.Eras = e.Eras[0].Id, e.Eras[1:]
	}
	put(kv, erasKey, e)
	kv.Set(eraKey, append(put64(id), put64(cmd.LeaderRun)...))
}

func skipChunks(kv KV, n uint64) {
	if earlier := idRanges(kv, "skipped"); len(earlier) >= keptEras {
		kv.Delete(key(tMeta, "skipped", earlier[0][0]))
	}
	from := u64(kv.Get(key(tMeta, "chunk")))
	kv.Set(key(tMeta, "skipped", from), put64(from+n))
	kv.Set(key(tMeta, "chunk"), put64(from+n))
}

// settleEras is part of closing the volumes. What stores know of earlier eras is then expected, and left to the survey.
func (a *apply) settleEras() {
	if e := ErasOf(a.kv); e != nil && FormatOf(a.kv) >= RevertFormat {
		e.Settled = Now(a.kv).Era
		put(a.kv, erasKey, e)
		for _, skipped := range idRanges(a.kv, "skipped") {
			a.kv.Delete(key(tMeta, "skipped", skipped[0]))
		}
	}
}
