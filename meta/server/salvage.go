// This file saves the intact part of a node's data before a repair wipes it. The repair relies on the
// other nodes, and one power cut can damage the logs of them all.

package server

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"

	"github.com/cairnstore/cairn/proto/status"
)

// salvagedFile is a backup of what the node had when it last gave up its log. It becomes supersededSalvage
// when the node joins a restored cluster, whose log indexes mean other commands.
const (
	salvagedFile      = "salvaged.meta"
	supersededSalvage = "salvaged-before-restore.meta"
)

// salvage saves the state, or the newest intact snapshot if that is newer. Loading the snapshot replaces
// the state, so the only node of a cluster does that only if the state is older.
func (s *Server) salvage() (err error) {
	if err := s.room(freeOpen); err != nil {
		return err
	}
	r := &replay{dir: s.dir.path}
	if r.fsm, _, err = openFSM(s.dir.file("state"), tableBytes(s.id), s.cfg.boot, 0, math.MaxUint64); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.fsm.close()) }()
	r.fsm.fatal, r.fsm.room = func(err error) { r.tooNew = err }, s.roomToStore
	save := func() error {
		sn, err := r.fsm.snapshot()
		if err != nil {
			return err
		}
		defer sn.Release()
		if sn.applied <= s.salvagedIndex() { // an interrupted repair may have saved more
			return nil
		}
		l, _ := readLineage(r.dir) // it only guards against a wrong clock
		return s.saveBeforeRepair(salvagedFile, func(out io.Writer) error {
			return sn.writeBackup(out, sn.lastCommand(), max(1, r.at.Term), s.members(), l)
		})
	}
	if err = catchCorruption("the metadata state", save); mayBeIntact(err) {
		return err
	}
	reach, _ := snapshotReach(r.dir) // an unreadable snapshot is no better than the state
	if applied, _ := r.fsm.at(); applied >= reach && len(s.others()) == 0 {
		return err
	}
	return errors.Join(err, catchCorruption("a metadata snapshot", func() error {
		if err := errors.Join(r.loadSnapshot(), r.tooNew); err != nil {
			return err
		}
		return save()
	}))
}

// salvagedIndex returns the index of the last command in salvagedFile, or 0.
func (s *Server) salvagedIndex() uint64 {
	f, err := os.Open(s.dir.file(salvagedFile))
	if err != nil {
		return 0
	}
	defer f.Close() //nolint:errcheck // only read
	h, err := readHeader(f)
	if err != nil {
		return 0
	}
	return h.Index
}

// failAlone adds the remedy to the corruption of a node that knows of no other. Its log stays in place.
func (s *Server) failAlone(corrupt error) error {
	if !s.alone() {
		return fmt.Errorf("%w; this node has not finished joining its cluster: move %s away, start it again and repeat `cairn meta add`", corrupt, s.dir.path)
	}
	if err := s.salvage(); err != nil {
		s.log.Warn("cannot save the intact metadata", "err", err)
	}
	err := fmt.Errorf("%w; this is the cluster's only node, so restore a backup (`cairn meta restore`)", corrupt)
	if index := s.salvagedIndex(); index > 0 {
		return fmt.Errorf("%w; %s is one up to log entry %d", err, s.dir.file(salvagedFile), index)
	}
	return err
}

// errAllWiped says what to do if no node is left to repair from.
func (s *Server) errAllWiped() error {
	const what = "this metadata node's data was corrupt and has been wiped, and no other node has any: restore a backup (`cairn meta restore`)"
	if index := s.salvagedIndex(); index > 0 {
		return status.Errorf(status.Corrupt, what+"; %s is one up to log entry %d, but another node may have a newer one", s.dir.file(salvagedFile), index)
	}
	return status.Errorf(status.Corrupt, what)
}
