package volume

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestLostFlushNeedsProof(t *testing.T) {
	e := &Engine{epoch: 2, layers: layers{top: 3, chain: []ids.LayerID{1}}}
	block := func(l ids.LayerID, counter uint64) []wire.Entry {
		return []wire.Entry{{Kind: wire.EntryData, Layer: l, Version: ids.MakeVersion(1, counter)}}
	}
	for name, x := range map[string]struct {
		joiner, source []wire.Entry
		lost           bool
	}{
		"older":         {block(3, 5), block(3, 4), true},
		"missing":       {block(3, 5), nil, true},
		"in a snapshot": {block(1, 5), nil, true},
		"unflushed":     {block(3, 6), block(3, 4), false},
		"overwritten":   {block(3, 5), block(3, 6), false},
		"half merged":   {block(3, 5), block(1, 5), false},
		"rolled back":   {block(2, 5), block(1, 4), false},
	} {
		if v := e.lostFlush(ids.MakeVersion(1, 5), x.joiner, x.source); (v > 0) != x.lost {
			t.Errorf("%s: lost version %v", name, v)
		}
	}
}

// The leader has recorded a store as down, but the gateway's own process is opening it.
func TestAttachAwaitsLocalStoreThatIsOpening(t *testing.T) {
	late := &replica{inSync: true, local: true, down: true}
	layouts := []*layout{{replicas: []*replica{late, {inSync: true}}, backfills: make([]*backfill, 2)}}
	e := &Engine{copies: 2, attach: &attach{}, now: powerCutWait / 2}
	present := func(r *replica) bool { return r != late }
	if e.stillAwaited(layouts, present) == nil {
		t.Error("its unflushed writes are given up at once")
	}
	if e.now = powerCutWait; e.stillAwaited(layouts, present) != nil {
		t.Error("it is awaited for too long")
	}
}
