package server

import (
	"crypto/sha256"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// After a day without any node, the first token and the first event have today's date, although the
// nodes have not compared their clocks periodically yet and one of them stays down.
func TestFirstCommandAfterStartHasTodaysDate(t *testing.T) {
	t.Parallel()
	var off atomic.Int64
	tr := newTrio(t, func(_ int, c *Config) {
		c.clock = func() time.Time { return time.Now().Add(time.Duration(off.Load())) }
		c.audit = time.Hour
	})
	ctx := tr.ctx()
	hostUp(t, ctx, tr.client(), 1)
	tr.raised()
	for i := range tr.nodes {
		tr.stop(i)
	}
	off.Store(int64(24 * time.Hour))
	today := time.Now().Add(23 * time.Hour).UnixNano()
	tr.start(0)
	tr.start(1)
	sum := sha256.Sum256([]byte("secret"))
	must(t, ctx, tr.client(), &pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{SecretSha256: sum[:], Uses: 1, ValidSeconds: 60}}})
	if err := tr.nodes[tr.leader()].fsm.read(func(kv state.KV) {
		events, tokens := state.Events(kv, 0, 0), state.Tokens(kv)
		if last := events[len(events)-1]; last.TimeUnixNs < today || len(tokens) != 1 || tokens[0].UntilUnixNs < today {
			t.Errorf("dated at the time of the stop: %v, %v", last, tokens)
		}
	}); err != nil {
		t.Fatal(err)
	}
}
