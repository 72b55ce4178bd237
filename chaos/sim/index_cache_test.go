package sim

import "testing"

// The guarantees hold while stores wait for index pages.
func TestSmallIndexCache(t *testing.T) {
	fetched := 0
	for seed := uint64(3); seed < 30; seed += 7 {
		r := Run(Config{Seed: seed})
		if r.Failure != nil {
			report(t, r)
		}
		fetched += r.reached["index page fetched"]
	}
	if fetched < 100 {
		t.Errorf("only %d pages were fetched", fetched)
	}
	t.Logf("%d pages were fetched", fetched)
}
