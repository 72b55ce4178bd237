package store

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// newSummarized returns a store whose chunk 1 has block 0 of 200 pages, in a checkpoint with summaries.
func newSummarized(t *testing.T, index int64) *paged {
	p := &paged{t: t, d: formatMem(t), pages: newMemPages(), every: 1 << 60, index: index, summaries: 1}
	p.open("boot-1")
	p.s.UpgradeFinished()
	for n := range ids.Block(200) {
		p.write(1, n*pageBlocks, 1, uint64(n))
	}
	p.checkpoint()
	return p
}

// reopen is like kill, but reads no page itself.
func (p *paged) reopen(boot string) {
	p.t.Helper()
	p.d, p.pages = p.d.Crash(1, 100), p.pages.crash(1, 100, false)
	p.open(boot)
}

func (p *paged) wantCounters() {
	p.t.Helper()
	if why := figures(p.s); why != "" {
		p.t.Fatal(why)
	}
}

func TestOpenReadsNoPage(t *testing.T) {
	p := newSummarized(t, 0)
	for n := range ids.Block(20) {
		p.write(1, n*pageBlocks, 1, 1000+uint64(n))
	}
	p.write(2, 5, 2, 7)
	live := p.s.Usage().LiveBytes
	if p.reopen("boot-1"); p.pages.loads+p.pages.gets != 0 || p.s.Usage().LiveBytes != live {
		t.Fatalf("%d loads and %d fetches found %d live bytes of %d", p.pages.loads, p.pages.gets, p.s.Usage().LiveBytes, live)
	}
	p.holds(1, 19*pageBlocks, 1, 1019)
	p.holds(1, 199*pageBlocks, 1, 199)
	p.holds(2, 5, 2, 7)
	p.wantCounters()
}

func TestOpenReadsAllPagesAfterAPowerLoss(t *testing.T) {
	p := newSummarized(t, 0)
	if p.reopen("boot-2"); p.pages.loads != 1 {
		t.Errorf("%d loads after a power loss", p.pages.loads)
	}
	p.write(1, 1, 1, 5)
	p.checkpoint()
	if err := p.s.Close(); err != nil {
		t.Fatal(err)
	}
	if p.reopen("boot-3"); p.pages.loads != 0 {
		t.Errorf("%d loads after a shutdown and a reboot", p.pages.loads)
	}
	p.holds(1, 1, 1, 5)
	p.wantCounters()
}

func TestNoSummariesUntilUpgradeIsFinished(t *testing.T) {
	p := &paged{t: t, d: formatMem(t), pages: newMemPages(), every: 1 << 60, summaries: 1}
	p.open("boot-1")
	p.write(1, 0, 1, 1)
	p.checkpoint()
	for key := range p.pages.keys {
		if strings.HasPrefix(key, summaryPrefix) {
			t.Fatalf("the previous release does not know the key %x", key)
		}
	}
	p.write(1, 0, 1, 2) // a change that is older than the summaries
	p.s.UpgradeFinished()
	p.checkpoint()
	if p.reopen("boot-1"); p.pages.loads != 0 {
		t.Error("the next checkpoint has no summaries")
	}
	p.wantCounters()
}

// A page that was saved after the checkpoint may reflect a write that the log has lost.
func TestOpenIgnoresPagesNewerThanItsCheckpoint(t *testing.T) {
	p := newSummarized(t, 0)
	log := p.d.Crash(1, 100)
	p.write(1, 0, 1, 666)
	p.write(3, 0, 1, 666)
	p.s.LimitMemory(1, 1<<30)
	p.d = log
	for range 3 { // the second time from a checkpoint that is newer than the lost write
		if p.reopen("boot-1"); p.pages.loads != 0 {
			t.Fatal("all pages were read")
		}
		p.checkpoint()
		p.s.LimitMemory(1, 1<<30)
		p.holds(1, 0, 1, 0)
	}
	if p.reopen("boot-2"); p.pages.wipes != 0 || len(p.s.roots) < 2 || p.s.chunkOf(1, 3, 0) != nil {
		t.Fatalf("the lost write has left a page behind: the checkpoints are %v", p.s.roots)
	}
}

func TestDamagedSummariesAreIgnored(t *testing.T) {
	chunk, counters := (&chunk{v: &vol{id: 1}, id: 1}).summaryKey(0), segmentsKey(0)
	for _, k := range []summaryKey{chunk, counters, journalKey} {
		for _, flip := range []bool{false, true} {
			p := newSummarized(t, 0)
			p.write(1, 0, 1, 5)
			p.checkpoint()
			for val := range uint64(2) {
				p.write(1, pageBlocks, 1, 6+val)
				p.s.LimitMemory(1, 1<<30)
			}
			key := string(k.encode())
			versions := p.pages.keys[key]
			i := len(versions) - 1
			if k == journalKey {
				i--
			}
			if versions[i].page = bytes.Clone(versions[i].page); flip {
				versions[i].page[9] ^= 1
			} else {
				p.pages.keys[key] = append(versions[:i], versions[i+1:]...)
			}
			if p.reopen("boot-1"); p.pages.loads != 1 || p.pages.wipes != 0 {
				t.Fatalf("record %c, flipped %v: %d loads, %d wipes", k.kind, flip, p.pages.loads, p.pages.wipes)
			}
			p.holds(1, pageBlocks, 1, 7)
			p.wantCounters()
		}
	}
}

func TestDamagedPageIsFoundWhenFetched(t *testing.T) {
	for _, byReplay := range []bool{false, true} {
		p := newSummarized(t, 0)
		if byReplay {
			mustOK(t, ask(p.s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: 1, Count: 1, Version: ids.MakeVersion(1, 999)}))
		}
		delete(p.pages.keys, string(pageKey{1, 1, 0, 0}.appendTo(nil)))
		if p.reopen("boot-1"); !byReplay {
			if r := ask(p.s, readOf(1, 0, 1, 0)); r.Status != status.IO {
				t.Fatalf("a read of the lost page: %v", r.Err())
			}
			p.reopen("boot-1")
		}
		p.holds(1, 0, 1, 0)
		p.wantCounters()
	}
}

func TestOpenLeavesADroppedVolumeToStep(t *testing.T) {
	p := newSummarized(t, 0)
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Drop, Volume: 1}))
	if p.reopen("boot-1"); p.pages.gets != 0 || p.s.Holds(1) {
		t.Fatalf("%d pages of the dropped volume were fetched", p.pages.gets)
	}
	p.checkpoint()
	p.checkpoint()
	p.checkpoint()
	if p.s.Usage().LiveBytes != 0 || len(p.pages.keys) != 2 {
		t.Errorf("%d bytes are live, and there are %d keys besides the journal and the counters", p.s.Usage().LiveBytes, len(p.pages.keys)-2)
	}
}

// Writes, trims and drops arrive between all batches of a checkpoint, and force pages out of memory.
func TestSummariesMatchPagesSavedUnderLoad(t *testing.T) {
	for seed := range uint64(6) {
		p, rng := newSummarized(t, int64(1+seed%2*400)*pageBytes), rand.New(rand.NewPCG(seed, 0))
		const first, chunks = 10, 300
		for c := range ids.ChunkID(chunks) {
			p.write(first+c, 0, 1, 1)
		}
		p.pages.hang, p.s.cfg.CheckpointBytes = true, 1
		for before := p.s.roots[0]; p.s.roots[0] == before; p.step(1) {
			for range 3 {
				p.ctr++
				q := put(first+ids.ChunkID(rng.IntN(chunks)), ids.Block(rng.IntN(2)), 1, ids.MakeVersion(1, p.ctr), 2)
				if k := rng.IntN(8); k == 0 {
					q = wire.Request{Kind: wire.Drop, Volume: 1, Chunk: q.Chunk}
				} else if k == 1 {
					q = wire.Request{Kind: wire.Zero, Volume: 1, Chunk: q.Chunk, Count: uint32(1 + rng.IntN(2)*127), Version: q.Version}
				}
				p.s.Submit([]*wire.Request{&q}, newInbox())
			}
			p.pages.complete()
		}
		if p.reopen("boot-1"); p.pages.loads != 0 {
			t.Fatalf("seed %d: the summaries were not valid", seed)
		}
		p.wantCounters()
	}
}

// Dropping a layer does not hide a chunk that has been dropped and readmitted before.
func TestReadmittedChunkServesWhileALayerLeaves(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, put(1, 0, 1, ids.MakeVersion(1, 1), 1)))
	mustOK(t, ask(s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 1}))
	mustOK(t, ask(s, wire.Request{Kind: wire.Digest, Flags: wire.FlagBackfill, Volume: 1, Chunk: 1, Count: 1}))
	mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Count: 600 * pageBlocks, Version: ids.MakeVersion(1, 2)}))
	if mustOK(t, ask(s, layersOf(1, [2]ids.LayerID{1}))); len(s.leaving) == 0 {
		t.Fatal("the layer has left at once")
	}
	mustOK(t, ask(s, wire.Request{Kind: wire.Read, Volume: 1, Chunk: 1, Layer: 1, Count: 1}))
}

// The fixture has the records of a checkpoint of format3.gz, by key.
func TestSummariesFixture(t *testing.T) {
	p := &paged{t: t, d: unpack(t, "testdata/format3.gz"), pages: newMemPages(), every: 1 << 60, summaries: 1}
	p.open("boot-1")
	p.s.UpgradeFinished()
	p.checkpoint()
	var records []SavedPage
	if _, err := p.pages.Load(Newest, summaryPrefix, func(r SavedPage, _ bool) error { records = append(records, r); return nil }); err != nil {
		t.Fatal(err)
	}
	got, err := json.MarshalIndent(records, "", "\t")
	if err != nil {
		t.Fatal(err)
	}
	if want, err := os.ReadFile("testdata/summaries1.json"); err != nil || !bytes.Equal(got, bytes.TrimSpace(want)) {
		t.Errorf("%v; the records are:\n%s", err, got)
	}
	_, m := archived(formatTags)
	if p.reopen("boot-1"); p.pages.loads != 0 {
		t.Error("all pages were read")
	}
	verify(t, p.s, m, 2, "opened from summaries")
}

// FuzzSummaries checks that no record with a correct checksum makes the loader panic.
func FuzzSummaries(f *testing.F) {
	f.Add(true, appendBool(appendPacked(nil, packedPage{summary{form: evictedPlain, data: 1}, blockSet{1}}), true))
	f.Add(false, make([]byte, countersFixed+counterBytes))
	f.Fuzz(func(t *testing.T, ofChunk bool, content []byte) {
		s, k := newStore(Config{}, super{segBlocks: minSegBlocks, segments: minSegments}), segmentsKey(0)
		if ofChunk {
			k = summaryKey{chunkRecord, pageKey{volume: 1, chunk: 1}}
		}
		l := summaryLoader{s: s}
		if err := l.add(k.record(bytes.Clone(content)), false); err == nil && (l.pages > recordPages || s.live > l.pages*pageBlocks) {
			t.Errorf("%d pages with %d live blocks", l.pages, s.live)
		}
	})
}
