package server

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/proto/status"
)

// This file lets a damaged node repair itself. Such a node is "in doubt": it stops serving,
// and at its next start it wipes the suspect data.
//
//	wrong state                 the state is wiped, and rebuilt from the log and a snapshot
//	                            of the majority's state (state_copy.go)
//	corrupt log, vote or        everything is wiped, and the node rejoins like one with a new
//	snapshot                    directory (bootstrap.go): it votes again once it has everything
//	                            that any peer had when asked; salvage.go first saves what is intact
//
// The record notes which case applies before anything is removed, so a crash partway changes
// nothing. The only node of a cluster has no peer to repair from.

// errHeals marks errors after which the next start, even in the same process, repairs the node.
var errHeals = errors.New("the next start repairs it")

const (
	doubtState = "state"
	doubtAll   = "all"
)

// Heals reports whether a node that stopped with err (Server.Err) should be restarted immediately.
// The error is a status.Conflict if the node had diverged and has copied the majority's state.
func Heals(err error) bool { return errors.Is(err, errHeals) }

// inDoubt records which data is suspect and stops the node.
func (s *Server) inDoubt(what string, why error) {
	s.mu.Lock()
	over := s.err != nil || s.closed
	s.mu.Unlock()
	if over {
		return
	}
	s.fail(errors.Join(fmt.Errorf("%w: %w", why, errHeals), s.recordDoubt(what)))
}

// recordDoubt makes the next start wipe at least the given data.
func (s *Server) recordDoubt(what string) error {
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	if s.dir.rec.Doubt != doubtAll {
		s.dir.rec.Doubt = what
	}
	return s.dir.save()
}

// mayBeIntact reports whether err is a failure of the machine, such as an I/O error or a full disk, and
// so does not show that the data is damaged or missing.
func mayBeIntact(err error) bool {
	var errno syscall.Errno
	return errors.As(err, &errno) && errno != syscall.ENOENT ||
		errors.Is(err, status.NoSpace) || errors.Is(err, status.Unavailable)
}

// heal wipes the suspect data before it is opened.
func (s *Server) heal() error {
	d := s.dir
	if d.rec.Doubt == "" {
		return nil
	}
	names := []string{"state", "state.opening"}
	if d.rec.Doubt == doubtAll {
		if len(s.others()) == 0 {
			return s.failAlone(status.Errorf(status.Corrupt, "the metadata in %s is corrupt", d.path))
		}
		if err := s.salvage(); mayBeIntact(err) {
			return fmt.Errorf("this metadata node's data is corrupt, and it cannot save the intact part before it repairs itself (%w): remove the cause, "+
				"or move %s away if the other nodes are healthy", err, d.path)
		} else if err != nil { // damaged data must still be replaced
			s.log.Warn("cannot save all intact metadata before the repair", "err", err)
		}
		names = append(names, "raft.db", "snapshots")
		d.rec.Joined, d.rec.NeedIndex, d.rec.Lost = false, 0, true
	}
	s.log.Warn("this metadata node's data is corrupt or has diverged: wiping it to rebuild", "emptied", names)
	s.cfg.Retries.Remember(noteRepaired, fmt.Errorf("its data was corrupt or had diverged, so it rebuilt %s", strings.Join(names, ", ")))
	for _, n := range names {
		if err := os.RemoveAll(d.file(n)); err != nil {
			return fmt.Errorf("wiping %s: %w", d.file(n), err)
		}
	}
	d.rec.Doubt = ""
	return d.save()
}
