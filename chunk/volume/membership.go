// This file changes a volume's membership: it excludes and adds members through metadata commits.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// memberState tracks the membership change being committed. Only one is in flight at a time,
// because each is a compare-and-set on the revision. That also makes an unknown outcome harmless:
// the next change at the same revision either supersedes the earlier one or finds that it happened.
type memberState struct {
	call       *MetaCall
	excluding  []*replica
	adding     *replica
	relocating []*backfill
	marksDue   bool          // metadata needs the marks of a repair (log_marks.go)
	after      time.Duration // earliest time of the next call
	refused    *replica      // its addition met a conflict; the next update decides
	update     *pb.Volume    // metadata update, applied once no call is in flight
}

// metaBusy reports whether a command is in flight or the last one has just failed.
func (e *Engine) metaBusy() bool {
	return e.member.call != nil || e.alloc.call != nil || e.hand != nil && e.hand.call != nil || e.now < e.member.after
}

// holdMeta delays the retry of a failed command. After a conflict the gateway delivers an update,
// which ends the delay.
func (e *Engine) holdMeta(k status.Kind) {
	e.member.after = e.now + metaRetry
	if k == status.Conflict {
		e.member.after = e.now + 5*metaRetry
	}
}

// applyUpdate applies the pending metadata update, unless a command is in flight whose outcome the
// update might include.
func (e *Engine) applyUpdate() {
	v := e.member.update
	if v == nil || e.member.call != nil || e.alloc.call != nil {
		return
	}
	e.member.update = nil
	refused := e.member.refused
	e.member.refused = nil
	if v.Revision > e.revision {
		e.member.after = e.now
		e.adoptMembers(v)
		return
	}
	e.member.after = min(e.member.after, e.now+metaRetry) // nothing has changed, so do not retry at once
	if refused != nil && v.Revision == e.revision && refused.join != nil {
		e.abortJoin(refused, "metadata refused to add the replica")
	}
}

// MinInSync returns the number of in-sync replicas that a serving gateway always keeps for a chunk
// with n replicas.
func MinInSync(n int) int { return [...]int{0, 1, 1, 2, 2, 3}[min(n, 5)] }

// minInSync is MinInSync for a chunk of a volume with this replica count. Surplus replicas do not raise it.
func (l *layout) minInSync(copies int) int { return MinInSync(min(l.count(), copies)) }

func (e *Engine) inCall(r *replica) bool { return slices.Contains(e.member.excluding, r) }

// exclude schedules a replica's exclusion. The replica stays required until the commit, so nothing
// is acknowledged without it before then.
func (e *Engine) exclude(r *replica, why string) {
	if !r.inSync || r.excluding {
		return
	}
	r.excluding, r.why, r.bouncedAt, r.suspected = true, why, e.now, e.newSuspicion()
}

// startChange commits the pending changes: exclusions first, then one addition. A joiner that
// failed while its addition was unresolved is excluded like a member.
func (e *Engine) startChange() {
	due := e.member.marksDue || slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.join != nil || r.excluding })
	if !due || e.metaBusy() || e.state == Attaching {
		return
	}
	var out []*replica
	for _, r := range e.replicas {
		if (r.join != nil && r.join.dead || r.excluding) && e.mayPropose(append(out, r)) {
			out = append(out, r)
		}
	}
	if len(out) > 0 {
		e.commitExclusion(out)
		return
	}
	if e.reportDiverged() {
		return
	}
	for _, r := range e.replicas {
		if r.join != nil && r.join.phase == joinAdd {
			e.member.adding, r.join.asked = r, true
			e.change(&pb.MemberChange{Add: r.store[:], AddIncarnation: uint64(r.incarnation)})
			return
		}
	}
	if e.member.marksDue && e.state == Serving {
		e.member.marksDue = false
		e.change(&pb.MemberChange{})
	}
}

// mayPropose reports whether the replicas in out may be excluded now. Those that stay must have
// replied to a request sent after the last replica in out was suspected. A machine that loses power
// sends no notice and looks healthy until it misses a ping, while a replica suspected for a lesser
// reason may be the only one left with all writes. Replicas not known to be alive are pinged.
func (e *Engine) mayPropose(out []*replica) bool {
	if !e.enough(out, (*replica).readable) {
		return false
	}
	since := uint64(0)
	for _, r := range out {
		since = max(since, r.suspected)
	}
	if e.enough(out, func(r *replica) bool { return r.readable() && e.answeredSince(r, since) }) {
		return true
	}
	for _, r := range e.replicas {
		if r.readable() && !slices.Contains(out, r) && !e.answeredSince(r, since) {
			e.ping(r)
		}
	}
	return false
}

// newSuspicion returns the next suspicion number. A counter is used instead of the time, because a
// request with the same timestamp may have been sent before the suspicion.
func (e *Engine) newSuspicion() uint64 {
	e.suspicions++
	return e.suspicions
}

// answeredSince reports whether r has recently replied, and to a request sent after the given
// suspicion.
func (e *Engine) answeredSince(r *replica, doubt uint64) bool {
	return r.alive >= doubt && e.now-r.lastReply < e.cfg.Stall/4
}

// mayExclude reports whether the rules allow excluding out, as far as the engine knows.
func (e *Engine) mayExclude(out []*replica) bool { return e.enough(out, (*replica).readable) }

// enough reports whether, without out, every chunk keeps MinInSync serving replicas and the volume
// keeps a serving member. Only serving replicas count, because one that is offline may return
// without writes that only the replicas in out still have. Besides mustResync, there is one exception. Replicas in
// doubt must be excluded one after the other, so those that stay for now count too, provided that
// one replica serves; an attach would not rely on them either.
func (e *Engine) enough(out []*replica, good func(*replica) bool) bool {
	doubtful := !slices.ContainsFunc(out, func(r *replica) bool { return !r.doubt })
	serves := func(r *replica) bool { return good(r) && !slices.Contains(out, r) }
	if !slices.ContainsFunc(e.replicas, serves) {
		return false
	}
	for _, l := range e.layoutsInUse() {
		left, whole, hit := 0, 0, false
		for pos, r := range l.replicas {
			gone := slices.Contains(out, r)
			switch {
			case l.backfills[pos] != nil:
			case gone:
				hit = hit || r.inSync
			case serves(r):
				left++
				whole++
			case doubtful && r.inSync && r.doubt:
				left++
			}
		}
		if hit && (left < l.minInSync(e.copies) && !e.mustResync(out) || whole == 0) {
			return false
		}
	}
	return true
}

func (e *Engine) commitExclusion(out []*replica) {
	m := &pb.MemberChange{Floor: uint64(e.durable), LosesUnflushed: e.losesUnflushed(out)}
	for _, r := range out {
		m.Exclude = append(m.Exclude, r.store[:])
	}
	if m.LosesUnflushed {
		m.ResumedFrom = uint64(resumesFrom(slices.DeleteFunc(slices.Clone(e.replicas), func(r *replica) bool { return !r.inSync || slices.Contains(out, r) })))
	}
	must(slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.inSync && !slices.Contains(out, r) }), "excluding every in-sync member")
	e.member.excluding = out
	e.change(m)
}

func (e *Engine) change(m *pb.MemberChange) {
	m.VolumeId, m.Epoch, m.Revision, m.Marks = uint64(e.volume), uint32(e.epoch), e.revision, e.marks()
	e.member.call = &MetaCall{Change: &pb.ChangeMembers{Changes: []*pb.MemberChange{m}}}
	e.out.Meta = append(e.out.Meta, e.member.call)
}

func (e *Engine) metaDone(ev *MetaDone) {
	if e.state == Ended {
		return
	}
	if status.Of(ev.Err) == status.Fenced {
		e.endFenced("fenced by metadata: " + ev.Err.Error())
		return
	}
	switch {
	case ev.Call == e.alloc.call:
		e.allocated(ev)
	case ev.Call == e.member.call && ev.Call.Move != nil:
		e.relocated(ev)
	case ev.Call == e.member.call:
		e.changed(ev)
	case e.hand != nil && ev.Call == e.hand.call:
		e.handedOver(ev)
	case ev.Call == e.charges.call:
		e.chargesDone(ev)
	case ev.Call == e.refreshCall:
		e.refreshCall = nil
		e.resumeAttestations(ev.Call)
		e.wakeRefreshWaiters(ev)
	case e.recovery != nil && ev.Call == e.recovery.call:
		e.recoveryDone(ev)
	case e.reclaim != nil && ev.Call == e.reclaim.call:
		e.mergeRecorded(ev)
	}
}

// changed handles the result of a membership change. Only OK proves that the change happened. After
// any other result a joiner stays required until a later change or an update resolves it.
func (e *Engine) changed(ev *MetaDone) {
	out, add := e.member.excluding, e.member.adding
	e.member.call, e.member.excluding, e.member.adding = nil, nil, nil
	err := ev.Err
	if err == nil && (ev.Result == nil || len(ev.Result.Members) != 1) {
		err = status.Errorf(status.Internal, "metadata returned %d results for one membership change", len(ev.Result.GetMembers()))
	}
	if err == nil {
		res := ev.Result.Members[0]
		err = status.New(status.Kind(res.Status), res.Detail)
		if err == nil {
			e.revision = res.Revision
		}
	}
	switch k := status.Of(err); k {
	case status.OK:
		e.lossRecorded = e.lossRecorded || ev.Call.Change.Changes[0].LosesUnflushed
		e.lateCommitted(ev.Call.Change.Changes[0], out)
		for _, r := range out {
			e.excluded(r)
		}
		if add != nil {
			e.added(add)
		}
	case status.Fenced:
		e.endFenced("fenced by metadata: " + err.Error())
		return
	default:
		e.holdMeta(k)
		e.member.marksDue = e.member.marksDue || len(out) == 0 && add == nil
		if k == status.Conflict {
			e.member.refused = add
			if v := e.member.update; v != nil && v.Revision <= e.revision {
				e.member.update = nil // it predates the conflict
			}
		}
		if e.attach != nil {
			e.attach.phase = attachSeal
		}
	}
	e.applyUpdate()
}

// excluded releases a replica whose exclusion has been committed.
func (e *Engine) excluded(r *replica) {
	if r.inSync {
		e.stats.Excluded++
		e.noteExclusion(r)
		r.outages.begin(e.now, r.kept)
	}
	r.inSync, r.excluding, r.doubt, r.resyncAt, r.join = false, false, false, 0, nil
	r.joinAfter, r.outSince = max(r.joinAfter, e.now+joinBackoff), e.now
	e.releaseReplica(r)
	e.resetBackfills(r)
	if e.attach != nil {
		e.attach.phase = attachSeal
	}
}

// releaseReplica drops the link to a replica that is no longer required, and completes the
// operations that were waiting only for it. The gateway reconnects, after which the replica may
// join.
func (e *Engine) releaseReplica(r *replica) {
	if r.up {
		e.dropLink(r)
	}
	e.out.Links = append(e.out.Links, LinkAction{r.index, false})
	if !r.gone {
		e.out.Links = append(e.out.Links, LinkAction{r.index, true})
	}
	for _, j := range e.inFlight.all() {
		for pos, o := range j.c.replicas {
			if o == r {
				j.need &^= 1 << pos
				e.check(j)
			}
		}
	}
	if _, ok := e.flush.need[r]; ok && e.flush.running {
		delete(e.flush.need, r)
		e.flush.stale = true
		e.roundDone()
	}
	e.retryStuck()
}

// adoptMembers applies the membership of a newer revision.
func (e *Engine) adoptMembers(v *pb.Volume) {
	if ids.Epoch(v.Epoch) != e.epoch || v.Revision <= e.revision {
		return
	}
	e.revision = v.Revision
	e.addMembers(v.Members)
	e.dropMembers(v.Members)
	for _, m := range v.Members {
		id, err := ids.StoreIDFromBytes(m.Store)
		if err != nil {
			continue
		}
		r := e.byStore[id]
		r.host, r.addr, r.leaving, r.kept = m.Host, m.DataAddr, m.Leaving, m.Kept
		switch {
		case r.inSync && !m.InSync:
			e.excluded(r)
		case !r.inSync && m.InSync && r.join != nil && r.join.asked:
			e.added(r)
		case !r.inSync && m.InSync:
			// The member lacks the writes made meanwhile. Nothing more is acknowledged until
			// metadata knows that.
			r.inSync, r.join, r.disk = true, nil, durability{written: e.flush.writes}
			e.exclude(r, "marked in sync without a resync")
		case r.join != nil && r.join.dead:
			r.join.asked = false // the addition did not happen and no longer can
			e.abortJoin(r, r.why)
		}
		r.mergeFrom = ids.LayerID(m.MergeFrom)
		e.noteLate(r, m)
	}
}
