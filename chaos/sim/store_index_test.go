package sim

import "testing"

// The guarantees hold wherever the index is, and while it is moved, damaged and rebuilt.
func TestIndexPlaces(t *testing.T) {
	reached := runShaped(t, 12, func(seed uint64) Config { return Config{Seed: seed} }, func(*Result) {})
	for what, least := range map[string]int{
		"index page fetched": 100, "index page read": 100, "encrypted index page read": 1, "index page read from a grown store": 1,
		"index checkpoint on the disk": 1, "index moved": 1, "index move interrupted": 1, "store stopped by its index": 1, "index rebuilt": 1,
	} {
		if reached[what] < least {
			t.Errorf("the runs have reached %q %d times, and not %d", what, reached[what], least)
		}
	}
}
