// This file sets the cluster's wall-clock time before a new leader serves anything. Cluster time
// stops while no node runs, so events, tokens and credentials would be dated at the time of the stop.

package server

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// askAgainAfter is the pause before a node that did not respond is asked for its clock again.
const askAgainAfter = 50 * time.Millisecond

// setTimeOfDay adjusts the cluster's wall-clock time if a majority of the nodes agrees on another. If
// none agrees, or the disks are full, the leader serves with the time that it has.
func (s *Server) setTimeOfDay() error {
	measures := false
	if err := s.fsm.read(func(kv state.KV) { measures = state.Measures(kv) }); err != nil || !measures {
		return err
	}
	if _, _, agreed := s.fsm.clock.majority(s.cfg.boot()); !agreed {
		s.awaitClocks()
	}
	op := s.fsm.clock.adjustment(s.cfg.boot())
	if op == nil {
		return nil
	}
	if err := s.propose(op); status.Of(err) == status.Unavailable || status.Of(err) == status.Unknown {
		return err
	}
	return nil
}

// awaitClocks compares the voters' clocks. It returns as soon as a majority agrees, so that a dead
// node does not delay the new leader, and after askTimeout at the latest.
func (s *Server) awaitClocks() {
	ctx, cancel := context.WithTimeout(s.ctx, askTimeout)
	defer cancel()
	peers := s.peersOf(voters(s.servers()))
	ahead := make(chan int64, len(peers)) // of this node's clock
	for _, p := range peers {
		go func() {
			if p.ID == s.id {
				ahead <- 0
			} else if rep := s.askUntil(ctx, p); rep != nil {
				ahead <- rep.UnixNs - s.cfg.clock().UnixNano()
			}
		}()
	}
	var heard []int64
	for agreed := false; !agreed && len(heard) < len(peers); {
		select {
		case d := <-ahead:
			heard = append(heard, d)
		case <-ctx.Done():
			return
		}
		var clocks []int64
		for _, d := range heard {
			clocks = append(clocks, s.cfg.clock().UnixNano()+d)
		}
		s.fsm.clock.compare(clocks, len(peers), s.cfg.boot())
		_, _, agreed = s.fsm.clock.majority(s.cfg.boot())
	}
}

// askUntil asks a node for its status until it responds or ctx ends.
func (s *Server) askUntil(ctx context.Context, p Peer) *pb.NodeReply {
	for {
		if rep := s.askNode(ctx, p.APIAddr); rep.GetId() == p.ID && rep.UnixNs != 0 {
			return rep
		}
		if linux.Sleep(ctx, askAgainAfter) != nil {
			return nil
		}
	}
}
