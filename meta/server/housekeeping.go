package server

import (
	"errors"
	"math"
	"math/rand/v2"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// housekeepingSteps are done in a row; then others have their turn.
const housekeepingSteps = 64

// housekeeping does what is due: state has no clock of its own. A look costs one read
// of one key.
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
			return errors.Join(err, s.raiseFormat())
		}
	}
	return s.raiseFormat()
}

// audit has every node note its state's hash, if something has happened since the last.
// While a disk is slow, the entry also shows when it has recovered.
func (s *Server) audit(*leader.Term, time.Duration) error {
	if at, _ := s.fsm.at(); at <= s.fsm.auditIndex() && !s.anySlowDisk() {
		return nil
	}
	return s.propose(&pb.Housekeeping{Audit: true})
}

// propose puts the leader's own command into the log.
func (s *Server) propose(op *pb.Housekeeping) error {
	res, err := node{s}.Commit(housekeepingOf(op))
	if err != nil {
		return err
	}
	return status.New(status.Kind(res.Status), res.Detail)
}

func housekeepingOf(op *pb.Housekeeping) *pb.Command {
	return &pb.Command{Who: leader.Name, Op: &pb.Command_Housekeeping{Housekeeping: op}}
}

// beginRestored puts the first entry after a restore into the log, however full the disk is.
func (s *Server) beginRestored() error {
	is := false
	if err := s.fsm.read(func(kv state.KV) { is = state.Restored(kv) }); err != nil || !is {
		return err
	}
	_, err := s.stampAndCommit(housekeepingOf(&pb.Housekeeping{Restored: 1 + rand.Uint64N(math.MaxUint64)}))
	return err
}
