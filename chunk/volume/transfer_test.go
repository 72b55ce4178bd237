package volume

import (
	"maps"
	"testing"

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
