// This file commits the leader's own Housekeeping commands.

package server

import (
	"math"
	"math/rand/v2"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// housekeepingSteps is the most commands in one round, so that other work gets its turn.
const housekeepingSteps = 64

// housekeeping commits the work that is due, because the state machine has no clock of its own. An
// idle check reads a single key.
func (s *Server) housekeeping(*leader.Term, time.Duration) error {
	for range housekeepingSteps {
		var op *pb.Housekeeping
		err := s.fsm.read(func(kv state.KV) { op = s.fsm.clock.due(kv, s.cfg.boot()) })
		if err == nil && op == nil {
			break
		}
		if err == nil {
			err = s.propose(op)
		}
		if err != nil {
			return err
		}
	}
	return s.recordTiebreaker()
}

// audit commits an entry at which every node records its state hash, if anything has changed since
// the last one. While a disk is slow it always does, so that the write shows when the disk has
// recovered.
func (s *Server) audit(*leader.Term, time.Duration) error {
	if at, _ := s.fsm.at(); at <= s.fsm.auditIndex() && !s.anySlowDisk() {
		return nil
	}
	return s.propose(&pb.Housekeeping{Audit: true})
}

// propose commits one of the leader's own commands. It refuses one that is newer than the state
// version, which the nodes would accept and ignore.
func (s *Server) propose(op *pb.Housekeeping) error {
	cmd := housekeepingOf(op)
	if err := s.checkFormat(cmd); err != nil {
		return err
	}
	res, err := node{s}.Commit(cmd)
	if err != nil {
		return err
	}
	return status.New(status.Kind(res.Status), res.Detail)
}

func housekeepingOf(op *pb.Housekeeping) *pb.Command {
	return &pb.Command{Who: leader.Name, Op: &pb.Command_Housekeeping{Housekeeping: op}}
}

// beginRestored commits the first entry after a restore, regardless of free space.
func (s *Server) beginRestored() error {
	is := false
	if err := s.fsm.read(func(kv state.KV) { is = state.Restored(kv) }); err != nil || !is {
		return err
	}
	_, err := s.stampAndCommit(housekeepingOf(&pb.Housekeeping{Restored: 1 + rand.Uint64N(math.MaxUint64)}))
	return err
}
