package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
)

// This file verifies, for reads and leases, that this node still leads: that no later leader was
// elected before the request.
//
// Raft's VerifyLeader sends a heartbeat and counts the acknowledgements. That passes twice through
// the leader's main loop and once through a follower's (because of hashicorp/raft issue 695), and
// these loops also wait for log writes. So the node first asks enough peers for their current term,
// which blocks on nothing.
//
// This is safe without any clock. A later leader needs the votes of a majority, each of which has
// the later term in memory and on disk before it votes, and terms never decrease. If a majority,
// including this node, still has this node's term after the request arrived, no later leader had
// been elected when it arrived.
//
// A node that has lost its data may have voted and forgotten it, so it does not report its term
// until it may vote again (bootstrap.go). If no majority confirms
// the term, VerifyLeader decides.

// verifyTerm confirms with a majority that t had not ended when verifyTerm was called.
func (s *Server) verifyTerm(t *term) error {
	if err := s.verify.do(); err != nil {
		return s.notLeader()
	}
	if now, err := s.lead(); err != nil || now != t {
		return s.notLeader()
	}
	return nil
}

// confirm verifies that this node leads in its current term. If it succeeds although another leader
// was elected before the call, this node has since been elected in a later term, which the caller
// detects by checking the term afterwards.
func (s *Server) confirm() error {
	r := s.raft.Load()
	if term := r.CurrentTerm(); r.State() == raft.Leader && s.termStands(term) {
		return nil
	}
	return r.VerifyLeader().Error()
}

// askMore is how long to wait for the first peers before asking all the others. A reply takes well
// under a millisecond, but each request wakes two processes.
const askMore = 2 * time.Millisecond

// termStands reports whether a majority currently has the given term. It asks only as many peers as
// needed, and asks the rest if one of them disagrees or is late.
func (s *Server) termStands(term uint64) bool {
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.Timeout)
	defer cancel() // the first replies are enough
	all := voters(s.servers())
	missing, rest := len(all)/2+1, make([]raft.Server, 0, len(all))
	for _, v := range all {
		if string(v.ID) == s.id {
			missing--
		} else {
			rest = append(rest, v)
		}
	}
	s.lateness.order(rest)
	said := make(chan answered, len(rest))
	var out []raft.ServerID // asked, with no reply yet
	ask := func(n int) {
		for _, v := range rest[:n] {
			p := s.peerOf(v)
			out = append(out, v.ID)
			go func() { said <- answered{v.ID, s.askTerm(ctx, p) == term} }() // ends with ctx
		}
		rest = rest[n:]
	}
	ask(min(max(missing, 0), len(rest)))
	late := time.NewTimer(askMore)
	defer late.Stop()
	for missing > 0 && len(out) > 0 {
		select {
		case a := <-said:
			out = slices.DeleteFunc(out, func(id raft.ServerID) bool { return id == a.by })
			if a.yes {
				missing--
				continue
			}
			s.lateness.note(a.by)
			ask(len(rest))
		case <-late.C:
			if len(rest) > 0 { // otherwise the timer was not waiting for these peers
				s.lateness.note(out...)
				ask(len(rest))
			}
		}
	}
	return missing <= 0
}

type answered struct {
	by  raft.ServerID
	yes bool
}

// lateness remembers the peers that replied late, so that they are asked last.
type lateness struct {
	mu sync.Mutex
	at map[raft.ServerID]time.Time
}

func (l *lateness) note(ids ...raft.ServerID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at == nil {
		l.at = map[raft.ServerID]time.Time{}
	}
	for _, id := range ids {
		l.at[id] = time.Now()
	}
}

func (l *lateness) order(servers []raft.Server) {
	l.mu.Lock()
	defer l.mu.Unlock()
	slices.SortStableFunc(servers, func(x, y raft.Server) int { return l.at[x.ID].Compare(l.at[y.ID]) })
}

// askTerm returns a peer's term if the peer may vote, or 0.
func (s *Server) askTerm(ctx context.Context, p Peer) uint64 {
	c, err := s.dial(p.APIAddr)
	if err != nil {
		return 0
	}
	rep, err := pb.NewMetaClient(c).Node(ctx, &pb.NodeRequest{TermOnly: true})
	if err != nil || rep.Id != p.ID || !related(s.lineage.Load().proto(), rep.Lineage) {
		return 0
	}
	return rep.VotingTerm
}

// votingTerm returns this node's reply to askTerm.
func (s *Server) votingTerm() uint64 {
	r := s.raft.Load()
	if r == nil {
		return 0
	}
	term := r.CurrentTerm()
	if v := s.trans.vote; v != nil {
		if _, may := v.may(term); !may {
			return 0
		}
	}
	return term
}

// verifier lets concurrent calls share one leadership check. A call uses only a check that begins
// after the call.
type verifier struct {
	check func() error
	done  <-chan struct{} // closed when the node stops

	mu      sync.Mutex // guards both below
	next    *check
	running bool
}

type check struct {
	done chan struct{}
	err  error // set before done is closed
}

func (v *verifier) do() error {
	v.mu.Lock()
	c := v.next
	if c == nil {
		c = &check{done: make(chan struct{})}
		v.next = c
	}
	if !v.running {
		v.running = true
		go v.run() // exits when no check is queued
	}
	v.mu.Unlock()
	select {
	case <-c.done:
		return c.err
	case <-v.done: // raft drops pending requests when it shuts down
		return raft.ErrRaftShutdown
	}
}

func (v *verifier) run() {
	for {
		v.mu.Lock()
		c := v.next
		v.next = nil
		if c == nil {
			v.running = false
			v.mu.Unlock()
			return
		}
		v.mu.Unlock()
		c.err = v.check()
		close(c.done)
	}
}
