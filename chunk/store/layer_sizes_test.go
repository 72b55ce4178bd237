package store

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestLayerSizesCountOverwritesAndTrims(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, layerPut(1, 0, 120, 20, ids.MakeVersion(1, 1), 1)))
	mustOK(t, ask(s, layerPut(1, 1, 118, 5, ids.MakeVersion(1, 2), 2)))
	mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Layer: 1, Block: 128, Count: 128, Version: ids.MakeVersion(1, 3)}))
	got := mustOK(t, ask(s, wire.Request{Kind: wire.Stat, Flags: wire.FlagEntries, Volume: 1, Block: 1})).Digests
	if want := []uint64{20, 5, 3 + 12}; !slices.Equal(got, want) {
		t.Errorf("the sizes are %v, want %v", got, want)
	}
}

// The child trims the first eighth of each chunk of a 64 GiB layer.
func TestLayerSizesSampleALargeLayer(t *testing.T) {
	const chunks, pages = 1024, 128
	x, v := &index{}, &vol{chunks: map[chunkKey]*chunk{}}
	for id := range ids.ChunkID(chunks) {
		lower, upper := v.chunk(id+1, 0, true), v.chunk(id+1, 1, true)
		for n := range pages {
			x.addPage(lower, uint32(n))
			x.setBase(lower, n, base{form: baseFull})
			lower.live += pageBlocks
			if x.addPage(upper, uint32(n)); n < pages/8 {
				x.setBase(upper, n, uniformBase(entry{kind: kindZero}))
			}
		}
	}
	if got := x.layerSizes(v, 0, 1); got[2] < got[0]*12/100 || got[2] > got[0]*13/100 {
		t.Errorf("%d of %d blocks are hidden", got[2], got[0])
	}
}
