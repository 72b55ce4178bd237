// This file bounds raft's log in bytes. Raft counts only entries, and keeps more than 10,000 of up
// to maxCommand each.

package server

import (
	"errors"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
)

const (
	// raft.db is trimmed when it is larger than this, and than the newest snapshot. Snapshots
	// therefore cost in proportion to the log, however large the state is.
	minLogLimit = 48 << 20

	logKept       = 4 << 20  // entries that remain, for followers that are a little behind
	maxRewrite    = 12 << 20 // the most entries that are copied while commits wait
	entryOverhead = 128      // bytes that an entry takes besides its data
	trimRetry     = 20       // ticks after a failure
)

// logOverfull reports whether trimming has fallen behind.
func (s *Server) logOverfull() bool { return s.bolt.size.Load() > 2*s.logLimit.Load() }

// boundLog trims the log whenever it is too large, until the node stops.
func (s *Server) boundLog() {
	for pause := s.cfg.tick; linux.Sleep(s.ctx, pause) == nil && s.Err() == nil; {
		pause = s.cfg.tick
		err := catchCorruption("the metadata log", s.trimLog)
		if s.cfg.Retries.Note(noteLogTrim, err); err != nil && s.ctx.Err() == nil {
			s.log.Warn("cannot trim the metadata log", "err", err)
			pause *= trimRetry
		}
	}
}

// trimLog replaces all but the end of an oversized log with snapshots, and shrinks its file.
func (s *Server) trimLog() error {
	if s.bolt.size.Load() <= minLogLimit {
		return nil
	}
	newest, err := s.newestSnapshot()
	if err != nil {
		return err
	}
	var snapBytes int64
	if newest != nil {
		snapBytes = newest.Size
	}
	if s.logLimit.Store(max(minLogLimit, snapBytes)); s.bolt.size.Load() <= s.logLimit.Load() {
		return nil
	}
	keep, _, err := s.logTail(logKept)
	if err != nil {
		return err
	}
	applied, _ := s.fsm.at()
	covered, err := s.coverLog(min(keep, applied, s.applied()), uint64(snapBytes))
	if err != nil {
		return err
	}
	first, err := s.logs.FirstIndex()
	if keep = min(keep, covered); err == nil && first > 0 && first < keep {
		first, err = keep, s.logs.DeleteRange(first, keep-1)
	}
	if err != nil {
		return err
	}
	from, bytes, err := s.logTail(maxRewrite)
	if err != nil || from > first { // too much has arrived meanwhile
		return err
	}
	if err := s.room(freeLeast + 2*bytes); err != nil {
		return err
	}
	return s.bolt.rewrite()
}

// logTail returns the first index and the size of the longest end of the log that fits into limit.
func (s *Server) logTail(limit uint64) (from, bytes uint64, err error) {
	last, err := s.logs.LastIndex()
	if err != nil || last == 0 {
		return 0, 0, err
	}
	for from = last + 1; from > 1; from-- {
		var l raft.Log
		err := s.logs.GetLog(from-1, &l)
		if errors.Is(err, raft.ErrLogNotFound) {
			break
		}
		if err != nil {
			return 0, 0, err
		}
		more := bytes + uint64(len(l.Data)) + entryOverhead
		if more > limit {
			break
		}
		bytes = more
	}
	return from, bytes, nil
}

// coverLog takes snapshots until two of them include an applied entry, and returns the index of the
// older one. It must be able to replace a corrupt newest one, because the only node of a cluster
// has no other source.
func (s *Server) coverLog(index, snapBytes uint64) (covered uint64, err error) {
	for taken := 0; ; taken++ {
		all, err := s.snaps.List()
		if err != nil {
			return 0, err
		}
		if len(all) > 1 {
			covered = all[1].Index
		}
		if covered >= index || taken == 2 {
			return covered, nil
		}
		if err := s.room(freeLeast + snapBytes); err != nil {
			return 0, err
		}
		if err := s.await(s.raft.Load().Snapshot()); errors.Is(err, raft.ErrNothingNewToSnapshot) { // no entry was applied since the start
			return covered, nil
		} else if err != nil {
			return 0, err
		}
	}
}
