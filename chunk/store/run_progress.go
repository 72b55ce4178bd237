// This file records outside the log how far the log is durable. A copy of the disk that has zeros at the end of
// its log otherwise looks like a store that has lost nothing. A host knows better from its own files and from the
// metadata, but Offline has only the disk.

package store

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
)

// A store records its durable LSN once that has stood still for markEvery, and when it closes. If it is never
// idle, it does so at this interval.
const busyProgressEvery = 10 * time.Second

// runProgress is the state of that record.
type runProgress struct {
	on       bool   // the run is confirmed, and its block is durable, so the other one may be overwritten
	writing  bool   // a write is in flight
	recorded uint64 // in the newer block
	seen     uint64 // the durable LSN at seenAt

	seenAt, recordedAt time.Duration
}

func (s *Store) stepProgress(now time.Duration, out *outbox) {
	p := &s.progress
	if s.durable != p.seen {
		p.seen, p.seenAt = s.durable, now
	}
	if now-p.seenAt >= markEvery || now-p.recordedAt >= busyProgressEvery {
		p.recordedAt = now
		s.recordProgress(out)
	}
}

// recordProgress overwrites the older copy of the runs, if the log has advanced.
func (s *Store) recordProgress(out *outbox) {
	p, reached, seq := &s.progress, s.reach(s.durable), s.runSeq+1
	if !p.on || p.writing || s.failed != nil || reached <= max(p.recorded, s.recovered) {
		return
	}
	p.writing = true
	block := s.run.encode(seq, s.super.mark(), reached)
	out.ops = append(out.ops, &disk.Op{Kind: disk.Write, Durable: true, Off: runsOffset(seq), Bufs: [][]byte{block}, Done: func(err error) {
		var out outbox
		s.mu.Lock()
		if p.writing = false; err != nil {
			s.fail(errRunsWrite(err), &out)
		} else {
			s.runSeq, p.recorded = seq, reached
		}
		s.cond.Broadcast()
		s.unlock(&out)
	}})
}

// checkProgress reports damage if the last run does not reach what was recorded of it.
func (s *Store) checkProgress(c *recovery) {
	s.readRuns(&c.w)
	if end := cmp.Or(s.run.End, c.cut-1); end < s.progress.recorded && c.damage == "" {
		c.damage = fmt.Sprintf("its log ends with batch %d, but was durable up to batch %d", end, s.progress.recorded)
	}
}
