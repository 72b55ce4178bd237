package volume

import (
	"bytes"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A clone's read waits while its origin's hosts are up but their stores are not open, have failed
// or are closing. It continues when one store returns.
func TestCloneReadWaitsForOriginStore(t *testing.T) {
	const rounds = 2 * maxLooks
	for _, k := range []status.Kind{status.Unavailable, status.IO, status.Shutdown} {
		o, w, want := cloned(t, 1)
		refused := 0
		for _, s := range o.stores {
			s.tamper = func(q *wire.Request, r *wire.Reply) {
				if q.Kind == wire.Read {
					refused++
					*r = wire.Reply{Kind: q.Kind, ID: q.ID, Status: k}
				}
			}
		}
		op := w.do(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, w.ok("read"))
		w.settleFor(rounds * absentRetry)
		if w.done[op] == nil || refused > (rounds+1)*len(o.stores) {
			w.fail("%v: the read does not wait; the stores were asked %d times", k, refused)
		}
		o.stores[2].tamper = nil
		w.until("read", w.idle)
		if !bytes.Equal(op.Data, want[:ids.BlockSize]) {
			w.fail("%v: the read returns other data than the snapshot has", k)
		}
	}
}

// No member of the clone is missing, so only the wait shows the problem.
func TestWaitForOriginIsReported(t *testing.T) {
	o, w, _ := cloned(t, 1)
	for _, s := range o.stores {
		s.tamper = func(q *wire.Request, r *wire.Reply) {
			if q.Kind == wire.Read {
				*r = wire.Reply{Kind: q.Kind, ID: q.ID, Status: status.Unavailable}
			}
		}
	}
	w.do(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, w.ok("read"))
	if w.settleFor(reportWaitAfter / 2); w.e.Info().Why != "" {
		w.fail("the read has only begun to wait")
	}
	w.settleFor(reportWaitAfter)
	if in := w.e.Info(); !strings.HasPrefix(in.Why, "a read has waited") || in.Oldest < reportWaitAfter {
		w.fail("the oldest request has waited for %v, and the reason is %q", in.Oldest, in.Why)
	}
	o.stores[2].tamper = nil
	if w.until("read", w.idle); w.e.Info().Why != "" {
		w.fail("the read is still reported")
	}
}

// The only source that the clone knows never returns, and the parent has other replicas by now.
func TestWaitingCloneReadFindsNewSources(t *testing.T) {
	_, w, want := cloned(t, 1)
	rebuilt := w.origins
	w.origins = func() []*pb.OriginState {
		states := rebuilt()
		states[0].Volume.Members = states[0].Volume.Members[:1]
		return states
	}
	w.step(&Origins{States: w.originStates()})
	w.fall(3)
	w.settleFor(reportWaitAfter)
	w.origins = rebuilt
	w.reads(0, ids.BlockSize, want)
}
