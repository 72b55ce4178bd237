package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func isConfirmation(_ int, q *wire.Request) bool { return q.Kind == wire.Stat }

func TestLeaseThatArrivesExpiredCompletesNoRead(t *testing.T) {
	w := leaseless(t, 1)
	w.keep = isConfirmation
	var got []status.Kind
	w.peek(0, &got)
	w.until("it has its data", func() bool { return len(w.kept) > 0 })
	if w.step(&Lease{Until: w.now}); len(got) > 0 {
		w.fail("the read was answered %v", got)
	}
}

func TestOlderLeaseDoesNotShortenNewerOne(t *testing.T) {
	w := leaseless(t, 1)
	w.step(&Lease{Until: w.now + time.Hour})
	w.step(&Lease{Until: w.now})
	if w.must(0, 4); w.stores[0].stats() > 0 {
		w.fail("the read had to be confirmed")
	}
}

// A store that has lost the seal would not have refused this engine for a newer one that it has lost too.
func TestConfirmNeedsTheEnginesEpoch(t *testing.T) {
	w := leaseless(t, 1)
	w.stores[1].epoch = 0
	var got []status.Kind
	w.peek(0, &got)
	if w.settleFor(time.Second); len(got) > 0 {
		w.fail("the read was answered %v", got)
	}
}

func TestConfirmIgnoresReplyToFailedRound(t *testing.T) {
	w := leaseless(t, 1)
	w.keep = func(i int, q *wire.Request) bool { return i == 2 && isConfirmation(i, q) }
	w.stores[1].tamper = func(_ *wire.Request, r *wire.Reply) {
		if r.Kind == wire.Stat {
			r.Status, w.stores[1].tamper = status.Unavailable, nil
		}
	}
	var got []status.Kind
	w.peek(0, &got)
	w.until("the second round", func() bool { return len(w.kept) == 2 && w.e.confirm.need == 1 })
	w.keep = nil
	w.kept[0]()
	if w.until("delivered", func() bool { return len(w.pending) == 0 }); len(got) > 0 {
		w.fail("the read was answered %v", got)
	}
	w.kept[1]()
	w.until("read", w.idle)
}

func TestConfirmWaitsForTheSealOfANewConnection(t *testing.T) {
	w := leaseless(t, 1)
	if w.restart(1); w.e.Confirmable() {
		w.fail("a member that is not sealed may confirm")
	}
	w.until("sealed", w.e.Confirmable)
}

// A newer epoch need not seal the stores of a chunk that the shrink may have removed by now.
func TestConfirmImpossibleWithOnlyChunksBeyondTheEnd(t *testing.T) {
	w := newWorld(t, 1)
	w.serving()
	w.write(lastBlock, 9)
	w.until("written", func() bool { return w.idle() && w.e.Confirmable() })
	w.vol.SizeBytes, w.vol.ShrunkFrom, w.vol.Revision = testChunk, testSize, w.vol.Revision+1
	if w.step(&Refresh{Volume: w.known()}); w.e.Confirmable() {
		w.fail("reads may be confirmed")
	}
}

func TestRenewalConfirmsOnlyEarlierReads(t *testing.T) {
	w := newWorld(t, 1)
	w.lease = time.Nanosecond
	w.serving()
	var got []status.Kind
	w.now += time.Second
	w.peek(0, &got)
	w.now += time.Second
	w.peek(0, &got)
	if w.step(&Lease{Asked: w.now}); len(got) != 1 || !w.e.AwaitsRenewal() {
		w.fail("the reads were answered %v", got)
	}
}

// The last part that a renewal confirms makes the whole trim wait for one.
func TestRenewalsConfirmLongTrim(t *testing.T) {
	w := newWorld(t, 1)
	w.lease, w.vol.SizeBytes = time.Nanosecond, 5<<30
	w.serving()
	w.now += time.Second
	w.do(&Op{Kind: OpTrim, Len: 2 * partChunks * testChunk}, w.ok("trim"))
	for w.e.AwaitsRenewal() {
		w.now += time.Second
		w.step(&Lease{Asked: w.now})
	}
	if !w.idle() {
		w.fail("the trim was never answered")
	}
}
