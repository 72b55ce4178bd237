package store

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// deepen adds n snapshots to the player's volume, each with one write.
func (p *layerPlayer) deepen(n int) {
	for range n {
		c, b := ids.ChunkID(1+p.rng.IntN(layerChunks)), ids.Block(layerFirst+p.rng.IntN(layerBlocks))
		ver, val := p.version(), p.values(1)
		q := layerPut(c, p.t.top, b, 1, ver, val)
		q.Epoch = p.epoch
		mustOK(p.player.t, ask(p.s, q))
		p.t.layers[p.t.top].blocks[blockID{c, b}] = state{wire.EntryData, ver, val}
		p.t.last++
		p.t.layers[p.t.last] = &layerModel{parent: p.t.top, blocks: model{}}
		p.t.top = p.t.last
	}
	mustOK(p.player.t, ask(p.s, p.t.list()))
}

// Reads through long chains match the model while blocks are merged, compacted and evicted beneath
// what the store remembers of them, and long lists survive closes and kills.
func TestDeepChainsAgainstTheModel(t *testing.T) {
	for seed := range uint64(2) {
		d := formatMem(t)
		reopen := func() *Store {
			c := Config{Disk: d, BootID: testBoot}
			if seed == 1 {
				c.IndexBytes, c.CheckpointBytes = 1000, 256<<10
			}
			s, err := Open(c)
			if err != nil || s.Usage().Note != "" {
				t.Fatalf("seed %d: %v, %+v", seed, err, s.Usage())
			}
			return s
		}
		p := newLayerPlayer(t, seed, reopen())
		for round := range 4 {
			p.deepen(max(0, wire.FewLayers+10-len(p.t.layers)))
			for range 60 {
				p.play(1)
				if why := p.checkTop(); why != "" {
					t.Fatalf("seed %d: %s", seed, why)
				}
			}
			p.mustBe("running")
			if round%2 == 1 {
				d = d.Crash(seed, 100)
			} else if err := p.s.Close(); err != nil {
				t.Fatal(err)
			}
			p.s = reopen()
			p.mustBe("opened again")
			if v := p.s.vols[1]; !slices.Equal(v.marks, marksOf(p.t.list().Entries)) {
				t.Fatalf("seed %d: the store lists %v", seed, v.marks)
			}
		}
	}
}

// checkTop is check for the top layer alone.
func (p *layerPlayer) checkTop() string {
	chain := p.t.chain(p.t.top)
	for c := ids.ChunkID(1); c <= layerChunks; c++ {
		r := mustOK(p.player.t, ask(p.s, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries, Volume: 1, Epoch: p.epoch, Chunk: c,
			Layer: chain[0], Chain: chain[1:], Block: layerFirst, Count: layerBlocks}))
		for i := range ids.Block(layerBlocks) {
			if why := compare(p.t.at(p.t.top, blockID{c, layerFirst + i}), r.Entries[i], r.Data[i*blockBytes:(i+1)*blockBytes]); why != "" {
				return fmt.Sprintf("chunk %d block %d: %s", c, layerFirst+i, why)
			}
		}
	}
	return ""
}

// straightList returns a Layers request for layers 0 to n-1, each the child of the one before, and
// a read of their top.
func straightList(n int) (list, read wire.Request) {
	list = wire.Request{Kind: wire.Layers, Volume: 1, Layer: ids.LayerID(n - 1)}
	read = wire.Request{Kind: wire.Read, Flags: wire.FlagEntries, Volume: 1, Chunk: 1, Layer: list.Layer, Count: 1}
	for l := range ids.LayerID(n) {
		list.Entries = append(list.Entries, wire.Entry{Layer: l, Sum: 1})
		if l > 0 {
			read.Chain = append(read.Chain, list.Layer-l)
		}
	}
	return list, read
}

func TestDeepChainNoticesChanges(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	list, read := straightList(wire.MaxLayers)
	mustOK(t, ask(s, layerPut(1, 3, 0, 1, 1, 10)))
	mustOK(t, ask(s, list))
	shows := func(layer ids.LayerID, val uint64) {
		t.Helper()
		if r := mustOK(t, ask(s, read)); r.Entries[0].Layer != layer || !bytes.Equal(r.Data, blockOf(val)) || r.Entries[0].Tag != tagFor(val) {
			t.Fatalf("%+v, want value %d from layer %d", r.Entries, val, layer)
		}
	}
	shows(3, 10)
	mustOK(t, ask(s, layerPut(1, 700, 0, 1, 2, encrypted+11))) // as a resync does
	shows(700, encrypted+11)
	mustOK(t, ask(s, wire.Request{Kind: wire.Install, Volume: 1, Chunk: 1, Limit: 9, Entries: []wire.Entry{{Layer: 700}}}))
	shows(3, 10)

	unsorted := read
	unsorted.Chain = slices.Clone(read.Chain)
	unsorted.Chain[50], unsorted.Chain[51] = unsorted.Chain[51], unsorted.Chain[50]
	if r := ask(s, unsorted); r.Status != status.Invalid {
		t.Errorf("a chain out of order: %v", r.Err())
	}
	mustOK(t, ask(s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 2}))
	shows(3, 10)
	list.Entries = slices.Delete(list.Entries, 500, 501)
	mustOK(t, ask(s, list))
	if r := ask(s, read); r.Status != status.NotFound {
		t.Errorf("a read through a dropped layer: %v", r.Err())
	}
}

// A block that was read once is found again without the index page of its layer.
func TestDeepChainFetchesEachPageOnce(t *testing.T) {
	s, err := Open(Config{Disk: formatMem(t), BootID: testBoot, IndexBytes: 1})
	if err != nil {
		t.Fatal(err)
	}
	const layers = 100
	list, read := straightList(layers + 1)
	for l := range layers {
		mustOK(t, ask(s, layerPut(1, ids.LayerID(l), ids.Block(l), 1, ids.Version(l+1), uint64(l))))
	}
	mustOK(t, ask(s, list))
	s.LimitMemory(4*pageBytes, 1<<30)
	fetched := func() uint64 {
		before := s.Usage().IndexMisses
		for read.Block = range ids.Block(layers) {
			if r := mustOK(t, ask(s, read)); !bytes.Equal(r.Data, blockOf(uint64(read.Block))) {
				t.Fatalf("block %d has the wrong data", read.Block)
			}
		}
		return s.Usage().IndexMisses - before
	}
	if first, second := fetched(), fetched(); first == 0 || first > layers || second > 0 {
		t.Errorf("%d reads fetched %d pages, and %d when repeated", layers, first, second)
	}
}

func TestSparseReadOfHolesHasNoData(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, put(1, 7, 1, 1, 1)))
	for count, want := range map[uint32]int{7: 0, 8: 8 * blockBytes} {
		r := mustOK(t, ask(s, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagSparse, Volume: 1, Chunk: 1, Count: count}))
		if len(r.Entries) != int(count) || len(r.Data) != want {
			t.Errorf("%d blocks: %d entries and %d bytes", count, len(r.Entries), len(r.Data))
		}
	}
}

func TestSurveyPagesAreBoundedWithManyLayers(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	const chunks, layers = 40, 1000
	for c := range ids.ChunkID(chunks) {
		for l := range ids.LayerID(layers) {
			s.vol(1).chunk(c+1, l, true)
		}
	}
	first, err := s.Survey(1, 0)
	if err != nil || !first.More || len(first.Chunks)*layers > surveyLayers+layers {
		t.Fatalf("%d chunks, %v", len(first.GetChunks()), err)
	}
	rest, err := s.Survey(1, ids.ChunkID(len(first.Chunks)))
	if err != nil || rest.More || len(first.Chunks)+len(rest.Chunks) != chunks {
		t.Errorf("then %d chunks, %v", len(rest.GetChunks()), err)
	}
}

// irregularList returns the longest list, in a form that packs badly.
func irregularList() wire.Request {
	rng := rand.New(rand.NewPCG(1, 2))
	q := wire.Request{Kind: wire.Layers, Volume: 1}
	for i := range wire.MaxLayers {
		q.Layer += ids.LayerID(1 + rng.IntN(1<<20))
		q.Entries = append(q.Entries, wire.Entry{Layer: q.Layer, Sum: rng.Uint32N(uint32(q.Layer))})
		if i%2 == 1 {
			q.Entries[i-1].Kind, q.Entries[i-1].Block = wire.EntryZero, ids.Block(q.Layer)
		}
	}
	return q
}

func TestBigLayerListSpansRecords(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	short, _ := straightList(wire.FewLayers)
	mustOK(t, ask(s, layerPut(1, 0, 0, 1, 1, 1)))
	mustOK(t, ask(s, short))
	long := irregularList()
	mustOK(t, ask(s, long))
	if n := len(s.vols[1].packedEntries()); n < 2*batchRoom {
		t.Fatalf("the list has %d bytes, so it does not span several records", n)
	}
	for _, from := range []string{"the log", "a head"} {
		d = d.Crash(1, 100)
		s = open(t, d, testBoot)
		if v := s.vols[1]; v.lastLayer != long.Layer || !slices.Equal(v.marks, marksOf(long.Entries)) {
			t.Fatalf("the list from %s differs", from)
		}
		for i := range 200 { // so that the older segments are freed
			mustOK(t, ask(s, layerPut(1, long.Layer, 0, 8, ids.Version(i+1), 1)))
		}
	}
}

func TestIncompleteLongListIsIgnored(t *testing.T) {
	entry := make([]byte, tableEntry)
	part := func(volume uint64, first uint32) *record {
		return &record{volume: volume, layer: 2, block: first, count: 1, payload: entry}
	}
	var l longList
	for i, step := range []struct {
		r        *record
		complete bool
	}{{part(1, 1), false}, {part(1, 0), false}, {part(2, 1), false}, {part(1, 1), false}, {part(1, 0), false}, {part(1, 0), false}, {part(1, 1), true}} {
		if got := l.add(step.r); (got != nil) != step.complete {
			t.Errorf("record %d: %d bytes", i, len(got))
		}
	}
}

// The longest list must not take more of a segment's head than the longest of earlier releases took,
// apart from a small factor: a store stops if its head outgrows half a segment.
func TestBigLayerListIsSmallInHeads(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	list, _ := straightList(wire.MaxLayers)
	mustOK(t, ask(s, layerPut(1, list.Layer, 0, 1, 1, 1)))
	mustOK(t, ask(s, list))
	if n := s.layerEntries(); n == 0 || n > wire.FewLayers*4/3 {
		t.Errorf("%d table entries", n)
	}
}

func TestLayerEntriesFollowTheLists(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	check := func(after string, want int) {
		t.Helper()
		s.mu.Lock()
		defer s.mu.Unlock()
		if got := s.layerEntries(); got != want || s.listed != (listedLayers{want, true}) {
			t.Errorf("after %s: %d entries, remembered as %+v; want %d", after, got, s.listed, want)
		}
	}
	mustOK(t, ask(s, layerPut(1, 4, 0, 1, 1, 1))) // a store ignores the list of a volume that it does not have
	check("a write", 0)
	list, _ := straightList(5)
	mustOK(t, ask(s, list))
	check("a list", 5)
	list.Entries = list.Entries[2:]
	mustOK(t, ask(s, list))
	check("a shorter list", 3)
	s.mu.Lock()
	s.applyLayers(2, list.Layer, marksOf(list.Entries))
	s.mu.Unlock()
	check("replaying another volume's list", 6)
	mustOK(t, ask(s, wire.Request{Kind: wire.Drop, Volume: 1, Epoch: 1}))
	check("dropping a volume", 3)
}

func TestDamagedLongListIsRefusedOrValid(t *testing.T) {
	long, rng := irregularList(), rand.New(rand.NewPCG(3, 4))
	good := packLayers(long.Layer, marksOf(long.Entries[:10]))
	for range 20_000 {
		b := slices.Clone(good[:1+rng.IntN(len(good))])
		b[rng.IntN(len(b))] = byte(rng.Uint32())
		last, marks := unpackLayers(b)
		for i, m := range marks {
			if m.id > last || m.into > last || m.into != 0 && m.into <= m.id || i > 0 && m.id <= marks[i-1].id {
				t.Fatalf("%x: layer %d of %v, up to %d", b, i, marks, last)
			}
		}
	}
}

// The fixture has one long list in a segment head, and a later one in the log.
func TestOpenStoreWithLongLists(t *testing.T) {
	list, read := straightList(600)
	s := open(t, unpack(t, "testdata/format4.gz"), "boot-2")
	if !slices.Equal(s.vols[1].marks, marksOf(list.Entries)) || !slices.Equal(s.vols[2].marks, marksOf(list.Entries[:100])) {
		t.Errorf("the volumes have %d and %d layers", len(s.vols[1].marks), len(s.vols[2].marks))
	}
	if r := mustOK(t, ask(s, read)); !bytes.Equal(r.Data, blockOf(10)) {
		t.Error("the block has the wrong data")
	}
}
