package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

// A store that is overwritten again and again cycles through a few segments, instead of touching the whole
// disk.
func TestFreedSegmentsAreReusedFirst(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	touched := map[*segment]bool{}
	for n := range uint64(200) {
		mustOK(t, ask(s, put(1, ids.Block(n%10*20), 20, ids.MakeVersion(1, n+1), n)))
		steps(s, 1)
		touched[s.open] = true
	}
	if len(touched) > 8 {
		t.Errorf("4 segments of data were written to %d segments", len(touched))
	}
}
