package state

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// This file keeps the cluster's time. Deadlines that destroy data wait for measured time to elapse,
// never for a wall-clock time.
//
// Cluster time advances by the intervals that leaders measure between commands. It never goes back,
// and it stops while no node runs. The cluster's wall-clock time is cluster time plus an offset,
// which the leader adjusts when a majority of the metadata nodes agrees on a different time. All
// pending deadlines move with the offset, so they show the right date and last as long as promised,
// whatever the clocks do.
//
// Before state version 6, cluster time was the highest wall-clock time that any leader had
// reported.

const (
	clockSlackNs   = int64(time.Minute)    // how far the clock may have been ahead without harm
	migratedUndoNs = int64(24 * time.Hour) // minimum undo period for a shrink from before version 6
)

var (
	timeKey   = key(tMeta, "time")
	offsetKey = key(tMeta, "offset")
)

// Clock returns cluster time as of the last command, in nanoseconds.
func Clock(kv KV) int64 { return int64(u64(kv.Get(timeKey))) }

// Offset returns the cluster's wall-clock time minus cluster time, in nanoseconds.
func Offset(kv KV) int64 { return int64(u64(kv.Get(offsetKey))) }

// Measures reports whether deadlines wait for measured time.
func Measures(kv KV) bool { return FormatOf(kv) >= 6 }

// clocks advances cluster time to a command's timestamp, and returns cluster time and wall-clock
// time.
func clocks(kv KV, cmd *pb.Command) (clock, now int64) {
	told := cmd.TimeUnixNs
	if Measures(kv) {
		told = cmd.ClockNs
	}
	clock = max(told, Clock(kv))
	kv.Set(timeKey, put64(uint64(clock)))
	return clock, clock + Offset(kv)
}

// markOutOfSync records when a member went out of sync.
func (a *apply) markOutOfSync(v *pb.Volume, m *pb.Member) {
	a.noteAbsence(v, m)
	m.OutUnixNs, m.Late = a.now, nil
	if Measures(a.kv) {
		m.OutClockNs = a.clock
	}
}

// attachedAt records the cluster time of an attach, from which the new writer computes how long
// members have been out of sync.
func (a *apply) attachedAt(v *pb.Volume) {
	if Measures(a.kv) {
		v.AttachedClockNs = a.clock
	}
}

// setOffset changes the cluster's wall-clock time. The validity of join tokens can only get
// shorter: for credentials, expiring early is the safe error.
func (a *apply) setOffset(to int64) {
	by := to - Offset(a.kv)
	if !Measures(a.kv) || by == 0 {
		return
	}
	a.kv.Set(offsetKey, put64(uint64(to)))
	a.now += by
	a.redate(func(v *pb.Volume, _ bool) {
		v.PurgeUnixNs, v.UndoUnixNs = shiftDate(v.PurgeUnixNs, by), shiftDate(v.UndoUnixNs, by)
	})
	a.redateRollbacks(by)
	a.redateMaintenances(by)
	for _, t := range Tokens(a.kv) {
		t.UntilUnixNs += min(by, 0)
		put(a.kv, key(tToken, t.SecretSha256), t)
	}
	if d := time.Duration(by); d.Abs() >= time.Minute {
		a.event("cluster time adjusted by %v to match a majority of the metadata nodes; pending deadlines keep their duration", d.Round(time.Second))
	}
}

// shiftDate returns date + by. A date of 0 means unset and stays 0.
func shiftDate(date, by int64) int64 {
	if date == 0 {
		return 0
	}
	return max(date+by, dueAtOnceNs+1)
}

// beginMeasuring restarts every pending deadline in full, because the clock that it was computed
// from may have been wrong. If that clock was ahead, join tokens would be valid for too long, so
// they are revoked.
func (a *apply) beginMeasuring() {
	a.redate(func(v *pb.Volume, begun bool) {
		if v.DeletedUnixNs > 0 && !begun {
			v.PurgeUnixNs = a.now + v.PurgeUnixNs - v.DeletedUnixNs
		}
		if v.ShrunkFrom > 0 && v.UndoUnixNs > a.now {
			v.UndoUnixNs = max(v.UndoUnixNs, a.now+migratedUndoNs)
		}
	})
	if a.now <= a.told+clockSlackNs {
		return
	}
	for _, t := range Tokens(a.kv) {
		a.kv.Delete(key(tToken, t.SecretSha256))
		a.event("join token %x expired because the cluster's clock was ahead", t.SecretSha256[:4])
	}
}

// redate lets fn change the deadlines of every volume that has any. begun reports whether the
// volume's purge has started.
func (a *apply) redate(fn func(v *pb.Volume, begun bool)) {
	dates := map[uint64][]int64{}
	var volumes []uint64 // in the same order on every node
	a.kv.Scan(key(tDue), nil, func(k, _ []byte) bool {
		id := u64(k[9:])
		if dates[id] == nil {
			volumes = append(volumes, id)
		}
		dates[id] = append(dates[id], int64(u64(k[1:])))
		return true
	})
	for _, id := range volumes {
		v := VolumeByID(a.kv, id)
		if v == nil {
			continue // housekeeping removes the entry
		}
		purge, undo := v.PurgeUnixNs, v.UndoUnixNs
		fn(v, slices.Contains(dates[id], dueAtOnceNs))
		for _, at := range dates[id] {
			if at != dueAtOnceNs {
				a.kv.Delete(key(tDue, uint64(at), id))
			}
		}
		for _, at := range dates[id] {
			switch at {
			case dueAtOnceNs:
			case purge:
				a.kv.Set(key(tDue, uint64(v.PurgeUnixNs), id), []byte{})
			case undo:
				a.kv.Set(key(tDue, uint64(v.UndoUnixNs), id), []byte{})
			}
		}
		put(a.kv, key(tVolume, id), v)
	}
}
