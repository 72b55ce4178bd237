package sim

import "testing"

// The repository of this seed is encrypted and immutable. Its random nonces must not affect the run.
func TestSameSeedSameHashWithPolicies(t *testing.T) {
	cfg := Config{Seed: 11*protectEvery + 7, Steps: 300}
	a, b := Run(cfg), Run(cfg)
	if a.Failure != nil {
		report(t, a)
	}
	if n := a.reached["expiry by a policy"]; a.Hash != b.Hash || n == 0 {
		t.Errorf("hashes %016x and %016x, after %d expiries", a.Hash, b.Hash, n)
	}
}
