package store

import (
	"math/rand/v2"
	"testing"
)

func TestFirstDeltaOfEachBlock(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for name, has := range map[string]func(block int) bool{
		"none":     func(int) bool { return false },
		"all":      func(int) bool { return true },
		"few":      func(int) bool { return random.IntN(500) == 0 },
		"half":     func(int) bool { return random.IntN(2) == 0 },
		"start":    func(b int) bool { return b < 300 },
		"ends":     func(b int) bool { return b < 3 || b >= regionBlocks-700 },
		"clusters": func(b int) bool { return b/200%3 == 1 },
	} {
		var r region
		var before [regionBlocks]int
		for b := range before {
			if before[b] = len(r.deltas); has(b) {
				r.deltas = append(r.deltas, delta{block: uint16(b)})
			}
		}
		for b, want := range before {
			if got := r.firstDelta(b); got != want {
				t.Fatalf("%s: %d deltas are before block %d, want %d", name, got, b, want)
			}
		}
	}
}
