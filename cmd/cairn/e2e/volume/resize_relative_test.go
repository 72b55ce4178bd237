package volume_test

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// After the undo that the refusal recommends, the sum of the shrunk size and the increment would
// shrink the volume again.
func TestResizeByIncrementSuggestsNoSizeForShrunkVolume(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "v", "--size", "256M")
	n.OK("volume", "resize", "v", "--size", "64M")
	r := n.Cairn("volume", "resize", "v", "--size", "+64M")
	if r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "undo-shrink v") || strings.Contains(r.Err, "--size") {
		t.Errorf("status %d: %s", r.Status, r.Err)
	}
}
