package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// foundEmpty trims the only block of a volume, and ends a round of the search that finds its chunk empty.
func (w *world) foundEmpty() {
	w.do(&Op{Kind: OpTrim, Len: ids.BlockSize}, func(status.Kind) {})
	w.until("trimmed", w.idle)
	w.endSearch()
}

func (w *world) endSearch() {
	c := w.e.chunks.at(0)
	w.e.empties.found, w.e.empties.unwritten = []measured{{c, true}}, map[*chunk]bool{c: true}
	w.step(&Tick{})
}

// A command that arrived after the handover would be fenced, and the waiting operations would fail
// instead of being retried on the new host.
func TestHandoverWaitsForCharges(t *testing.T) {
	w := filled(t, 1, 1)
	w.hold = func(m *MetaCall) bool { return m.Charge != nil || m.HandOver != nil }
	w.foundEmpty()
	w.step(&HandOver{Host: "host-2", Session: "s"})
	w.settleFor(time.Second)
	if w.e.charges.call == nil || w.e.hand.call != nil {
		w.fail("the handover did not wait")
	}
	w.step(&MetaDone{Call: w.e.charges.call, Result: &pb.Result{}})
	w.until("asked", func() bool { return w.e.hand.call != nil })
	if w.endSearch(); w.e.charges.call != nil {
		w.fail("a chunk is reported during the handover")
	}
}

func TestChunkTrimmedWithoutMetadataStaysWritable(t *testing.T) {
	w := filled(t, 1, 1)
	w.hold = func(*MetaCall) bool { return true }
	w.settleFor(metaSilence)
	w.foundEmpty()
	w.write(0, 7)
	w.until("written", w.idle)
	if w.step(&Refresh{Volume: w.known()}); w.e.charges.call != nil {
		w.fail("the written chunk is reported as empty")
	}
}
