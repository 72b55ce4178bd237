package store

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func zeroRange(from, to ids.Block, v ids.Version) wire.Entry {
	return wire.Entry{Chunk: 1, Block: from, More: uint16(to - from - 1), Version: v, Kind: wire.EntryZero}
}

func TestRangesAreListedOnlyOnRequest(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Count: 1000, Version: 5}))
	mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: 300, Count: 2, Version: 6}))
	want := []wire.Entry{zeroRange(7, 300, 5), zeroRange(300, 302, 6), zeroRange(302, 1000, 5)}
	for _, kind := range []wire.Kind{wire.Newer, wire.List} {
		q := wire.Request{Kind: kind, Volume: 1, Chunk: 1, Block: 7, Count: 2000}
		if n := len(mustOK(t, ask(s, q)).Entries); n != 993 {
			t.Errorf("%s: an older writer gets %d entries for 993 blocks", kind, n)
		}
		q.Flags = wire.FlagRanges
		if got := mustOK(t, ask(s, q)).Entries; !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", kind, got, want)
		}
	}
	rep := mustOK(t, ask(s, wire.Request{Kind: wire.List, Flags: wire.FlagRanges, Volume: 1, Chunk: 1, Count: 2000, Limit: 2}))
	if rep.Flags&wire.FlagMore == 0 || len(rep.Entries) > 0 {
		t.Errorf("a list above its limit: %+v", rep)
	}
}

func TestNewerCoversBoundedRanges(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	for c := range ids.ChunkID(6) {
		mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c + 1, Count: maxChunkBlocks, Version: 5}))
	}
	rep := mustOK(t, ask(s, wire.Request{Kind: wire.Newer, Flags: wire.FlagRanges, Volume: 1}))
	if n := coveredBlocks(rep.Entries); n != newerBlocks || rep.Flags&wire.FlagMore == 0 {
		t.Errorf("the reply covers %d blocks, with flags %x", n, rep.Flags)
	}
}

func TestInstalledRangeSparesNewerBlocks(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, put(1, 10, 3, 7, 1)))
	mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: 300, Count: 2, Version: 9}))
	for _, en := range []wire.Entry{zeroRange(0, 1000, 5), {Block: 200, More: 199}} {
		mustOK(t, ask(s, wire.Request{Kind: wire.Install, Volume: 1, Chunk: 1, Limit: 9, Entries: []wire.Entry{en}}))
	}
	got := mustOK(t, ask(s, wire.Request{Kind: wire.List, Flags: wire.FlagRanges, Volume: 1, Chunk: 1, Count: 2000})).Entries
	if want := []wire.Entry{zeroRange(0, 200, 5), zeroRange(300, 302, 9), zeroRange(400, 1000, 5)}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestInvalidRangesAreRefused(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	for name, es := range map[string][]wire.Entry{
		"too many blocks":  {zeroRange(0, wire.MaxRangeInstall, 5), zeroRange(5000, 5001, 5)},
		"beyond the chunk": {zeroRange(maxChunkBlocks-1, maxChunkBlocks+1, 5)},
		"poison":           {{Kind: wire.EntryPoison, Version: 5, More: 1}},
	} {
		if rep := ask(s, wire.Request{Kind: wire.Install, Volume: 1, Chunk: 1, Limit: 9, Entries: es}); rep.Status != status.Invalid {
			t.Errorf("%s: %v", name, rep.Status)
		}
	}
}
