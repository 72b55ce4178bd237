package store

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

var (
	mergeDown   = wire.Request{Kind: wire.MergeDown, Volume: 1, Chunk: 1, Layer: 0, Block: 1}
	firstIsGone = layersOf(2, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1}, [2]ids.LayerID{2})
)

func TestMergeDownNeedsTheAnnouncedChild(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	threeLayers(t, s)
	if r := ask(s, mergeDown); r.Status != status.NotFound {
		t.Errorf("a merge into a snapshot: %v", r.Err())
	}
	mustOK(t, ask(s, layersOf(2, [2]ids.LayerID{0, 2}, [2]ids.LayerID{2})))
	if r := ask(s, mergeDown); r.Status != status.NotFound {
		t.Errorf("a merge of the top layer: %v", r.Err())
	}
}

// Power fails before each disk operation of a merge of several windows, with encrypted blocks and
// tombstones. The child shows the same afterwards, the deleted snapshot shows its own blocks or
// none, and a repeated merge frees what the child hid.
func TestMergeDownCrashes(t *testing.T) {
	const blocks = 200
	read := func(s *Store, head ids.LayerID, chain ...ids.LayerID) *wire.Reply {
		q := chainRead(head, chain...)
		q.Count = blocks
		return ask(s, q)
	}
	same := func(a, b *wire.Reply) bool {
		return slices.Equal(a.Data, b.Data) && slices.EqualFunc(a.Entries, b.Entries, func(x, y wire.Entry) bool {
			return x.Version == y.Version && x.Kind == y.Kind && x.Tag == y.Tag
		})
	}
	for cut, done := 1, false; !done; cut++ {
		d := formatMem(t)
		s := open(t, d, testBoot)
		for b := ids.Block(0); b < blocks; b += 20 {
			mustOK(t, ask(s, layerPut(1, 0, b, 20, ids.MakeVersion(1, 1), uint64(b))))
			mustOK(t, ask(s, layerPut(1, 1, b, 15, ids.MakeVersion(1, 2), encrypted|uint64(b))))
			mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Layer: 1, Block: b + 15, Count: 1, Version: ids.MakeVersion(1, 3)}))
		}
		mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
		old, want := mustOK(t, read(s, 0)), mustOK(t, read(s, 1, 0))
		d.CutAt(d.Ops() + cut)
		done = ask(s, firstIsGone).Status == status.OK && ask(s, mergeDown).Status == status.OK
		for keep, image := range map[int]*disk.Mem{0: d.Crash(1, 0), 50: d.Crash(uint64(cut), 50), 100: d.Crash(1, 100)} {
			s, when := open(t, image, "boot-2"), fmt.Sprintf("cut %d, keep %d", cut, keep)
			if r := read(s, 0); r.Status != status.NotFound && !same(r, old) {
				t.Fatalf("%s: the deleted snapshot shows other blocks", when)
			}
			if !same(mustOK(t, read(s, 1, 0)), want) {
				t.Fatalf("%s: the snapshot has changed", when)
			}
			if !done {
				mustOK(t, ask(s, firstIsGone))
				mustOK(t, ask(s, mergeDown))
			}
			if live := s.Usage().LiveBytes; !same(mustOK(t, read(s, 1, 0)), want) || live != (blocks-10)*blockBytes {
				t.Fatalf("%s: after the merge, the snapshot has changed or %d bytes are live", when, live)
			}
		}
	}
}
