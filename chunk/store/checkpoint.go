package store

import (
	"slices"
	"time"
)

// This file implements checkpoints of the index:
//
//  1. Begin: the index reflects everything up to LSN from. The pages changed since they were
//     last saved are counted.
//  2. Save: those pages go to Pages in batches, while requests continue. A page may also
//     reflect later records; replaying them gives the same result.
//     A large index then saves its summaries (summaries.go).
//  3. Once all is saved, a root is appended to the log. It holds the version of the
//     last batch, from, the number of pages in Pages and the sum of their hashes. No page
//     reflects a record after the root, so if the root survives a crash, so does everything
//     that its pages reflect.
//  4. Once the root is durable, Pages may discard data that only checkpoints older than the
//     previous one need.
//
// Recovery uses the newest root whose pages are complete and replays the log after from. Failing
// that it tries the previous root, and finally reads the whole log. A checkpoint pins no segment:
// if the index as of from points into a segment that has since been freed, a record after from
// supersedes that entry. The exception is a drop that the log has forgotten. Drops are therefore
// remembered until no kept checkpoint is older (pruneDrops), and no checkpoint begins while dropped
// pages are still being removed from the index.
//
// The same batches also free memory, because a saved page may be evicted.

const (
	// saveBatch is the number of pages saved at once.
	saveBatch = 128
	// defaultCheckpointBytes is the amount of log between checkpoints. Recovery replays up to twice
	// as much, plus what is logged while pages are saved. Replaying 1 GiB of 4 KiB writes takes
	// about a second of CPU.
	defaultCheckpointBytes = 512 << 20
	// A checkpoint is taken earlier if its pages are at most this fraction of the log whose replay
	// it saves. That is the case after large writes, whose batches are not in the page cache and
	// must be read one by one.
	cheapCheckpointBytes = 64 << 20
	cheapCheckpointPart  = 128
	// A store with a low write rate has time for more expensive checkpoints, which keep its next
	// recovery short too.
	lateCheckpointAfter = 30 * time.Second
	lateCheckpointBytes = 8 << 20
	lateCheckpointPart  = 4
	// Each tick saves at least savePace pages, and at least 1/savePacePart of those queued.
	savePace     = 512
	savePacePart = 16
)

// root identifies a checkpoint. It is a record in the log and is repeated in segment heads.
type root struct {
	at    uint64 // version of its last batch
	from  uint64 // replay starts after this LSN
	count uint64 // number of pages
	sum   uint64 // sum of their hashes
}

func (r *root) record() record {
	return record{kind: kindRoot, volume: r.at, chunk: r.from, version: r.sum, layer: uint32(r.count >> 32), block: uint32(r.count)}
}

func rootOf(r *record) root {
	return root{at: r.volume, from: r.chunk, sum: r.version, count: uint64(r.layer)<<32 | uint64(r.block)}
}

// checkpoint is the state of the checkpoint in progress, if any.
type checkpoint struct {
	on               bool
	from             uint64
	pages, deletions uint64 // complete when this many have left the index's queues
	credit           int    // pages that may be saved before the next tick
	loggedBefore     int64  // bytes logged when the last checkpoint began
	began            time.Duration
	hurry            bool // a caller is waiting for it
}

// checkpointDue reports whether enough has been logged since the last checkpoint.
func (s *Store) checkpointDue(now time.Duration) bool {
	lag, cost := s.checkpointLag(), int64(len(s.idx.queue))*fullSize
	cheap := lag >= cheapCheckpointBytes && cost*cheapCheckpointPart <= lag
	late := now-s.ckpt.began >= lateCheckpointAfter && lag >= lateCheckpointBytes && cost*lateCheckpointPart <= lag
	return cheap || late || lag >= s.cfg.CheckpointBytes
}

func (s *Store) checkpointLag() int64 { return s.logged - s.ckpt.loggedBefore }

func (s *Store) mayCheckpoint() bool { return s.idx.pages != nil && !s.ckpt.on && len(s.leaving) == 0 }

// Checkpoint starts a checkpoint at full speed, to shorten an imminent reopen, unless there is
// little to replay. Requests continue meanwhile. Checkpointing reports when it is done.
func (s *Store) Checkpoint() {
	var out outbox
	s.mu.Lock()
	if s.failed == nil && !s.closed {
		if s.mayCheckpoint() && s.checkpointLag() >= lateCheckpointBytes {
			s.beginCheckpoint(s.ckpt.began)
		}
		s.ckpt.hurry = true
		s.proceed(&out)
	}
	s.unlock(&out)
}

// Checkpointing reports whether a checkpoint is in progress.
func (s *Store) Checkpointing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ckpt.on && s.failed == nil
}

// beginCheckpoint determines which pages the checkpoint must save. The currently open batch will be
// replayed in full.
func (s *Store) beginCheckpoint(now time.Duration) {
	x := &s.idx
	if !x.summarized && s.upgraded.Load() && x.existing >= s.cfg.SummaryPages {
		s.startSummaries()
	}
	x.completeAt = 0
	s.ckpt = checkpoint{on: true, from: s.lsn - 1, pages: x.pagesOut + uint64(len(x.queue)), deletions: x.deletionsOut + uint64(len(x.deletions)), loggedBefore: s.logged, began: now}
}

// checkpointStep runs on each tick. It begins and ends checkpoints, and grants credit for saving
// pages.
func (s *Store) checkpointStep(now time.Duration) error {
	if s.mayCheckpoint() && s.checkpointDue(now) {
		s.beginCheckpoint(now)
	}
	if s.ckpt.on {
		s.ckpt.credit = max(savePace, (len(s.idx.queue)+len(s.idx.deletions)+len(s.idx.stale))/savePacePart)
	}
	s.idx.broken = nil // try again
	return s.endCheckpoint()
}

// pagesSaved reports whether the pages of the checkpoint in progress are saved, or in flight.
func (s *Store) pagesSaved() bool {
	return s.ckpt.on && s.idx.pagesOut >= s.ckpt.pages && s.idx.deletionsOut >= s.ckpt.deletions
}

// endCheckpoint logs the root once everything is saved.
func (s *Store) endCheckpoint() error {
	x := &s.idx
	if !s.pagesSaved() || x.busy || x.summarized && x.completeAt != x.at || !s.roomFor(0, reserveSystem) {
		return nil
	}
	s.ckpt.on = false
	if len(s.roots) > 0 && s.roots[0].at == x.at { // no page has changed, but the new root needs its own version
		x.at++
	}
	r := root{at: x.at, from: s.ckpt.from, count: x.count, sum: x.sum}
	rec := r.record()
	if _, err := s.append(&rec, 0); err != nil {
		return err
	}
	s.roots = append([]root{r}, s.roots...)
	s.whenDurable(func(*outbox) { s.keepRoots(r) })
	return nil
}

// keepRoots discards the checkpoints older than r's predecessor. r must be durable.
func (s *Store) keepRoots(r root) {
	if i := slices.Index(s.roots, r); i >= 0 && i+2 <= len(s.roots) {
		s.roots = s.roots[:i+2]
		s.idx.pages.Keep(s.roots[i+1].at)
	}
}

// savePages starts saving a batch if memory is short, or if a checkpoint is in progress and has
// credit.
func (s *Store) savePages(out *outbox) {
	x := &s.idx
	if x.pages == nil || x.broken != nil || s.stopped() {
		return
	}
	paced, summaries := s.ckpt.on && (s.ckpt.credit > 0 || s.ckpt.hurry), s.summariesDue()
	n := 0
	if len(x.queue)+len(x.deletions) > 0 && (x.over() || paced && (!s.pagesSaved() || summaries && len(x.deletions) > 0)) {
		n = saveBatch
	}
	if n == 0 && !(paced && summaries) || n > 0 && !s.batchResident() || x.busy {
		return
	}
	stale := len(x.stale)
	batch := x.take(n)
	if summaries {
		batch = s.appendSummaries(batch, len(x.stale)-stale+saveBatch)
	}
	s.ckpt.credit -= len(batch)
	at := x.at
	out.saves = append(out.saves, func() { x.pages.Save(at, batch, s.savedPages) })
}

// batchResident reports whether the next batch has no stubs, and fetches their pages otherwise. That
// overlaps with saving the previous batch.
func (s *Store) batchResident() bool {
	x := &s.idx
	if x.evicted == 0 {
		return true
	}
	if x.gathering {
		return false
	}
	ready := true
	for _, p := range x.queue[:min(len(x.queue), saveBatch)] {
		ready = ready && p.stub == nil
		x.wantStub(p)
	}
	if x.gathering = x.miss() != nil; x.gathering {
		s.await(func(*outbox) error { x.gathering = false; return nil })
	}
	return ready
}

// savedPages completes a batch.
func (s *Store) savedPages(err error) {
	var out outbox
	s.mu.Lock()
	s.idx.saved(err)
	if err != nil { // the failed pages were requeued beyond the checkpoint's end
		s.ckpt.on = false
	}
	if s.failed == nil && !s.closed {
		s.idx.trim(2 * trimSteps)
		if err := s.endCheckpoint(); err != nil {
			s.fail(err, &out)
		}
		s.proceed(&out)
	}
	s.cond.Broadcast()
	s.unlock(&out)
}
