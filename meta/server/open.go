package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// begins gives the node its id. Crash points: before the record the next start
// makes another id, of which nobody has heard.
func (s *Server) begins() error {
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
	if rec.JoinID != "" { // also when the file does not say join any more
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

// openHealing opens the files; damaged ones are emptied, once, if the others can
// give them back.
func (s *Server) openHealing() error {
	if err := s.heal(); err != nil {
		return err
	}
	err := s.openFiles()
	if status.Of(err) != status.Corrupt || len(s.others()) == 0 {
		return err
	}
	s.log.Error("this metadata node is damaged", "err", err)
	if s.bolt != nil {
		if err := guard("the metadata log", s.bolt.Close); err != nil {
			s.log.Warn("closing what is emptied next", "err", err)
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

// openFiles opens log, snapshots and state, reads all of the log, and refuses
// what cannot be this node's whole memory.
func (s *Server) openFiles() (err error) {
	whole, bad, err := s.openLog()
	if err != nil {
		return err
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(s.dir.path, snapshotsKept, raftLogger(s.log))
	if err != nil {
		return fmt.Errorf("opening the metadata snapshots in %s: %w", s.dir.path, err)
	}
	s.snaps = &checksummedSnaps{files, s.dir.file("snapshots"), s.roomToStore}
	has, err := raft.HasExistingState(s.logs, s.vote, s.snaps)
	if err != nil {
		return fmt.Errorf("reading the metadata log: %w", err)
	}
	if s.dir.rec.Joined && s.dir.rec.NeedIndex == 0 && (s.dir.rec.JoinID == "" || s.dir.rec.Added) && !has {
		return status.Errorf(status.Corrupt, "the metadata log in %s is gone: move the directory away and this node gets everything from the others", s.dir.path)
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
		return fmt.Errorf("removing what a snapshot replaced from the metadata log: %w", err)
	}
	s.oldIndex = max(newest, last)
	if s.oldTerm, err = s.vote.GetUint64([]byte("CurrentTerm")); err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return fmt.Errorf("reading the metadata log: %w", err)
	}
	switch {
	case !s.dir.rec.Joined:
		s.say(phaseNew)
	case pending(s.lineage.Load().proto()):
		s.say(phaseRestored)
	default:
		s.say(phaseStarting)
	}
	if s.fsm, s.kept, err = openFSM(s.dir.file("state"), tableBytes(s.id), s.cfg.boot, newest, last); err != nil {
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

// openLog opens raft's log and vote, reads all of both, and returns from which entry
// on the log is whole, and the last damaged one.
func (s *Server) openLog() (whole, bad uint64, err error) {
	name := s.dir.file("raft.db")
	err = guard("the metadata log "+name, func() (err error) {
		s.bolt, err = openLogFile(name, s.log)
		return err
	})
	switch {
	case errors.Is(err, bolterrors.ErrInvalid), errors.Is(err, bolterrors.ErrChecksum), errors.Is(err, bolterrors.ErrVersionMismatch):
		return 0, 0, status.Errorf(status.Corrupt, "the metadata log %s is damaged (%w): move the directory away and this node gets everything from the others", name, err)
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

// snapshotsKept is how many snapshots stay on disk: if the newest is damaged,
// the one before and the log kept behind it take its place.
const snapshotsKept = 3

// soundSnapshots reads every snapshot, removes those that are damaged, and makes
// sure that the newest one left and the log, whole from an entry on, leave no gap:
// raft would begin with an older one and stop in the middle.
func (s *Server) soundSnapshots(whole uint64) ([]*raft.SnapshotMeta, error) {
	all, err := s.snaps.FileSnapshotStore.List()
	if err != nil {
		return nil, fmt.Errorf("listing the metadata snapshots: %w", err)
	}
	if len(all) > 0 { // the last process may have ended before it synced the newest one's name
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
		s.log.Warn("a metadata snapshot is damaged and removed", "snapshot", m.ID, "err", err)
		if err := os.RemoveAll(filepath.Join(s.snaps.dir, m.ID)); err != nil {
			return nil, err
		}
	}
	switch {
	case len(sound) == 0 && whole <= 1 && len(all) == 0, len(sound) > 0 && (whole == 0 || whole <= sound[0].Index+1):
		return sound, nil
	}
	return nil, status.Errorf(status.Corrupt, "the metadata in %s is damaged: the log is whole from entry %d on, and no sound snapshot reaches up to there; move the directory away and this node gets everything from the others", s.dir.path, whole)
}

func (s *Server) closeFiles() (err error) {
	err = s.dials.close()
	if s.fsm != nil {
		err = errors.Join(err, s.fsm.close())
		s.fsm = nil
	}
	if s.bolt != nil {
		err = errors.Join(err, s.bolt.Close())
		s.bolt = nil
	}
	if s.dir != nil {
		err = errors.Join(err, s.dir.close())
		s.dir = nil
	}
	return err
}
