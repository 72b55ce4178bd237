package volume

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestOperationOutsideItsRangeIsRefused(t *testing.T) {
	w := filled(t, 1, 4)
	for name, op := range map[string]*Op{
		"starts beyond the end":     {Kind: OpWrite, Off: testSize + ids.BlockSize, Len: ids.BlockSize},
		"header write to user data": {Kind: OpWrite, Header: true, Len: ids.BlockSize},
	} {
		if got := w.ends(op); got != status.Invalid {
			t.Errorf("%s: %v", name, got)
		}
	}
	w.must(0, 4)
}

func TestVolumeOfPartialBlocksIsRefused(t *testing.T) {
	for _, v := range []*pb.Volume{
		{SizeBytes: testSize},
		{SizeBytes: testSize, ChunkBytes: testChunk + 512},
		{SizeBytes: testSize + 512, ChunkBytes: testChunk},
	} {
		if _, err := New(0, Config{Volume: v}, &Out{}); status.Of(err) != status.Invalid {
			t.Errorf("%v: %v", v, err)
		}
	}
}

// A rekey lists the blocks that still have the old key.
func TestListOmitsBlocksFromItsVersionOn(t *testing.T) {
	w := filled(t, 1, 4)
	var got []Listed
	w.listed = func(l Listed) { got = append(got, l) }
	w.step(&List{Layers: []ids.LayerID{0}, Chain: []ids.LayerID{0}, Below: w.stores[0].blocks[w.key(2)].en.Version})
	w.until("listed", func() bool { return len(got) > 0 })
	if runs := got[0].Runs; len(runs) != 1 || runs[0] != (BlockRun{First: 0, Count: 2}) {
		t.Errorf("listed %+v", runs)
	}
}
