package server

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// This file adapts the raft transport to slow disks (see disk_latency.go).

// slowDisk gives the transport information about its node's disk.
type slowDisk struct {
	// blockedIn reports whether raft's main loop is waiting for a write that does not yet count as
	// hung, and the node has seen no higher term.
	blockedIn func(term uint64) bool
	patience  func() time.Duration // time to allow for a peer's writes
}

// heartbeatWait is how long a heartbeat waits for raft's main loop before blockedIn is checked.
const heartbeatWait = 20 * time.Millisecond

// heartbeat hands a heartbeat to raft's main loop, or acknowledges it directly while the disk
// blocks that loop, because the leader's fixed lease would otherwise expire. Unlike raft's own fast
// path this changes no state. It confirms only that this node has not voted in a later term, as
// askTerm does (leadership_check.go).
func (t *transport) heartbeat(rpc raft.RPC) {
	if t.refuseOwn(rpc) {
		return
	}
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
			rpc.Respond(&raft.AppendEntriesResponse{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(t.id), Term: req.Term, Success: true}, nil)
			return
		}
	}
}

// requestVote retries a request that has timed out while the peer may still be writing its vote. A
// new election would need the same writes again.
func (t *transport) requestVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	for began := time.Now(); ; {
		sent := time.Now()
		err := t.NetworkTransport.RequestVote(id, target, req, resp)
		if d := t.disk.Load(); err == nil || d == nil || time.Since(sent) < raftTimeout || time.Since(began) > min(d.patience(), maxElection) {
			return err
		}
	}
}

// abstainFor is the number of election timeouts for which a node that has resigned does not
// campaign.
const abstainFor = 10

// resignation is a term in which this node has stopped leading.
type resignation struct {
	term  uint64
	until time.Time // the node requests no votes before this time
}

var errResigned = errors.New("this node has resigned as leader")

// resign makes the leader of a term stop sending, so that the others elect a successor. Dropping
// messages is always safe, unlike raft's leadership transfer (raft_members.go). Call it before
// logging, because the messages may go to the disk that hangs.
func (t *transport) resign(term uint64, abstain time.Duration) {
	t.resignation.Store(&resignation{term, time.Now().Add(abstain)})
}

func (t *transport) resignedIn(term uint64) bool {
	r := t.resignation.Load()
	return r != nil && r.term == term
}

func (t *transport) abstains() bool {
	r := t.resignation.Load()
	return t.yields.Load() || r != nil && time.Now().Before(r.until)
}

// AppendEntriesPipeline implements raft.Transport.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := t.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	return pipeline{buffered(p), t}, nil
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
