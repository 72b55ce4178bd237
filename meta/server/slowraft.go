package server

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// What the transport does for slow disks (disklatency.go).

// slowDisk is what the transport needs to know of its node's disk.
type slowDisk struct {
	// blockedIn reports whether raft's main loop waits for a write that does not count as
	// hung yet, and the node knows no term above this one.
	blockedIn func(term uint64) bool
	patience  func() time.Duration // for a peer's writes
}

// heartbeatWait is how long a heartbeat waits for raft's main loop before blockedIn is asked.
const heartbeatWait = 20 * time.Millisecond

// heartbeat hands a heartbeat to raft's main loop, or acknowledges it while the loop is
// blocked by the disk: the leader's lease is fixed, and would expire. Unlike raft's own
// shortcut this changes no state. It confirms only that this node has not voted in a later
// term, as askTerm does (verify.go).
func (t *transport) heartbeat(rpc raft.RPC) {
	req := rpc.Command.(*raft.AppendEntriesRequest)
	for {
		select {
		case t.out <- rpc:
			return
		case <-t.stop:
			return
		case <-time.After(heartbeatWait):
		}
		if d := t.disk.Load(); d != nil && d.blockedIn(req.Term) {
			rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, Term: req.Term, Success: true}, nil)
			return
		}
	}
}

// requestVote repeats a request that has timed out while the peer may still be writing its
// vote. A new election would need the same writes again.
func (t *transport) requestVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	for began := time.Now(); ; {
		sent := time.Now()
		err := t.NetworkTransport.RequestVote(id, target, req, resp)
		if d := t.disk.Load(); err == nil || d == nil || time.Since(sent) < raftTimeout || time.Since(began) > min(d.patience(), maxElection) {
			return err
		}
	}
}

// abstainFor is for how many election timeouts a node that has resigned is no candidate.
const abstainFor = 10

// resignation is a term in which this node has stopped leading.
type resignation struct {
	term  uint64
	until time.Time // it asks for no votes before
}

var errResigned = errors.New("this node has resigned as leader")

// resign makes the leader of a term fall silent, so that the others elect a successor.
// Dropping messages is always safe, which raft's transfer of leadership is not (nodes.go).
func (t *transport) resign(term uint64, abstain time.Duration) {
	t.resignation.Store(&resignation{term, time.Now().Add(abstain)})
}

func (t *transport) resignedIn(term uint64) bool {
	r := t.resignation.Load()
	return r != nil && r.term == term
}

func (t *transport) abstains() bool {
	r := t.resignation.Load()
	return r != nil && time.Now().Before(r.until)
}

// AppendEntriesPipeline implements raft.Transport.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := t.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	return pipeline{p, t}, nil
}

// pipeline sends nothing after a resignation.
type pipeline struct {
	raft.AppendPipeline
	t *transport
}

// AppendEntries implements raft.AppendPipeline.
func (p pipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if p.t.resignedIn(req.Term) {
		return nil, errResigned
	}
	return p.AppendPipeline.AppendEntries(req, resp)
}
