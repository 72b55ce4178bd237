package store

import (
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// This file shares the log between databases and bulk writers. A flush waits for everything before it
// in the log, so a neighbour's stream would decide how often a database commits.
//
// While a volume spends most of its time waiting for small commits, the large writes of other volumes
// are admitted only in the first part of each period, and in portions, each of which is durable before
// the next begins. Periods follow the wall clock: a commit needs all its replicas, so their stores
// have to give it the same part. A disk may also take a burst at once and stall afterwards, so a database's
// commit that stalls halves the portions of a period, which then grow back.
//
// A writer excludes a replica that is much slower than its peers, unless the replies carry
// wire.FlagYielding. Older releases ignore that flag, so there are no turns before UpgradeFinished.

const (
	turnPeriod = 80 * time.Millisecond
	bulkTurn   = 28 * time.Millisecond // the first part of a period
	// smallBytes is the most that a commit writes, and what any volume may write in a period at any time.
	smallBytes   = 256 << 10
	portionBytes = 1 << 20
	// A volume is a busy database for busyFor after busyCommits consecutive commits, for each of which
	// it has waited longer than it had paused before.
	busyCommits = 4
	busyFor     = 500 * time.Millisecond
	// A volume that has written nothing for silentPeriods may write at once. Its writer takes a store
	// that does not reply for stalled.
	silentPeriods = 3
	// stalledCommit is how long a commit must take to limit the portions. One more is allowed every regrowth.
	stalledCommit = turnPeriod - bulkTurn
	regrowth      = 8 * turnPeriod
)

// turns is the store's state of turn-taking.
type turns struct {
	busy               *workload // the volume that was last found to be a busy database
	until, othersUntil deadline  // how long it counts as one, and how long another volume does
	granted            bool      // the request being handled has waited, and its turn has come
	portion            int       // bytes of the open portion
	portionEnd         uint64    // LSN that ends the previous portion

	portions  int           // completed in period
	period    time.Duration // number of the last period that completed one
	limit     int           // of portions, as of limitedAt; 0 if there is none
	took      time.Duration // by the last one, to become durable
	limitedAt time.Duration
}

// workload is what is known of how a volume writes.
type workload struct {
	unflushed    int           // bytes since the last flush
	began, ended time.Duration // first write since the last flush, and the end of the last commit
	streak       int           // see busyCommits
	busyUntil    deadline
	period       time.Duration // number of the period in which it last wrote
	periodBytes  int
}

// bytesIn returns how much the volume has written in the current period.
func (w *workload) bytesIn(now time.Duration) int {
	if w.period != now/turnPeriod {
		return 0
	}
	return w.periodBytes
}

// yields reports whether a volume's writes have to respect turns. v may be nil.
func (s *Store) yields(v *vol) bool {
	if v == nil {
		return false
	}
	now, until := s.time.now, s.turns.until
	if s.turns.busy == &v.load {
		until = s.turns.othersUntil
	}
	return until.ahead(now, busyFor) && !(v.load.busyUntil.ahead(now, busyFor) && v.load.unflushed <= smallBytes)
}

// isBulk reports whether a request has to wait for the turn of bulk writes.
func (s *Store) isBulk(v *vol, q *wire.Request) bool {
	return len(q.Data) > 0 && s.yields(v) && v.load.bytesIn(s.time.now)+len(q.Data) > smallBytes
}

// awaitsTurn reports whether a request has to wait. It is then retried in time.
func (s *Store) awaitsTurn(q *wire.Request) bool {
	if !s.turns.until.ahead(s.time.now, busyFor) || s.waitingBytes > maxWaiting/2 { // more would soon be rejected
		return false
	}
	if v := s.vols[q.Volume]; !s.isBulk(v, q) || s.time.now/turnPeriod-v.load.period > silentPeriods {
		return false
	}
	into := s.time.now % turnPeriod
	if into < bulkTurn && s.durable >= s.turns.portionEnd && s.turns.mayBegin(s.time.now) {
		return false
	}
	s.wakeAt(s.time.now - into + turnPeriod)
	return true
}

// mayBegin reports whether the current period may have another portion. It has to end within the turn.
func (t *turns) mayBegin(now time.Duration) bool {
	if t.period != now/turnPeriod {
		return true
	}
	limited := t.limit > 0 && t.limitedAt <= now // after the clock has jumped back, the limit would not grow
	return now%turnPeriod+t.took <= bulkTurn && (!limited || t.portions < t.limit+int((now-t.limitedAt)/regrowth))
}

func (t *turns) endPortion(now time.Duration, lsn uint64) {
	if t.period != now/turnPeriod {
		t.period, t.portions = now/turnPeriod, 0
	}
	t.portion, t.portionEnd = 0, lsn
	t.portions++
}

// noteWrite counts a request that has just been staged, and returns the flags of its reply.
func (s *Store) noteWrite(v *vol, q *wire.Request) (flags uint16) {
	if s.cfg.Clock == nil || len(q.Data) == 0 {
		return 0
	}
	t, bulk := &s.turns, s.isBulk(v, q)
	if bulk || t.granted && s.yields(v) {
		flags = wire.FlagYielding
	}
	if bulk {
		if t.portion += len(q.Data); t.portion >= portionBytes {
			t.endPortion(s.time.now, s.lsn)
			ended := s.time.now
			s.whenDurable(func(*outbox) { t.took = s.time.now - ended })
		}
	}
	w, now := &v.load, s.time.now
	if w.unflushed == 0 {
		w.began = now
	}
	w.unflushed += len(q.Data)
	w.period, w.periodBytes = now/turnPeriod, w.bytesIn(now)+len(q.Data)
	return flags
}

// noteFlush counts a flush that has just arrived.
func (s *Store) noteFlush(v *vol) {
	w := &v.load
	began, bytes := w.began, w.unflushed
	if w.unflushed = 0; bytes > smallBytes {
		w.streak, w.busyUntil = 0, 0
	}
	if bytes == 0 || bytes > smallBytes {
		return
	}
	s.committing = deadline(s.time.now + committingFor)
	if w.streak >= busyCommits && w.busyUntil.ahead(s.time.now, busyFor) { // behind a backlog, a whole commit may outlast that
		s.markBusy(w)
	}
	if s.durable >= s.lsn {
		s.committed(w, began)
		return
	}
	s.whenDurable(func(*outbox) { s.committed(w, began) })
}

// committed counts a commit that has just ended.
func (s *Store) committed(w *workload, began time.Duration) {
	now, t := s.time.now, &s.turns
	if w.streak++; now-began < began-w.ended {
		w.streak = 0
	}
	// Other guests may flush seconds after they have written, which says nothing about the disk.
	if w.streak >= busyCommits && now-began > stalledCommit && t.portions > 1 && t.period >= began/turnPeriod-1 {
		t.limit, t.limitedAt = t.portions/2, now
	}
	if w.ended = now; w.streak >= busyCommits && s.upgraded.Load() {
		s.markBusy(w)
	}
}

func (s *Store) markBusy(w *workload) {
	w.busyUntil = deadline(s.time.now + busyFor)
	t := &s.turns
	if t.busy != w {
		t.busy, t.othersUntil = w, t.until
	}
	t.until = w.busyUntil
}
