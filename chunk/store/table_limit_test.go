package store

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestVolumesWithinTableRoomFitIntoAHead(t *testing.T) {
	for capacity, size := range map[uint64]uint32{64 << 20: 1 << 20, 1 << 30: 4 << 20, 4 << 30: 16 << 20, 2 << 40: 16 << 20} {
		for _, layers := range []int{wire.FewLayers, wire.MaxLayers} {
			s := &Store{super: super{segBlocks: size / blockBytes}, vols: map[ids.VolumeID]*vol{}}
			s.segs = make([]*segment, s.super.maxSegments())
			marks := make([]layerMark, layers)
			for i := range marks {
				marks[i] = layerMark{id: ids.LayerID(i), into: ids.LayerID(i + 1), distance: 1}
			}
			v := &vol{}
			v.takeLayers(ids.LayerID(layers), marks)
			for id := range TableRoom(capacity) / TableEntries(layers) {
				s.vols[ids.VolumeID(id+1)] = v
			}
			if len(s.vols) == 0 || s.headBlocks() > s.super.segBlocks/2 {
				t.Errorf("%d volumes of %d layers take %d of %d blocks", len(s.vols), layers, s.headBlocks(), s.super.segBlocks)
			}
		}
	}
}

// listOfLayers returns a Layers request with the layers 0 to n-1.
func listOfLayers(v ids.VolumeID, n int) wire.Request {
	q := wire.Request{Kind: wire.Layers, Volume: v, Layer: ids.LayerID(n - 1)}
	for id := range n {
		q.Entries = append(q.Entries, wire.Entry{Layer: ids.LayerID(id)})
	}
	return q
}

// untilRefused submits requests, numbered from 1, until the store refuses one for lack of space.
func untilRefused(t *testing.T, s *Store, request func(n uint64) wire.Request) uint64 {
	t.Helper()
	for n := uint64(1); n < testSeg/tableEntry; n++ {
		r := ask(s, request(n))
		if r.Status == status.NoSpace {
			return n
		}
		mustOK(t, r)
	}
	t.Fatal("the store accepts more entries than a segment holds")
	return 0
}

func TestFullTableRefusesEntriesAndKeepsTheStoreUsable(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	seal := func(n uint64) wire.Request { return wire.Request{Kind: wire.Seal, Volume: ids.VolumeID(n)} }
	newcomer := untilRefused(t, s, seal)
	if !s.Usage().TableFull {
		t.Error("the full table is not reported")
	}
	unlisted := untilRefused(t, s, func(n uint64) wire.Request { return listOfLayers(ids.VolumeID(n), wire.FewLayers) })
	mustOK(t, ask(s, listOfLayers(1, wire.FewLayers))) // it has this list already
	merging := listOfLayers(ids.VolumeID(unlisted), wire.FewLayers)
	merging.Entries[0].Kind, merging.Entries[0].Block = wire.EntryZero, 1
	mustOK(t, ask(s, merging))

	m := model{}
	for i := range uint64(testSize / blockBytes) { // through all segments
		b, version := ids.Block(i%testBlocks), ids.Version(i+1)
		mustOK(t, ask(s, put(1, b, 1, version, i)))
		m.set(blockID{1, b}, state{wire.EntryData, version, i})
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, d, "boot-2")
	verify(t, s, m, 0, "with a full table")
	if r := ask(s, seal(newcomer)); r.Status != status.NoSpace {
		t.Fatalf("a new volume after the restart: %v", r.Err())
	}
	for id := uint64(2); id < unlisted+2*wire.FewLayers; id++ {
		mustOK(t, ask(s, wire.Request{Kind: wire.Drop, Volume: ids.VolumeID(id)}))
	}
	if s.Usage().TableFull {
		t.Error("the table is still reported as full")
	}
	mustOK(t, ask(s, seal(newcomer)))
}

func TestBurstOfDropsDoesNotOverflowTheTable(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	mustOK(t, ask(s, put(1, 0, 1, 1, 7)))
	var drops []*wire.Request
	for n := range uint64(testSeg / tableEntry) {
		drops = append(drops, &wire.Request{Kind: wire.Drop, ID: n, Volume: 2, Chunk: ids.ChunkID(n + 1)})
	}
	s.Submit(drops, newInbox())
	for range 2 * testSize / blockBytes { // the drops are forgotten with the segments before them
		mustOK(t, ask(s, put(1, 0, 1, 1, 7)))
	}
	mustOK(t, ask(s, *drops[len(drops)-1]))
	verify(t, s, model{{1, 0}: {wire.EntryData, 1, 7}}, 0, "after the drops")
}

func TestDropsCopyNothingWhileHeadsHaveRoom(t *testing.T) {
	const segment, drops = 16 << 20, 4 * reservedDrops
	d := disk.NewMem(32 * segment)
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: segment}); err != nil {
		t.Fatal(err)
	}
	s := open(t, d, testBoot)
	dropChunks := func(v ids.VolumeID) {
		var qs []*wire.Request
		for n := range uint64(drops) {
			qs = append(qs, &wire.Request{Kind: wire.Drop, ID: n, Volume: v, Chunk: ids.ChunkID(n + 1)})
		}
		s.Submit(qs, newInbox())
	}
	for i := range ids.Block(15) {
		mustOK(t, ask(s, put(1, i*256, 256, 1, 1)))
	}
	dropChunks(2)
	s = open(t, d.Crash(1, 0), "boot-2")
	if steps(s, 20); s.Usage().CopiedBytes > 0 || len(s.drops) != drops {
		t.Fatalf("%d bytes were copied, and %d drops are remembered", s.Usage().CopiedBytes, len(s.drops))
	}
	dropChunks(3)
	steps(s, 50)
	for range 16 { // the next head forgets them
		mustOK(t, ask(s, put(2, 0, 256, 1, 1)))
	}
	if len(s.drops) > drops {
		t.Errorf("%d drops are still remembered", len(s.drops))
	}
}

func TestLargeTableLeavesRoomForOverwrites(t *testing.T) {
	table := func(n uint64) wire.Request {
		if n%2 == 1 {
			return wire.Request{Kind: wire.Seal, Volume: ids.VolumeID(n)}
		}
		return listOfLayers(ids.VolumeID(n-1), wire.FewLayers)
	}
	for _, tableFirst := range []bool{true, false} {
		s := open(t, formatMem(t), testBoot)
		if tableFirst {
			untilRefused(t, s, table)
		}
		blocks := 8 * (untilRefused(t, s, func(n uint64) wire.Request { return put(1, ids.Block(8*(n-1)), 8, 1, n) }) - 1)
		untilRefused(t, s, table)
		for i := range blocks {
			mustOK(t, ask(s, put(1, ids.Block(i*37%blocks), 1, 2, i)))
		}
	}
}
