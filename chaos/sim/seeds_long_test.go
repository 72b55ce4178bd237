package sim

import (
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// TestLongSeeds is TestSeeds with enough seeds for rare combinations of faults.
func TestLongSeeds(t *testing.T) {
	testenv.Long(t)
	runSeeds(t, 1000)
}
