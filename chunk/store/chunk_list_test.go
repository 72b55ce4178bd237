package store

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestChunksByLayerAndByVersion(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	for c := ids.ChunkID(1); c <= 40; c++ {
		mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c, Count: maxChunkBlocks, Version: 5}))
	}
	for _, c := range []ids.ChunkID{2, 32, 33, 40} {
		mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c, Layer: 1, Count: 1, Version: 6}))
	}
	rep := mustOK(t, ask(s, wire.Request{Kind: wire.Chunks, Volume: 1, Version: 5}))
	rest := mustOK(t, ask(s, wire.Request{Kind: wire.Chunks, Volume: 1, Version: 5, Limit: ids.Version(rep.Count64)}))
	if got := slices.Concat(rep.Digests, rest.Digests); rep.Flags&^rest.Flags&wire.FlagMore == 0 || !slices.Equal(got, []uint64{2, 32, 33, 40}) {
		t.Errorf("above version 5: %+v, then %+v", rep, rest)
	}
	mustOK(t, ask(s, wire.Request{Kind: wire.Install, Volume: 1, Chunk: 32, Limit: 9, Entries: []wire.Entry{{Layer: 1}}}))
	if got := mustOK(t, ask(s, wire.Request{Kind: wire.Chunks, Volume: 1, Layer: 1})).Digests; !slices.Equal(got, []uint64{2, 33, 40}) {
		t.Errorf("with layer 1: %v", got)
	}
}
