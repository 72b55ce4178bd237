// This file makes a commit take one round trip. A write that a flush is about to follow asks its
// replicas to sync before they reply, and the flush then finds nothing to do. Only a reply that says so
// counts as durable, so a wrong guess costs time and nothing else.

package volume

import "github.com/cairnstore/cairn/proto/wire"

// commitBytes limits a durable write plus the unflushed writes before it. The deadline of a write, unlike
// that of a flush, allows no time for a backlog.
const commitBytes = 512 << 10

// commitPredictor recognizes clients that flush after nearly every batch of writes, such as one or
// several database logs. A batch is the writes between two acknowledgements.
type commitPredictor struct {
	credit       int // 0 to maxCredit
	unflushed    int // batches that no flush has matched, up to maxUnmatched
	acknowledged bool
}

// The credit lasts if there are at least three flushes for four batches. It takes about ten commits to
// earn, and five batches without a flush to lose.
const (
	flushCredit  = 4
	batchCost    = 3
	enoughCredit = 10
	maxCredit    = 24
	maxUnmatched = maxCredit / batchCost
)

func (p *commitPredictor) flushed() {
	if p.unflushed > 0 {
		p.credit, p.unflushed = min(p.credit+flushCredit, maxCredit), p.unflushed-1
	}
}

// wrote counts a write, and reports whether a flush is expected after it.
func (p *commitPredictor) wrote() bool {
	if p.acknowledged {
		p.credit, p.unflushed, p.acknowledged = max(p.credit-batchCost, 0), min(p.unflushed+1, maxUnmatched), false
	}
	return p.credit >= enoughCredit
}

// writesDurably decides whether a job that is being issued asks for a sync. Without a lease, the flush
// would need a round trip anyway. The replicas' latencies are compared, so either all get the request or
// none, and none that also has copied data to write out.
func (e *Engine) writesDurably(j *job) bool {
	wanted := j.op.FUA || e.commits.wrote() && e.now < e.leaseTill
	backlog := e.flush.dirty + e.inFlight.bytes
	if e.flush.running {
		backlog += e.flush.covers
	}
	if !wanted || j.zero() && !j.op.FUA || backlog+j.op.Len > commitBytes {
		return false
	}
	for _, r := range j.c.replicas {
		if r.required() && (!r.inSync || r.backfilling > 0) {
			return false
		}
	}
	return true
}

func isDurableWrite(rep *wire.Reply) bool {
	return (rep.Kind == wire.Write || rep.Kind == wire.Zero) && rep.Flags&wire.FlagDurable != 0
}

// noteSync handles r's acceptance of the job. A sync also covers the writes that were acknowledged
// before the job was issued, unless r may have lost them.
func (j *job) noteSync(r *replica, pos int, rep *wire.Reply) {
	if j.synced &^= 1 << pos; isDurableWrite(rep) && !r.doubt {
		j.synced |= 1 << pos
		r.disk.flushed = max(r.disk.flushed, j.covers)
	}
}
