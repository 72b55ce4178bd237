package server

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// unwritableVote is a stable store whose writes fail while failed is set.
type unwritableVote struct {
	raft.StableStore
	failed *atomic.Bool
}

func (v unwritableVote) Set(key, val []byte) error {
	if v.failed.Load() {
		return syscall.EROFS
	}
	return v.StableStore.Set(key, val)
}

func (v unwritableVote) SetUint64(key []byte, val uint64) error {
	if v.failed.Load() {
		return syscall.EROFS
	}
	return v.StableStore.SetUint64(key, val)
}

// A node that cannot store a new term says so, and the others go on without it. It can be stopped and started
// meanwhile, and rejoins when its disk works.
func TestNodeThatCannotStoreItsTermStepsAside(t *testing.T) {
	t.Parallel()
	var failed [3]atomic.Bool
	tr := newTrio(t, func(i int, c *Config) {
		c.vote = func(s raft.StableStore) raft.StableStore { return unwritableVote{s, &failed[i]} }
	})
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	tr.agree()
	sick := tr.leader()
	failed[sick].Store(true)
	stalls := func(volume string) {
		t.Helper()
		until(t, func() string {
			n := tr.nodes[sick].node()
			if n.State == stateStalled && strings.Contains(n.Detail, syscall.EROFS.Error()) {
				return ""
			}
			if n.Leader {
				other := tr.nodes[(sick+1)%3]
				_ = tr.nodes[sick].trans.TimeoutNow(raft.ServerID(other.id), raft.ServerAddress(other.node().RaftAddr), // it is repeated
					&raft.TimeoutNowRequest{ProtocolVersion: raft.ProtocolVersionMax}, &raft.TimeoutNowResponse{})
			}
			return "the node is a " + n.State
		})
		must(t, ctx, c, create(volume))
	}
	stalls("while-leading")
	tr.stop(sick)
	tr.start(sick)
	stalls("after-a-restart")

	failed[sick].Store(false)
	tr.agree()
	tr.stop((sick + 1) % 3)
	must(t, ctx, c, create("with-its-vote"))
	if s := tr.nodes[sick]; s.Err() != nil || s.node().State == stateStalled {
		t.Errorf("the node is %s: %v", s.node().State, s.Err())
	}
}
