package volume

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// attach holds the state of an attach, which leads from a committed epoch to serving:
//
//	seal → exclude unreachable members → reconcile writes above the durable
//	version → flush → settle → serve
//
// Any failure restarts the attach at the seal phase. That is safe because no client I/O has been
// served yet.
type attach struct {
	phase     attachPhase
	started   time.Duration
	decided   uint64     // suspicion number at which it was decided to exclude the unreachable members; 0: not yet
	try       int        // distinguishes the replies of this attempt from those of earlier ones
	pending   int        // outstanding replies or transfers of the current phase
	planLimit int        // entries
	bounced   []*replica // members that were reconnected because they were late
	sick      []*replica // sealed members that this attempt goes on without

	timeouts map[*replica]int // reconnects of members that it waits for

	reconciliation // of this attempt
}

type attachPhase uint8

const (
	attachSeal attachPhase = iota
	attachExclude
	attachList
	attachCopy
	attachFlush
	attachSettle
)

func (e *Engine) beginAttach() {
	e.state = Attaching
	e.alloc.pieces = map[ids.ChunkIndex][]piece{}
	e.attach = &attach{started: e.now, planLimit: plannedEntries, timeouts: map[*replica]int{}}
}

// stepAttach advances the attach as far as possible.
func (e *Engine) stepAttach() {
	a := e.attach
	if a.phase != attachSeal || e.metaBusy() {
		return
	}
	if e.lossUnrecorded() {
		e.change(&pb.MemberChange{LosesUnflushed: true})
		return
	}
	var reached, unreached []*replica
	allLost := true
	for _, r := range e.replicas {
		switch {
		case !r.inSync:
		case r.up && r.sealed && !r.excluding:
			reached = append(reached, r)
		default:
			unreached = append(unreached, r)
			allLost = allLost && (r.lost || r.excluding)
		}
	}
	if len(unreached) == 0 {
		e.giveUpAt = 0
		e.beginReconcile(reached)
		return
	}
	if why := e.insufficient(len(reached)); why != "" {
		e.why = why
		return
	}
	if (allLost || e.now-a.started >= e.sealWait(unreached)) && e.confirmAlive(reached) {
		a.phase, a.decided = attachExclude, 0
		e.commitExclusion(unreached)
	}
}

// sealWait returns how long the attach waits for members once it has enough. If the others' disks are
// slow too, those that are connected get longer.
func (e *Engine) sealWait(unreached []*replica) time.Duration {
	wait := e.cfg.SealWait
	for _, r := range unreached {
		if r.up && !r.excluding {
			wait = max(wait, min(e.patience(r), reportWaitAfter))
		}
	}
	return wait
}

// confirmAlive reports whether every reached member has replied to a request sent after the
// decision to continue without the others (see mayPropose). A member that does not reply loses its
// link, and the decision is made again.
func (e *Engine) confirmAlive(reached []*replica) bool {
	a := e.attach
	if a.decided == 0 {
		a.decided = e.newSuspicion()
	}
	all := true
	for _, r := range reached {
		if !e.answeredSince(r, a.decided) {
			e.ping(r)
			all = false
		}
	}
	return all
}

// insufficient returns the reason why the sealed members are not enough to serve, or "". Every
// chunk needs all acknowledged writes: either from one replica that has lost nothing since the
// durable version, or from all of its in-sync replicas together. If a replica stays missing, the
// flushed writes have to do (power_cut.go).
func (e *Engine) insufficient(reached int) string {
	if reached == 0 {
		e.giveUpAt = 0
		return "waiting for a replica: none is reachable"
	}
	var lacking []*layout
	for _, l := range e.layoutsInUse() {
		whole, all := false, true
		for pos, r := range l.replicas {
			if l.backfills[pos] != nil {
				continue
			}
			sealed := r.inSync && r.up && r.sealed && !r.excluding
			whole = whole || (sealed && r.intact)
			all = all && (!r.inSync || sealed)
		}
		if !whole && !all && !e.flushedSuffices(l) {
			lacking = append(lacking, l)
		}
	}
	if l := e.stillAwaited(lacking, (*replica).readable); l != nil {
		return fmt.Sprintf("waiting for a replica that has all writes to chunk %d", e.firstChunkWith(l).index)
	}
	return ""
}

// MayHaveLostWrites reports whether the attach has found a chunk all of whose replicas had lost
// power. Writes that an earlier epoch acknowledged, but did not flush, may then be missing.
func (e *Engine) MayHaveLostWrites() bool { return e.noneIntact }

// noteLostWrites must precede the first Settle, which makes the members intact again.
func (e *Engine) noteLostWrites() {
	for _, l := range e.layoutsInUse() {
		some, whole := false, false
		for pos, r := range l.replicas {
			if l.backfills[pos] == nil && slices.Contains(e.attach.members, r) {
				some, whole = true, whole || r.intact
			}
		}
		e.noneIntact = e.noneIntact || some && !whole
	}
}

// attachFailed restarts the attach at the seal phase. The caller has checked that the reply belongs
// to the current attempt.
func (e *Engine) attachFailed(r *replica, rep *wire.Reply) {
	e.attach.phase = attachSeal
	if rep.Status != status.Unavailable {
		e.exclude(r, rep.Err().Error())
	}
}

// flushAttach makes the reconciled state durable on all members, and only then sends them the new
// durable version. If one member logged that version before all were durable, the next attach would
// not see what the others lack.
func (e *Engine) flushAttach() {
	if e.noteLostWrites(); e.lossUnrecorded() {
		e.attach.phase = attachSeal
		return
	}
	e.attach.phase = attachFlush
	e.tellLayers()
	e.askAll(wire.Request{Kind: wire.Flush, Durable: e.attach.durable}, attachFlush, func() {
		durable := ids.MakeVersion(e.epoch, 0)
		e.attach.phase = attachSettle
		e.askAll(wire.Request{Kind: wire.Settle, Durable: durable}, attachSettle, func() { e.serve(durable) })
	})
}

// askAll sends the same request to every member and calls then once all have replied OK.
func (e *Engine) askAll(q wire.Request, phase attachPhase, then func()) {
	a, try := e.attach, e.attach.try
	a.pending = len(a.members)
	if a.pending == 0 {
		then()
		return
	}
	for _, r := range a.members {
		e.call(r, &wire.Request{Kind: q.Kind, Durable: q.Durable}, func(rep *wire.Reply) {
			if e.attach != a || a.try != try || a.phase != phase {
				return
			}
			if rep.Status != status.OK {
				e.attachFailed(r, rep)
				return
			}
			if q.Kind == wire.Settle {
				r.intact, r.settled = true, q.Durable
			}
			if a.pending--; a.pending == 0 {
				then()
			}
		})
	}
}

// serve ends the attach and admits the operations that were waiting.
func (e *Engine) serve(durable ids.Version) {
	e.durable = durable
	e.state, e.why, e.attach = Serving, "", nil
	e.flush.lastAt = e.now
	for _, r := range e.replicas {
		if r.inSync && r.up && r.sealed {
			e.resume(r)
		}
	}
	e.admitAll(e.waiting.takeAll())
}
