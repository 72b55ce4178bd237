package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// A store that repeatedly crashes soon after opening leaves a short, fully live segment each time.
// These must not stall compaction or use up the segments that Open needs.
func TestRepeatedCrashesDoNotExhaustSegments(t *testing.T) {
	d := formatMem(t)
	for opening := range uint64(150) {
		s := open(t, d, testBoot)
		mustOK(t, ask(s, put(1, ids.Block(3*opening), 3, ids.MakeVersion(1, opening+1), opening)))
		d = d.Crash(opening, 100)
	}
	s := open(t, d, testBoot)
	rep := mustOK(t, ask(s, wire.Request{Kind: wire.List, Volume: 1, Epoch: 1, Chunk: 1, Count: 450}))
	if len(rep.Entries) != 450 {
		t.Fatalf("%d of 450 blocks are left", len(rep.Entries))
	}
}

// A chunk is repeatedly dropped and readmitted under the same ID while the index does not fit in
// memory. The next Open replays all of it without confusing the pages of different generations.
func TestReplayOfReadmittedChunk(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	ver := uint64(0)
	for round := range 6 {
		if round > 0 {
			mustOK(t, ask(s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 1}))
			mustOK(t, ask(s, wire.Request{Kind: wire.List, Flags: wire.FlagBackfill, Volume: 1, Chunk: 1, Count: 1}))
		}
		for i := range 8 {
			ver++
			mustOK(t, ask(s, put(1, ids.Block(i*pageBlocks), 1+(round*5+i)%7, ids.MakeVersion(1, ver), ver)))
		}
	}
	mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
	want := s.Volumes()[1]
	s, err := Open(Config{Disk: d.Crash(1, 100), BootID: testBoot, IndexBytes: pageBytes})
	if err != nil {
		t.Fatal(err)
	}
	if got := s.Volumes()[1]; got != want || s.Usage().LiveBytes != want {
		t.Errorf("%d bytes live, and %d in all, want %d", got, s.Usage().LiveBytes, want)
	}
}
