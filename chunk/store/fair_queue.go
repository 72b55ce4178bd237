package store

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// This file shares the disk between volumes. A commit waits for everything before it in the log, so a
// neighbour's stream would otherwise decide how often a database commits.
//
//  1. timeCommits measures how long small commits wait for the disk.
//  2. chargeSync charges that time, less that of a plain sync, to the volumes whose data was in the way.
//  3. beginRound takes roundBudget off the charges, with max-min fairness.
//  4. mustYield holds the writes of a volume whose charge has exceeded burstCharge, until it is within pacedCharge.
//
// This is deficit round robin on disk time. A write is admitted first and charged afterwards, so its size
// does not decide whether it waits. Rounds follow the wall clock: a commit needs all its replicas, so
// their stores have to release the held writes at the same time.
//
// A writer excludes a replica that is much slower than its peers, unless the replies carry
// wire.FlagYielding.

const (
	roundLength = 80 * time.Millisecond
	roundBudget = 26 * time.Millisecond  // how long all volumes together may delay commits in a round
	burstCharge = 120 * time.Millisecond // how far a volume may get ahead of its share
	maxCharge   = burstCharge + 3*roundBudget
	// pacedCharge is how far ahead it may stay once it is above its share, so it pays most of a burst back.
	pacedCharge = 2 * roundBudget

	smallBytes = 256 << 10 // the most that a small commit writes
	// A volume above its share may have one portion ahead of a sync. A larger one would cost a slow disk
	// more than roundBudget, and replicas would then skip different rounds.
	portionBytes = 1 << 20
	// plainSyncBytes adds little to a sync. Less data than this is charged only a part of a delay.
	plainSyncBytes = 128 << 10
	// maxByteCharge keeps a hung disk, or a step of the clock, from being charged to a few small writes.
	maxByteCharge = 100 * time.Nanosecond
	// After maxHeldRounds without progress, a volume may write smallBytes, or one larger request. Its
	// writer would take a store that does not reply for stalled.
	maxHeldRounds = 3
	// commitLinger is how long a commit that has ended here is assumed to wait for its other replicas.
	commitLinger = 20 * time.Millisecond
	// stalledSync is the delay from which a plain sync is taken to pay for the last portion. Some disks
	// accept a burst at once and stall afterwards.
	stalledSync = roundLength / 2
)

// fairQueue is the store's state of fair queuing. The held writes are in Store.waiting.
type fairQueue struct {
	off bool // nothing is charged; tests compare with that

	accounts []*account    // those with a charge or with unsynced data
	round    time.Duration // number of the current round
	granted  bool          // the request being handled has waited, and is admitted

	// The LSNs of the last small commit, of the last write that is likely to begin one, and of the last portion.
	commitEnd, writeEnd, portionEnd uint64
	lastPortion                     *account
	heldCommit                      *held // the last write of a database that is in Store.waiting

	committer  *account      // the last one to commit
	others     deadline      // until when another one counts as committing
	waitedAt   time.Duration // when a commit last waited
	waits      bool          // one does, as of measuredAt
	delays     bool          // delay is growing, as of measuredAt
	measuredAt time.Duration
	delay      time.Duration // of commits, since the last sync
	plainSync  time.Duration // a low estimate of how long a sync of little data takes
}

// workload is what is known of how a volume writes.
type workload struct {
	guest, copies account // separate, so that a resync does not use up the guest's share
	unflushed     int     // bytes that the guest has written since its last commit
}

// account records the use of the disk by one source of writes.
type account struct {
	listed     bool // in fairQueue.accounts
	charge     time.Duration
	aboveShare bool     // from when charge exceeds burstCharge until it is 0
	commits    deadline // until when it is expected to make another small commit

	older, newer unsyncedData

	held       bool // a write was held since the last one was admitted
	heldRounds int  // rounds that have begun since then
	queued     bool // a write was held since the last one that did not wait
	pass       int  // bytes that it may write in any case
}

// unsyncedData counts bytes that are all durable once lsn is.
type unsyncedData struct {
	bytes int
	lsn   uint64
}

func (a *account) unsynced() int { return a.older.bytes + a.newer.bytes }

func (a *account) synced(durable uint64) {
	for range 2 {
		if a.older.lsn <= durable {
			a.older, a.newer = a.newer, unsyncedData{}
		}
	}
}

// isDatabase reports whether the account makes small commits. A deep queue of them is a stream.
func (a *account) isDatabase(now time.Duration) bool {
	return a.commits.ahead(now, committingFor) && a.unsynced() <= smallBytes && !a.aboveShare
}

func (a *account) add(charge time.Duration) {
	a.charge = min(a.charge+charge, maxCharge)
	a.aboveShare = a.aboveShare || a.charge > burstCharge
}

func (w *workload) accountFor(q *wire.Request) *account {
	if q.Kind == wire.Install {
		return &w.copies
	}
	return &w.guest
}

// mustYield reports whether a request has to wait. It is then retried in time. The answer does not depend
// on the request's size, so the writes of an account stay in order. v may be nil.
func (s *Store) mustYield(v *vol, q *wire.Request) bool {
	if v == nil || len(q.Data) == 0 || s.waitingBytes > maxWaiting/2 { // each held write takes memory
		return false
	}
	a := v.load.accountFor(q)
	if !a.aboveShare || a.pass > 0 || a.charge <= pacedCharge && a.unsynced() < portionBytes {
		return false
	}
	a.held, a.queued = true, true
	s.endPortion(a)
	s.wakeAt(s.time.now.Truncate(roundLength) + roundLength)
	return true
}

// endPortion asks for a sync if the account has to wait for one.
func (s *Store) endPortion(a *account) {
	if f := &s.fair; a.unsynced() >= portionBytes && max(a.older.lsn, a.newer.lsn) > f.portionEnd {
		f.portionEnd, f.lastPortion = s.lsn, a
		s.whenDurable(func(*outbox) {})
	}
}

// noteHeld counts a request that has to wait. Behind a long backlog, commits spend most of their time so.
func (s *Store) noteHeld(h *held) {
	if v := s.vols[h.q.Volume]; v != nil && h.q.Kind == wire.Write && len(h.q.Data) <= smallBytes && v.load.guest.isDatabase(s.time.now) {
		s.fair.heldCommit = h
	}
}

// noteWrite counts a request that has just been staged, and returns the flags of its reply.
func (s *Store) noteWrite(v *vol, q *wire.Request) (flags uint16) {
	if s.cfg.Clock == nil || len(q.Data) == 0 {
		return 0
	}
	f, a := &s.fair, v.load.accountFor(q)
	if !a.listed {
		a.listed, f.accounts = true, append(f.accounts, a)
	}
	if s.durable < s.lsn { // a superseded write stages nothing
		a.newer = unsyncedData{a.newer.bytes + len(q.Data), s.lsn}
	}
	if q.Kind == wire.Write {
		v.load.unflushed += len(q.Data)
	}
	if a.aboveShare {
		s.endPortion(a)
	} else if a.isDatabase(s.time.now) && v.load.unflushed <= smallBytes {
		f.writeEnd = s.lsn
	}
	a.held, a.heldRounds, a.pass = false, 0, max(a.pass-len(q.Data), 0)
	if a.queued = a.queued && f.granted; a.queued || a.aboveShare {
		return wire.FlagYielding
	}
	return 0
}

// noteFlush counts a commit that has just arrived.
func (s *Store) noteFlush(v *vol) {
	f, a, bytes := &s.fair, &v.load.guest, v.load.unflushed
	if v.load.unflushed = 0; bytes > smallBytes {
		a.commits = 0
	}
	if bytes == 0 || bytes > smallBytes {
		return
	}
	s.committing = deadline(s.time.now + committingFor)
	if a.commits = s.committing; !a.isDatabase(s.time.now) {
		return
	}
	if f.committer != nil && f.committer != a {
		f.others = f.committer.commits
	}
	f.committer, f.commitEnd = a, s.lsn
}

// timeCommits adds the time since its last call to the delay, if a commit has waited meanwhile.
func (s *Store) timeCommits() {
	f, now := &s.fair, s.time.now
	if f.delays {
		f.delay += max(now-f.measuredAt, 0)
	}
	if f.waits {
		f.waitedAt = now
	}
	f.measuredAt = now
	f.waits = f.heldCommit != nil || s.durable < f.commitEnd || s.writing != nil && s.written < f.writeEnd
	f.delays = f.waits || s.durable < f.portionEnd && (now-f.waitedAt).Abs() < commitLinger
}

// chargeSync accounts for a sync that has just ended, and that covered this many bytes of the log.
func (s *Store) chargeSync(began time.Duration, covered int) {
	f, now := &s.fair, s.time.now
	s.timeCommits()
	if delay := f.delay - f.plainSync; delay > 0 && !f.off {
		f.distribute(delay, covered, now)
	}
	f.delay = 0
	for _, a := range f.accounts {
		a.synced(s.durable)
	}
	switch took := min(max(now-began, 0), roundLength); {
	case covered > plainSyncBytes:
		f.plainSync = min(f.plainSync, took)
	case took < f.plainSync || f.plainSync == 0:
		f.plainSync = took
	default:
		f.plainSync += min(took-f.plainSync, f.plainSync) / 8
	}
}

// distribute charges a delay in proportion to unsynced data. Nobody pays for the part of housekeeping and
// of small commits, or for delaying only itself.
func (f *fairQueue) distribute(delay time.Duration, covered int, now time.Duration) {
	total := 0
	for _, a := range f.accounts {
		total += a.unsynced()
	}
	total = max(total, covered, plainSyncBytes)
	if a := f.lastPortion; total == plainSyncBytes && delay >= stalledSync && a != nil && a.aboveShare {
		a.add(delay)
		f.lastPortion = nil
		return
	}
	perByte := min(float64(delay)/float64(total), float64(maxByteCharge))
	for _, a := range f.accounts {
		if !a.isDatabase(now) && (a != f.committer || f.others.ahead(now, committingFor)) {
			a.add(time.Duration(perByte * float64(a.unsynced())))
		}
	}
}

// beginRound shares out the budget if a round has begun. What an account does not need goes to the others.
func (f *fairQueue) beginRound(now time.Duration) {
	rounds := now/roundLength - f.round
	if rounds == 0 {
		return
	}
	f.round, rounds = now/roundLength, max(rounds, 1) // the clock may have jumped back
	budget := rounds * roundBudget
	if !f.waits && (now-f.waitedAt).Abs() > committingFor {
		budget = maxCharge * time.Duration(len(f.accounts))
	}
	slices.SortStableFunc(f.accounts, func(a, b *account) int { return cmp.Compare(a.charge, b.charge) })
	for i, a := range f.accounts {
		share := min(a.charge, budget/time.Duration(len(f.accounts)-i))
		a.charge, budget = a.charge-share, budget-share
		if a.pass = 0; a.held {
			a.heldRounds += int(min(rounds, maxHeldRounds))
		}
		if a.heldRounds >= maxHeldRounds {
			a.pass = smallBytes
		}
		a.aboveShare = a.aboveShare && a.charge > 0
		a.listed = a.charge > 0 || a.unsynced() > 0
	}
	f.accounts = slices.DeleteFunc(f.accounts, func(a *account) bool { return !a.listed })
}
