// This file decides at Open whether the writes that a killed process has left in the stage belong to
// the log.
//
// Each head names the boot and the stage in which acknowledged writes are safe. An Open with another
// stage, or with none, therefore treats a kill as a power loss. So do older releases.

package store

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// stageMark separates the boot ID in a head from the ID of the stage, which has 16 digits.
const stageMark = "+"

const stageNameBytes = len(stageMark) + 16

// nameBoot sets the name that this opening's heads give to the boot.
func (s *Store) nameBoot() {
	if s.boot = s.cfg.BootID; s.cfg.Stage != nil {
		s.boot += fmt.Sprintf("%s%016x", stageMark, s.cfg.Stage.ID())
	}
}

// Boot identifies the boot and the stage. What was written survives for as long as it stays the same.
func (s *Store) Boot() string { return s.boot }

// Keeps reports whether everything that was written under an earlier result of Boot has survived.
func (s *Store) Keeps(boot string) bool { return boot == s.boot || boot == s.cfg.BootID }

// StageLost reports whether Open had to treat a kill as a power loss, because it could not use the stage of
// the killed process.
func (s *Store) StageLost() bool { return s.stageLost }

// withoutStage returns the system's boot ID in a result of Boot.
func withoutStage(boot string) string {
	id, _, _ := strings.Cut(boot, stageMark)
	return id
}

// recoverStage completes the log from the stage if it can, and then updates c.uses.
func (s *Store) recoverStage(c *recovery) error {
	stage := s.cfg.Stage
	if stage == nil {
		return nil
	}
	if stage.FinishPartial(finishPartial); !s.stageContinuesLog(c) {
		c.stageLost = stage.FirstUnwritten() != nil
		return nil
	}
	if err := s.checkReads(c); err != nil { // the leftovers could overwrite a later opening's log
		return err
	}
	if err := stage.Restore(); err != nil {
		return status.Errorf(status.IO, "write what the last process left in the staging area: %w", err)
	}
	c.w.release()
	c.w = newWindow(s.disk)
	c.uses = s.findUses(&c.w)
	return nil
}

// startStage gives up the leftovers that were not restored. It comes late in Open, so that they survive an
// Open that fails because the disk is unreadable for a while.
func (s *Store) startStage() {
	if s.cfg.Stage != nil {
		s.cfg.Stage.Drop()
		s.nameBoot()
	}
}

// anchorHead makes this opening's head part of the log, if it follows a gap: the next batch explains the
// gap. Otherwise an Open without the stage would cut the head off, and trust the boot of an older one.
func (s *Store) anchorHead() error {
	if s.cfg.Stage == nil || s.open.gen == s.recovered+1 {
		return nil
	}
	var out outbox
	s.mu.Lock()
	if err := s.makeRoom(batchRoom, 0); err != nil {
		s.fail(err, &out)
	}
	return s.awaitStaged(&out, func(*outbox) {})
}

// writeOutStage starts writing what is staged, and stops the store if an earlier write has failed.
func (s *Store) writeOutStage() {
	if s.cfg.Stage == nil {
		return
	}
	if err := s.cfg.Stage.WriteOut(); err != nil {
		var out outbox
		s.mu.Lock()
		if !s.stopped() {
			s.fail(status.Errorf(status.IO, "write to the disk: %w", err), &out)
		}
		s.unlock(&out)
	}
}

// stageContinuesLog reports whether the stage has leftovers, and the disk is as their process left it.
// They would overwrite other data if the store has been opened without the stage since, or replaced by
// an older copy.
func (s *Store) stageContinuesLog(c *recovery) bool {
	first, ok := parseBatch(s.cfg.Stage.FirstUnwritten())
	if !ok || first.mark != s.super.mark() || len(c.uses) == 0 {
		return false
	}
	if slices.ContainsFunc(c.uses, func(u use) bool { return u.opening > first.opening }) {
		return false
	}
	var newest *head
	for i := len(c.uses) - 1; i >= 0 && newest == nil; i-- {
		newest = s.readHead(&c.w, c.uses[i])
	}
	if newest == nil || newest.opening != first.opening || newest.boot != s.boot {
		return false
	}
	reached := func(h *batchHead, _ uint32, _ []byte) error {
		if h.lsn+1 >= first.lsn {
			return errDone
		}
		return nil
	}
	return s.scan(&c.w, c.uses[len(c.uses)-1], reached) == errDone
}
