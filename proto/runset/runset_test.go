package runset

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestSetMatchesABitmap(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var pairs []uint32
	var want uint32
	for range 5000 {
		if i := r.Uint32N(16); r.IntN(2) == 0 {
			pairs, want = Decode(pairs).Add(i).Encode(), want|1<<i
		} else {
			pairs, want = Decode(pairs).Remove(i).Encode(), want&^(1<<i)
		}
		s, got := Decode(pairs), uint32(0)
		for i := range uint32(32) {
			if s.Has(i) {
				got |= 1 << i
			}
		}
		if got != want || int(Count(pairs)) != bits.OnesCount32(want) || len(s) != bits.OnesCount32(want&^(want<<1)) {
			t.Fatalf("got %v, want %b", s, want)
		}
	}
}

func TestLongestKeepsTheOrder(t *testing.T) {
	if got := (Set{{0, 1}, {2, 4}, {5, 7}, {8, 12}}).Longest(2); !slices.Equal(got, Set{{2, 4}, {8, 12}}) {
		t.Fatal(got)
	}
}
