// This file opens and verifies a node's log, snapshots and state at startup.

package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// loadIdentity determines the node's id, and loads its lineage and known members. Crash safety: if
// the record was not written, the next start generates another id, and no other node has seen the
// first.
func (s *Server) loadIdentity() error {
	rec := &s.dir.rec
	switch {
	case rec.Removed:
		return status.Errorf(status.Conflict, "metadata node %s was removed from its cluster: move %s away and set `join = true` to add it again", s.cfg.ID, s.dir.path)
	case s.cfg.Join && !rec.Joined && rec.JoinID == "":
		rec.JoinID, rec.Joined = newJoinID(s.cfg.ID), true
		if err := s.dir.save(); err != nil {
			return err
		}
	}
	s.id = s.cfg.ID
	if rec.JoinID != "" { // even if the configuration no longer sets join
		s.id = rec.JoinID
		p := s.addrs[raft.ServerID(s.cfg.ID)]
		p.ID = s.id
		delete(s.addrs, raft.ServerID(s.cfg.ID))
		s.addrs[raft.ServerID(s.id)] = p
	}
	if err := s.loadLineage(); err != nil {
		return err
	}
	return s.loadMembers()
}

// openHealing opens the files. If they are corrupt and there are other nodes to resync from, it
// wipes them and tries once more.
func (s *Server) openHealing() error {
	if err := s.heal(); err != nil {
		return err
	}
	err := s.openFiles()
	if status.Of(err) != status.Corrupt {
		return err
	}
	if len(s.others()) == 0 {
		return s.failAlone(err)
	}
	s.log.Error("this metadata node's data is corrupt", "err", err)
	if s.bolt != nil {
		if err := catchCorruption("the metadata log", s.bolt.Close); err != nil {
			s.log.Warn("cannot close the corrupt metadata log", "err", err)
		}
		s.bolt = nil
	}
	s.dir.rec.Doubt = doubtAll
	if err := s.dir.save(); err != nil {
		return err
	}
	if err := s.heal(); err != nil {
		return err
	}
	return s.openFiles()
}

// openFiles opens the log, snapshots and state, reads the whole log, and fails if any of this
// node's data is missing.
func (s *Server) openFiles() (err error) {
	whole, bad, err := s.openLog()
	if err != nil {
		return err
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(s.dir.path, snapshotsKept, raftLogger(s.log))
	if err != nil {
		return fmt.Errorf("opening the metadata snapshots in %s: %w", s.dir.path, err)
	}
	s.snaps = &checksummedSnaps{files, s.dir.file("snapshots"), s.roomToStore, s.leadsDiverged}
	if s.oldTerm, err = s.vote.GetUint64([]byte("CurrentTerm")); err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return fmt.Errorf("reading the metadata log: %w", err)
	}
	// A term is stored before any entry or snapshot. A node that was being refilled asks its peers again,
	// because it may have caught up and voted before its record said so.
	if s.dir.rec.Joined && (s.dir.rec.JoinID == "" || s.dir.rec.Added) && s.oldTerm == 0 {
		return status.Errorf(status.Corrupt, "the metadata log in %s is missing", s.dir.path)
	}
	last, err := s.logs.LastIndex()
	if err != nil {
		return fmt.Errorf("reading the metadata log: %w", err)
	}
	if bad > 0 {
		if err := s.snapshotInstead(bad, last); err != nil {
			return err
		}
	}
	snaps, err := s.soundSnapshots(whole)
	if err != nil {
		return err
	}
	newest := uint64(0)
	if len(snaps) > 0 {
		newest = snaps[0].Index
	}
	if err := s.logs.forgetOld(whole, newest); err != nil {
		return fmt.Errorf("removing entries that a snapshot replaced from the metadata log: %w", err)
	}
	s.oldIndex = max(newest, last)
	switch {
	case !s.dir.rec.Joined:
		s.setPhase(phaseNew)
	case pending(s.lineage.Load().proto()):
		s.setPhase(phaseRestored)
	default:
		s.setPhase(phaseStarting)
	}
	if s.fsm, s.kept, err = s.openState(newest, last); err != nil {
		return err
	}
	s.fsm.knows, s.fsm.fatal, s.fsm.room, s.fsm.mine = s.cfg.format, s.fail, s.roomToStore, s.leadsIn
	var used uint32
	if err := s.fsm.read(func(kv state.KV) { used = state.FormatOf(kv) }); err != nil {
		return err
	}
	if used > s.cfg.format {
		return tooNew(used, s.cfg.format)
	}
	return nil
}

// openState opens the state that belongs to the newest snapshot and a log that ends at last.
func (s *Server) openState(snapIndex, last uint64) (f *fsm, kept bool, err error) {
	reach, err := snapshotReach(s.dir.path)
	if err != nil {
		return nil, false, err
	}
	// Only a leader's snapshot can be ahead of an intact log. The salvaged file still proves a loss if an
	// interrupted start has wiped the state.
	if had, end := max(reach, s.salvagedIndex()), max(last, snapIndex); had > end && s.alone() {
		return nil, false, status.Errorf(status.Corrupt, "the metadata log has lost entries: it ends at %d, and this node had applied %d", end, had)
	}
	return openFSM(s.dir.file("state"), tableBytes(s.id), s.cfg.boot, snapIndex, max(last, reach))
}

// openLog opens and verifies raft's log and vote. whole is the index from which the log is intact,
// and bad is the last corrupt entry.
func (s *Server) openLog() (whole, bad uint64, err error) {
	name := s.dir.file("raft.db")
	err = catchCorruption("the metadata log "+name, func() (err error) {
		s.bolt, err = openLogFile(name, s.log)
		return err
	})
	switch {
	case errors.Is(err, bolterrors.ErrInvalid), errors.Is(err, bolterrors.ErrChecksum), errors.Is(err, bolterrors.ErrVersionMismatch):
		return 0, 0, status.Errorf(status.Corrupt, "the metadata log %s is corrupt (%w)", name, err)
	case err != nil:
		return 0, 0, fmt.Errorf("opening the metadata log %s: %w", name, err)
	}
	s.bolt.fatal = s.fail
	s.logs = &checksummedLog{LogStore: s.bolt}
	s.vote = checksummedVote{s.bolt}
	whole, bad, err = s.logs.check()
	if err := errors.Join(err, s.vote.check()); err != nil {
		return 0, 0, fmt.Errorf("reading the metadata log %s: %w", name, err)
	}
	s.logs.doubt, s.badLog = s.logDoubt, make(chan struct{}, 1)
	s.logs.room = s.roomToStore
	return whole, bad, nil
}

// snapshotsKept is the number of snapshots kept on disk. If the newest is corrupt, the previous one
// and the retained log take its place.
const snapshotsKept = 3

// soundSnapshots verifies every snapshot and removes the corrupt ones. It then checks that there is
// no gap between the newest remaining snapshot and the log, which is intact from index whole on.
// With a gap, raft would restore the snapshot and get stuck.
func (s *Server) soundSnapshots(whole uint64) ([]*raft.SnapshotMeta, error) {
	all, err := s.snaps.FileSnapshotStore.List()
	if err == nil {
		err = s.snaps.checkListed()
	}
	if err != nil {
		return nil, fmt.Errorf("listing the metadata snapshots: %w", err)
	}
	if len(all) > 0 { // the previous process may have died before it synced the newest snapshot's directory entry
		if err := linux.SyncName(filepath.Join(s.snaps.dir, all[0].ID)); err != nil {
			return nil, fmt.Errorf("syncing the metadata snapshots: %w", err)
		}
	}
	var sound []*raft.SnapshotMeta
	for _, m := range all {
		_, r, err := s.snaps.Open(m.ID) // verifies its checksums
		if err == nil {
			err = r.Close()
		}
		if err == nil {
			sound = append(sound, m)
			continue
		}
		if mayBeIntact(err) {
			if len(sound) > 0 { // a newer one replaces it
				continue
			}
			return nil, s.snaps.errUnreadable(m.ID, err)
		}
		s.log.Warn("removing a corrupt metadata snapshot", "snapshot", m.ID, "err", err)
		s.cfg.Retries.Remember(noteRepaired, fmt.Errorf("snapshot %s was corrupt: %w", m.ID, err))
		if err := os.RemoveAll(filepath.Join(s.snaps.dir, m.ID)); err != nil {
			return nil, err
		}
	}
	switch {
	case len(sound) == 0 && whole <= 1 && len(all) == 0, len(sound) > 0 && (whole == 0 || whole <= sound[0].Index+1):
		return sound, nil
	}
	return nil, status.Errorf(status.Corrupt, "the metadata in %s is corrupt: the log is intact from entry %d on, and no valid snapshot reaches "+
		"that far", s.dir.path, whole)
}

// closeFiles leaves the fields set, because the daemon may still ask a closed server for its status.
func (s *Server) closeFiles() (err error) {
	if s.filesClosed.Swap(true) {
		return nil
	}
	err = s.dials.close()
	if s.fsm != nil {
		err = errors.Join(err, s.fsm.close())
	}
	if s.bolt != nil {
		err = errors.Join(err, s.bolt.Close())
	}
	if s.dir != nil {
		err = errors.Join(err, s.dir.close())
	}
	return err
}
