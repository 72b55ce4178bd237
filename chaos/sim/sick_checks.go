// This file checks the two invariants of runs with sick disks:
//
//   - After a passing fault has ended, all data is readable. A request may fail only while a replica
//     that it needs is sick or away, and the final reads of every run allow no error.
//   - A request that waits is bounded or reported. It is bounded if only one store is sick, and the
//     others are enough to continue.

package sim

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	watchEvery = 100 * time.Millisecond
	// pauseWithin bounds a wait for one sick store. A request may wait for another, and each of them for
	// a store that is only just fast enough to stay.
	pauseWithin = 5 * time.Second
	// doubtLasts is how long a replica that has lost power does not count as working. If another is missing too, the
	// engine waits that long before it goes below the minimum of in-sync replicas.
	doubtLasts = 10 * time.Second
	// reportWithin is the longest wait that the volume's health may conceal.
	reportWithin = 12 * time.Second
)

// request is a guest's pending request, to the volume or to a clone.
type request struct {
	a  *attachment
	op *volume.Op
	at time.Duration

	concealed time.Duration // the part of its wait in which the volume has reported no problem
}

// submitted records the guests' requests in an event.
func (s *sickRun) submitted(a *attachment, ev volume.Event) {
	sub, ok := ev.(*volume.Submit)
	if !ok || a.view != nil {
		return
	}
	for _, o := range sub.Ops {
		if !o.Header && o.Kind <= volume.OpFlush {
			s.requests = append(s.requests, request{a: a, op: o, at: s.w.now})
		}
	}
}

func (s *sickRun) answered(o *volume.Op) {
	s.requests = slices.DeleteFunc(s.requests, func(r request) bool { return r.op == o })
}

// sent notes that a store gets poison instead of a block that no source could read.
func (s *sickRun) sent(a *attachment, send *volume.Send) {
	if send.Req.Kind == wire.Install && slices.ContainsFunc(send.Req.Entries, func(en wire.Entry) bool { return en.Kind == wire.EntryPoison }) {
		n := s.w.nodeOf(a.e.Replica(send.Replica).Store)
		n.disk.sick.damaged = true
		s.w.reached["poison sent"]++
		s.w.note(a.g.name, "poison", func() string { return "to " + n.name + ", " + a.e.State().String() })
	}
}

// watch checks the pending requests periodically.
func (s *sickRun) watch() {
	w := s.w
	w.after(watchEvery, s.watch)
	s.noteCompaction()
	s.churn()
	if len(s.requests) > 0 && !s.redundant() {
		s.excusedAt = w.now
	}
	s.requests = slices.DeleteFunc(s.requests, func(r request) bool { return r.a.dead })
	for i := range s.requests {
		r := &s.requests[i]
		switch waited := w.now - r.at; {
		case r.a.client != nil && min(waited, w.now-s.excusedAt) > pauseWithin && r.a == w.operator.serving():
			w.violate("P7", "%s has waited for %v, although enough replicas work: %s", r.op.User, waited, w.picture())
		case waited < watchEvery:
		case reportsTrouble(r.a.e.Info()):
			w.reached["wait reported"]++
		case r.concealed < reportWithin:
			r.concealed += watchEvery
		default:
			w.violate("P7", "a request of kind %d to volume %d has waited for %v, and %s reports no problem: %s", r.op.Kind, r.a.id, waited, r.a.g.name, w.picture())
		}
	}
}

// checkOverwrites runs after the faults have ended. It checks that crowded stores answer the overwrites
// that waited for compaction. The volume would not show that, because it continues without such a store.
func (s *sickRun) checkOverwrites() {
	w := s.w
	for _, b := range w.faults.ballasts {
		if w.failed == nil && b.waits() && !w.runUntil(w.now+recoverWithin, func() bool { return !b.waits() }) {
			w.violate("P7", "%s has not answered an overwrite, although its disk has worked for %v: %s", b.n.name, recoverWithin, w.picture())
		}
	}
}

// reportsTrouble reports whether chunk/gateway would list a volume as troubled in its heartbeat.
func reportsTrouble(in volume.Info) bool {
	return in.State != volume.Serving || in.Why != "" || in.Full > 0 ||
		slices.ContainsFunc(in.Replicas, func(r volume.ReplicaInfo) bool { return r.State == "lost" })
}

// redundant reports whether the volume is served, at most one store is sick or down, and each chunk
// has enough other replicas in sync. A store that lacks space counts as sick.
func (s *sickRun) redundant() bool {
	w := s.w
	if w.operator == nil || w.operator.serving() == nil {
		return false
	}
	well := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool {
		inDoubt := n.cutAt > 0 && w.now-n.cutAt < doubtLasts
		return inDoubt || !n.up() || !n.disk.sound() || slices.ContainsFunc(w.faults.ballasts, func(b *ballast) bool { return b.n == n && !b.over })
	})
	if len(well) < len(w.nodes)-1 {
		return false
	}
	well = slices.DeleteFunc(well, func(n *node) bool { return !w.meta.member(n).GetInSync() })
	return !slices.ContainsFunc(w.meta.chunks(), func(ch *pb.Chunk) bool {
		left := slices.DeleteFunc(slices.Clone(well), func(n *node) bool { return !holds(ch, n) })
		return len(left) < volume.MinInSync(len(ch.Stores))
	})
}

// mayFail reports whether an operation may have found no readable replica of a block.
func (s *sickRun) mayFail(o *op) bool {
	w := s.w
	misread := func(n *node) bool { return n.disk.sick.badReadAt >= o.at }
	inSync := map[*node]bool{}
	away := false
	for _, r := range o.c.a.e.Info().Replicas {
		inSync[w.nodeOf(r.Store)] = r.State == "in-sync"
		away = away || r.State != "in-sync" && r.State != "gone"
	}
	if !away && !slices.ContainsFunc(w.nodes, misread) {
		return false
	}
	return slices.ContainsFunc(w.meta.chunks(), func(ch *pb.Chunk) bool {
		first := uint64(ch.Index) * chunkBytes
		return o.Off < first+chunkBytes && o.Off+o.Len > first &&
			!slices.ContainsFunc(w.nodes, func(n *node) bool { return holds(ch, n) && inSync[n] && !misread(n) && !n.disk.sick.damaged })
	})
}

// noteCompaction records which faults have met compaction.
func (s *sickRun) noteCompaction() {
	for i, n := range s.w.nodes {
		if !n.up() || n.disk.sound() {
			s.copied[i] = 0
			continue
		}
		copied := n.store.Usage().CopiedBytes
		if s.copied[i] > 0 && copied > s.copied[i] {
			s.w.reached["compaction on a sick disk"]++
		}
		s.copied[i] = copied
	}
}
