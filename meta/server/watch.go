package server

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements Watch. Every node keeps its most recently applied changes in a ring buffer,
// and any node streams them to a watcher from the revision that the watcher names. The ring is the
// only buffer: if a slow watcher's position is overwritten, it is told to resync.

const (
	newsKept   = 16_384          // changes kept; the ring grows to twice this before the oldest are dropped
	newsBatch  = 1024            // changes per reply
	watchBeat  = 3 * time.Second // interval of keepalive replies
	watchStale = 6 * time.Second // a follower without leader contact for this long ends its watches
	maxWatches = 20_000          // concurrent watches per node
)

// changeRing buffers recent changes.
type changeRing struct {
	mu   sync.Mutex // guards all below
	ring []changed  // newest last; at most 2 * newsKept
	from uint64     // all changes above this revision are in the ring
	to   uint64     // up to this one
	wake chan struct{}
}

type changed struct {
	revision uint64
	change   *pb.Change
}

// begin empties the ring. Changes up to revision are unknown from now on.
func (n *changeRing) begin(revision uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ring, n.from, n.to = nil, revision, revision
	n.wakeWatchers()
}

// add appends the changes of a batch. Revisions must increase.
func (n *changeRing) add(revision uint64, cs []*pb.Change) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range cs {
		n.ring = append(n.ring, changed{revision, c})
	}
	if over := len(n.ring) - newsKept; over > newsKept { // rarely, because it copies the retained changes
		n.from = n.ring[over-1].revision // the rest of that batch is useless
		for over < len(n.ring) && n.ring[over].revision == n.from {
			over++
		}
		n.ring = append([]changed(nil), n.ring[over:]...)
	}
	n.to = revision
	n.wakeWatchers()
}

func (n *changeRing) wakeWatchers() {
	if n.wake != nil {
		close(n.wake)
		n.wake = nil
	}
}

// since returns a reply with the changes after a revision, the revision that they reach, and
// whether any were lost. It also returns a channel that is closed at the next change.
func (n *changeRing) since(after uint64) (rep *pb.WatchReply, wake <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.wake == nil {
		n.wake = make(chan struct{})
	}
	rep = &pb.WatchReply{Revision: max(after, n.to)}
	if after < n.from {
		rep.Resync = true
		return rep, n.wake
	}
	lo, hi := 0, len(n.ring) // find the first change above after
	for lo < hi {
		if mid := (lo + hi) / 2; n.ring[mid].revision <= after {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	for i := lo; i < len(n.ring); i++ {
		if len(rep.Changes) >= newsBatch && n.ring[i].revision != n.ring[i-1].revision {
			rep.Revision = n.ring[i-1].revision
			break
		}
		rep.Changes = append(rep.Changes, n.ring[i].change)
	}
	return rep, n.wake
}

// Watch implements pb.MetaServer.
func (s *Server) Watch(req *pb.WatchRequest, out pb.Meta_WatchServer) error {
	if s.watches.Add(1) > maxWatches {
		s.watches.Add(-1)
		return out.Send(&pb.WatchReply{Detail: "this node has too many watchers: try another node"})
	}
	defer s.watches.Add(-1)
	after, news := req.After, &s.fsm.news
	all := access.TenantOf(keyring.Caller(out.Context())) == "" // tenant users are notified of events and tasks only, and query their own
	if after == 0 {                                             // a new watcher starts from now, with a resync
		after, _ = s.fsm.at()
		if err := out.Send(&pb.WatchReply{Revision: after, Resync: true}); err != nil {
			return err
		}
	}
	beat := time.NewTicker(watchBeat)
	defer beat.Stop()
	for beats := 0; ; {
		rep, wake := news.since(after)
		if len(rep.Changes) > 0 || rep.Resync || beats > 0 {
			if why := s.stale(); why != "" {
				return out.Send(&pb.WatchReply{Revision: after, Detail: why})
			}
			if s.behind(after) {
				rep.Resync, rep.Revision = true, s.applied()
			}
			full := len(rep.Changes) >= newsBatch
			if !all {
				rep.Changes = slices.DeleteFunc(rep.Changes, func(c *pb.Change) bool { return c.GetEvent() == 0 && c.GetTask() == 0 })
			}
			if err := out.Send(rep); err != nil {
				return err
			}
			after, beats = rep.Revision, 0
			if full {
				continue
			}
		}
		select {
		case <-wake:
		case <-beat.C:
			beats++
		case <-out.Context().Done():
			return out.Context().Err()
		case <-s.ctx.Done():
			return status.Errorf(status.Shutdown, "this metadata node is shutting down")
		}
	}
}

// stale returns the reason why this node's view may be too old to serve a watch, or "".
func (s *Server) stale() string {
	r := s.raft.Load()
	switch {
	case r == nil:
		return "this metadata node is starting: try another node"
	case r.State() == raft.Leader:
		return ""
	case time.Since(r.LastContact()) > watchStale:
		return "this metadata node has lost contact with the leader: try another node"
	}
	return ""
}

// behind reports whether a watcher has seen a revision beyond this leader's log, which means that
// the cluster was restored.
func (s *Server) behind(after uint64) bool {
	r := s.raft.Load()
	return r != nil && r.State() == raft.Leader && r.LastIndex() < after
}
