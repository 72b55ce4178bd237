// This file decides what a node does when its disk is nearly full. If a majority is better off, the
// node leaves the leadership to them. Otherwise it leads, and refuses the commands that would use
// up the reserve. disk_space.go keeps the node alive below that.

package server

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	freeReserve     = 64 << 20 // with less free space, only commands that keep volumes running are accepted
	freeLastReserve = 16 << 20 // with less free space, no command is accepted
)

// reserveKept returns the largest reserve that fits into the free space. Leaders for which it is
// the same accept the same commands.
func reserveKept(free uint64) uint64 {
	switch {
	case free >= freeReserve:
		return freeReserve
	case free >= freeLastReserve:
		return freeLastReserve
	}
	return 0
}

// reserveFor returns the free space that a command needs. Without those that need less, guests
// would stall or no space could be freed.
func reserveFor(cmd *pb.Command) uint64 {
	switch cmd.Op.(type) {
	case nil, *pb.Command_Housekeeping, *pb.Command_PurgeVolume, *pb.Command_DroppedCopies, *pb.Command_ChangeMembers, *pb.Command_Detach, *pb.Command_DeleteVolume, *pb.Command_CancelTask, *pb.Command_OpenSession, *pb.Command_MarkClients,
		*pb.Command_LockObject:
		return freeLastReserve
	}
	if guestWaitsFor(cmd) { // while it waits, its gateway cannot exclude a replica either
		return freeLastReserve
	}
	return freeReserve
}

// guestWaitsFor adds to state.GuestWaitsFor the session that a host needs for those commands.
func guestWaitsFor(cmd *pb.Command) bool {
	_, opens := cmd.Op.(*pb.Command_OpenSession)
	return state.GuestWaitsFor(cmd) || opens && strings.HasPrefix(cmd.Owner, "host/")
}

// checkFree refuses a command if disk space is low. The refusal is Unavailable, which clients of
// every release retry, if a guest waits for the command or the next leader will accept it.
func (s *Server) checkFree(cmd *pb.Command) error {
	reserve := reserveFor(cmd)
	err := s.checkReserve(reserve)
	if err != nil && (guestWaitsFor(cmd) || s.successorsFree.Load() >= reserve) {
		return status.New(status.Unavailable, err.Error())
	}
	return err
}

func (s *Server) checkReserve(reserve uint64) error {
	defer s.flight.begin()() // on a network file system, even this can hang
	free, err := s.cfg.free(s.cfg.Dir)
	if err != nil {
		return status.Errorf(status.IO, "the metadata leader cannot determine its free space: %w", err)
	}
	where := "the metadata leader " + nameOf(s.id)
	if others := s.quorumFree.Load(); others < free { // a commit needs space on a majority
		free, where = others, "a majority of the metadata nodes"
	}
	if free < reserve {
		return status.Errorf(status.NoSpace, "%s has only %d MiB free on the metadata disk, and reserves %d MiB: free some space there", where, free>>20, reserve>>20)
	}
	return nil
}

// peerFree records the free space that the other voters have reported. replies may include this
// node, and nil for a node that did not respond.
func (s *Server) peerFree(replies []*pb.NodeReply) {
	all := voters(s.servers())
	var free []uint64
	for _, r := range replies {
		if r.GetFreeBytes() > 0 && r.Id != s.id && role(all, r.Id) == "voter" && runsRaft(r) { // 0: it does not know
			free = append(free, r.FreeBytes)
		}
	}
	slices.Sort(free)
	quorum, successors := uint64(math.MaxUint64), uint64(0)
	needed := len(all) / 2 // besides this node
	if needed > 0 && len(free) >= needed {
		quorum = free[len(free)-needed]
	}
	if len(free) > needed {
		successors = free[len(free)-needed-1]
	}
	s.quorumFree.Store(quorum)
	s.quorumStalled.Store(len(free) < needed && slices.ContainsFunc(replies, func(r *pb.NodeReply) bool {
		return r.GetState() == stateStalled && r.Id != s.id && role(all, r.Id) == "voter"
	}))
	s.successorsFree.Store(successors)
}

// ownReserve returns the reserve that this node keeps. It keeps none if its disk does not answer, or
// if it cannot open files.
func (s *Server) ownReserve() uint64 {
	free, err := s.cfg.free(s.cfg.Dir)
	if err != nil || allowance.CheckDescriptors() != nil {
		return 0
	}
	return reserveKept(free)
}

// stepAside makes this node resign, and not campaign, while a majority without it can commit
// commands that it cannot. It campaigns again if they have had no leader for too long, because it
// may be the only node that can win.
func (s *Server) stepAside(leaderless time.Duration) {
	own, failing := s.ownReserve(), s.disk.failed.Load()
	if own == freeReserve && !failing {
		s.trans.yields.Store(false)
		return
	}
	s.peerFree(s.askAll(s.ctx, s.otherVoters()))
	theirs := reserveKept(s.successorsFree.Load())
	short := max(own, s.ownReserve()) < theirs // a shared disk may have changed meanwhile
	s.trans.yields.Store((short || failing && theirs > 0) && leaderless < abstainFor*s.cfg.Timeout)
	// Raft itself ends the term of a leader whose write fails.
	if term := s.raft.Load().CurrentTerm(); short && s.leadsIn(term) && !s.trans.resignedIn(term) {
		s.trans.resign(term, 0)
		s.log.Warn("resigning as metadata leader: this node's disk is nearly full, or it cannot open files", "dir", s.dir.path)
	}
}
