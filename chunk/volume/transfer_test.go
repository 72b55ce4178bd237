package volume

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// transferOne runs a transfer of one entry to its successful end.
func (w *world) transferOne(t *transfer, en wire.Entry) {
	t.runs, t.live = runs([]wire.Entry{en}), func() bool { return true }
	t.ended = func(f *failure) {
		if f != nil {
			w.fail("the transfer failed: %v", f.rep.Err())
		}
	}
	w.e.out = &w.out
	w.e.runTransfer(t)
	w.drain()
	w.until("transferred", func() bool { return t.over })
}

func TestTransferPassesOverSourceWithBadReply(t *testing.T) {
	for name, spoil := range map[string]func(*wire.Reply){
		"no entries":      func(r *wire.Reply) { r.Entries = nil },
		"too little data": func(r *wire.Reply) { r.Data = make([]byte, 100) },
		"wrong data":      func(r *wire.Reply) { r.Data[0]++ },
	} {
		t.Run(name, func(t *testing.T) {
			w := filled(t, 1, 4)
			w.stores[0].tamper = func(_ *wire.Request, r *wire.Reply) {
				if r.Kind == wire.Read {
					spoil(r)
				}
			}
			delete(w.stores[2].blocks, w.key(0))
			rs := w.e.replicas
			w.transferOne(&transfer{from: rs[:2], to: rs[2:], limit: ids.MaxVersion}, w.stores[0].blocks[w.key(0)].en)
			w.same()
		})
	}
}

// The target receives such a write from the engine, which decides whether it is acknowledged.
func TestTransferSkipsBlockOverwrittenSinceItWasListed(t *testing.T) {
	w := filled(t, 1, 4)
	listed := w.stores[0].blocks[w.key(0)].en
	w.write(0, 50)
	w.until("written", w.idle)
	delete(w.stores[2].blocks, w.key(0))
	rs := w.e.replicas
	w.transferOne(&transfer{from: rs[:1], to: rs[2:], limit: w.stores[0].blocks[w.key(0)].en.Version}, listed)
	if b, ok := w.stores[2].blocks[w.key(0)]; ok {
		w.fail("%+v was installed", b.en)
	}
}

func TestRescuedBlockDoesNotReplaceNewerOne(t *testing.T) {
	w := filled(t, 1, 4)
	k := w.key(0)
	old := w.stores[0].blocks[k]
	w.write(0, 50)
	w.until("written", w.idle)
	w.stores[0].blocks[k] = old
	rs := w.e.replicas
	w.transferOne(&transfer{from: rs[:1], rescue: rs[0], to: rs[2:], limit: ids.MaxVersion}, old.en)
	if got := w.value(w.stores[2].blocks[k]); got != 50 {
		w.fail("the target holds %d", got)
	}
}

func TestDifferenceLeavesOutWritesSinceTheJoinBegan(t *testing.T) {
	const from = 10
	at := func(v ids.Version) []wire.Entry { return []wire.Entry{{Kind: wire.EntryData, Version: v}} }
	for name, x := range map[string]struct {
		joiner, source []wire.Entry
		copied         int
	}{
		"on neither":                   {at(from - 2), at(from - 1), 1},
		"on the source":                {at(from - 1), at(from), 0},
		"on the joiner":                {at(from), at(from - 1), 0},
		"on the joiner, over a hole":   {at(from), nil, 0},
		"before the join, over a hole": {at(from - 1), nil, 1},
	} {
		if got := difference(from, x.joiner, x.source); len(got) != x.copied {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestLogOfAnotherIncarnationDoesNotContinue(t *testing.T) {
	r := &replica{incarnation: 1, mark: mark{run: 7, lsn: 100}}
	for incarnation, want := range map[ids.Incarnation]bool{1: true, 2: false} {
		sealed := &wire.Reply{Incarnation: incarnation, Count64: 100}
		if sealed.SetRuns(wire.Runs{Current: 7}); r.logContinues(sealed) != want {
			t.Errorf("incarnation %d continues the log: %v", incarnation, !want)
		}
	}
}

func TestJoinerIsIdenticalOnlyUpToAVersionOfThisEpoch(t *testing.T) {
	e, r := &Engine{epoch: 2}, &replica{history: memberHistory{leftAt: ids.MakeVersion(2, 9)}}
	for durable, want := range map[ids.Version]ids.Version{ids.MakeVersion(2, 5): ids.MakeVersion(2, 5), ids.MakeVersion(1, 5): 0} {
		if got := e.identicalUpTo(r, &join{durable: durable}); got != want {
			t.Errorf("durable up to %v: identical up to %v", durable, got)
		}
	}
}

// The copy has brought such a write, and the target may have received a later one since.
func TestWriteFromBeforeACopyIsNotSentToItsTarget(t *testing.T) {
	const from = 10
	for name, begin := range map[string]func(*job, *replica){
		"join":     func(_ *job, r *replica) { r.join = &join{from: from} },
		"backfill": func(j *job, _ *replica) { j.c.backfills = []*backfill{2: {phase: backfillCopy, from: from}} },
	} {
		for version, want := range map[ids.Version]int{from - 1: 0, from: 1} {
			w := filled(t, 1, 4)
			w.keep = only(0)
			w.write(0, 50)
			j := w.e.inFlight.all()[0]
			j.version, j.sent = version, 0
			begin(j, j.c.replicas[2])
			var out Out
			w.e.out = &out
			if w.e.sendJob(j, 2); len(out.Sends) != want {
				t.Errorf("%s from %d: version %d is sent %d times", name, from, version, len(out.Sends))
			}
		}
	}
}

// The restored store's durable version shows from where on it lacks writes, wherever it is in the list.
func TestAttachCopiesFromTheLowestDurableVersion(t *testing.T) {
	for i := range testStores {
		w := filled(t, 1, 4)
		w.detached()
		s := w.stores[i]
		image, durable := maps.Clone(s.blocks), s.durableVersion
		w.serving()
		w.write(0, 50)
		w.until("written", w.idle)
		w.detached()
		s.blocks, s.durable, s.durableVersion = image, maps.Clone(image), durable
		w.serving()
		w.same()
	}
}

// A write is in flight when the target of a copy becomes required. It waits for the target, unless the copy has
// brought it.
func TestWriteInFlightWaitsForNewlyRequiredReplica(t *testing.T) {
	type scenario struct {
		w        *world
		target   int
		begin    func()
		required func() bool
	}
	for name, prepare := range map[string]func() scenario{
		"join": func() scenario {
			w := filled(t, 1, 4)
			r := w.e.replicas[2]
			w.fall(2)
			w.until("excluded", func() bool { return !r.inSync })
			w.settleFor(2 * joinBackoff)
			return scenario{w, 2, func() { w.fall(2) }, r.required}
		},
		"backfill": func() scenario {
			w := drainable(t, 1, 3)
			return scenario{w, 3, func() { w.drainStore(2) }, func() bool {
				return slices.ContainsFunc(w.e.relocations.backfills, func(f *backfill) bool { return f.required })
			}}
		},
	} {
		for _, before := range []bool{false, true} {
			x := prepare()
			w := x.w
			// The member that the write waits for is not given up as late.
			w.e.cfg.Stall = time.Hour
			var compared bool
			w.keep = func(i int, q *wire.Request) bool {
				compared = compared || i == x.target && q.Kind == wire.Digest
				return q.Kind == wire.Write && (i == 1 || i == x.target)
			}
			if before {
				w.plainWrite(0, 50)
			}
			x.begin()
			if w.until("comparing", func() bool { return compared }); !before {
				w.plainWrite(0, 50)
			}
			if w.until("required", x.required); w.idle() {
				w.fail("%s: the write is not in flight", name)
			}
			w.release()
			w.keep = func(i int, q *wire.Request) bool { return q.Kind == wire.Write && i == x.target }
			if w.settleFor(100 * time.Millisecond); w.idle() != before {
				w.fail("%s: issued before the copy: %v, acknowledged without the target: %v", name, before, w.idle())
			}
			w.release()
			if w.until("written", w.idle); w.value(w.stores[x.target].blocks[w.key(0)]) != 50 {
				w.fail("%s: the target lacks the write", name)
			}
		}
	}
}

// The others have poison for a flushed write. The member whose disk fails the read would get it too if it had to join.
func TestAttachKeepsSickMemberWithLastCopyOfFlushedWrite(t *testing.T) {
	w := filled(t, 1, 4)
	w.detached()
	for i, s := range w.stores[1:] {
		w.poison(i+1, 3)
		s.durableVersion = s.blocks[w.key(3)].en.Version - 1
	}
	w.stores[0].failing = true
	if w.serving(); !w.vol.Members[0].InSync {
		w.fail("the member was excluded")
	}
	w.stores[0].failing = false
	w.must(3, 1)
}

// The end of a copy from before the attach restarted must not count for one that is still running.
func TestAttachIgnoresCopyOfEarlierAttempt(t *testing.T) {
	w := leftBehind(t, 1, 0, 50)
	w.keep = func(_ int, q *wire.Request) bool { return q.Kind == wire.Read }
	w.attach()
	w.until("copying", func() bool { return len(w.kept) == 1 })
	w.restart(2)
	w.until("copying again", func() bool { return len(w.kept) == 2 })
	second := w.kept[1]
	w.kept = w.kept[:1]
	w.release()
	if w.settleFor(200 * time.Millisecond); w.e.State() != Attaching {
		w.fail("the attach has ended before its copy")
	}
	second()
	w.until("serving", func() bool { return w.e.State() == Serving })
	w.same()
}

// startCopy begins a paced transfer of block 0 from store 0 to store 2.
func (w *world) startCopy() *transfer {
	t := &transfer{from: w.e.replicas[:1], to: w.e.replicas[2:], limit: ids.MaxVersion, paced: true,
		runs: runs([]wire.Entry{w.stores[0].blocks[w.key(0)].en}), live: func() bool { return true }, ended: func(*failure) {}}
	w.e.out = &w.out
	w.e.runTransfer(t)
	w.drain()
	return t
}

func TestCopyYieldsToAGuestThatWaits(t *testing.T) {
	for kind, begin := range map[wire.Kind]func(*world){
		wire.Write: func(w *world) { w.write(1, 9) },
		wire.Flush: func(w *world) { w.write(1, 9); w.until("written", w.idle); w.flush() },
	} {
		w := filled(t, 1, 4)
		w.keep = func(_ int, q *wire.Request) bool { return q.Kind == kind }
		begin(w)
		copying := w.startCopy()
		if !copying.held {
			w.fail("a copy starts while the guest waits for a %s", kind)
		}
		if w.until("copied", func() bool { return copying.over }); w.idle() {
			w.fail("the copy has waited for the end of a %s that hangs", kind)
		}
	}
}

func TestTransferInstallsFromTheBufferOfItsRead(t *testing.T) {
	w, out := filled(t, 1, 4), Out{}
	rep := &wire.Reply{Pooled: true, Data: buffers.Get(3 * ids.BlockSize)}
	for b, version := range []ids.Version{1, 9, 1} { // the second was overwritten meanwhile
		rep.Entries = append(rep.Entries, wire.Entry{Block: ids.Block(b), Version: version, Kind: wire.EntryData})
		rep.Data[b*ids.BlockSize] = byte(b)
	}
	w.e.out = &out
	w.e.installRead(&transfer{to: w.e.replicas[2:], limit: 5}, rep.Entries, rep)
	if data := out.Sends[0].Req.Data; &data[0] != &rep.Data[0] {
		t.Error("the data was copied to another buffer")
	} else if len(data) != 2*ids.BlockSize || data[0] != 0 || data[ids.BlockSize] != 2 {
		t.Error("the wrong blocks are installed")
	}
}
