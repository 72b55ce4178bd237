package machine

import (
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// Emulated guests that lose dirty pages (see memoryArg) most often crash only after several
// migrations.
func TestLongMigrateRepeatedly(t *testing.T) {
	testenv.Long(t)
	migrateRepeatedly(t, 6)
}
