package chaos

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/lifecycle"
)

func TestLifecycleReportMayBeReplaced(t *testing.T) {
	name := filepath.Join(t.TempDir(), "report")
	b, err := json.MarshalIndent(lifecycle.Report{}, "", "  ")
	if err := errors.Join(err, os.WriteFile(name+".json", b, 0o600), checkOutputs("", name)); err != nil {
		t.Error(err)
	}
}
