package server

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/status"
)

// This file repairs corrupt log entries locally. If the state has already applied a corrupt entry,
// a snapshot of the state replaces the log up to that point. The node keeps its data and needs no
// other node, and nothing is lost even if every node's log has such an entry. A corrupt entry that
// is not yet applied requires a full resync (self_repair.go).

const logCheckEvery = 10 * time.Minute // interval at which a running node verifies its whole log

// logDoubt is called when raft reads a corrupt entry.
func (s *Server) logDoubt(index uint64, why error) {
	if index > s.applied() {
		s.inDoubt(doubtAll, why)
		return
	}
	select {
	case s.badLog <- struct{}{}:
	default:
	}
}

// scrubLog verifies the log periodically, so that corruption is found while the other nodes are
// healthy rather than at the next start.
func (s *Server) scrubLog() {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-time.After(logCheckEvery):
		case <-s.badLog:
		}
		err := s.repairLog()
		if s.cfg.Retries.Remember(noteLogRepair, err); err != nil && s.ctx.Err() == nil {
			s.log.Warn("cannot repair a corrupt entry of the metadata log", "err", err)
		}
	}
}

// repairLog removes corrupt entries, and all entries before them, from the log of a running node. A
// follower that still needs them gets the snapshot instead.
func (s *Server) repairLog() error {
	_, bad, err := s.logs.check()
	if err != nil || bad == 0 {
		return err
	}
	if at := s.applied(); bad > at {
		return fmt.Errorf("entry %d is corrupt, and only %d are applied", bad, at)
	}
	newest, err := s.newestSnapshot()
	if err != nil {
		return err
	}
	if newest == nil || newest.Index < bad {
		if err := s.await(s.raft.Load().Snapshot()); err != nil {
			return err
		}
		if newest, err = s.newestSnapshot(); err != nil || newest == nil || newest.Index < bad {
			return fmt.Errorf("entry %d is corrupt, and no snapshot covers it: %w", bad, err)
		}
	}
	return s.cutLog(bad)
}

func (s *Server) newestSnapshot() (*raft.SnapshotMeta, error) {
	all, err := s.snaps.List()
	if err != nil || len(all) == 0 {
		return nil, err
	}
	return all[0], nil
}

func (s *Server) cutLog(bad uint64) error {
	first, err := s.logs.FirstIndex()
	if err != nil || first > bad {
		return err
	}
	s.log.Warn("replaced a corrupt entry of the metadata log with a snapshot", "entry", bad)
	s.cfg.Retries.Remember(noteRepaired, fmt.Errorf("entry %d of its log was corrupt", bad))
	return catchCorruption("the metadata log", func() error { return s.logs.DeleteRange(first, bad) })
}

// snapshotInstead creates a snapshot from the state, before raft runs, to replace a log with a
// corrupt entry.
func (s *Server) snapshotInstead(bad, last uint64) (err error) {
	newest, err := s.newestSnapshot()
	if err != nil {
		return err
	}
	from := uint64(0)
	if newest != nil {
		from = newest.Index
	}
	if bad <= from {
		return nil
	}
	f, kept, err := s.openState(from, last)
	if err != nil {
		return err
	}
	defer func() {
		if e := f.close(); err == nil {
			err = e
		}
	}()
	if !kept || f.applied < bad {
		return status.Errorf(status.Corrupt, "entry %d of the metadata log has a wrong checksum, and this node's state has not applied it", bad)
	}
	snap, err := f.Snapshot()
	if err != nil {
		return err
	}
	defer snap.Release()
	sink, err := s.createSnapshotAt(min(f.applied, last))
	if err != nil {
		return err
	}
	s.log.Warn("an entry of the metadata log is corrupt: replacing it with a snapshot", "entry", bad)
	s.cfg.Retries.Remember(noteRepaired, fmt.Errorf("entry %d of its log was corrupt", bad))
	return snap.Persist(sink)
}
