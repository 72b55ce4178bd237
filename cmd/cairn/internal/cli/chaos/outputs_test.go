package chaos

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/lifecycle"
)

func TestLifecycleReportMayBeReplaced(t *testing.T) {
	name := filepath.Join(t.TempDir(), "report")
	if err := errors.Join(new(lifecycle.Report).Write(name), checkOutputs("", name)); err != nil {
		t.Error(err)
	}
}
