package volumeops

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
)

func TestExportRefusesASnapshotThatALossMayHaveChanged(t *testing.T) {
	s := Volumes(admintest.WithLoss(t, true).Session(nil))
	for name, refused := range map[string]bool{"db": false, "db@new": false, "db@old": true} {
		if err := s.checkExport(t.Context(), name, ExportVolume{}); (err != nil) != refused {
			t.Errorf("%s: %v", name, err)
		}
		if err := s.checkExport(t.Context(), name, ExportVolume{AcceptLoss: true}); err != nil {
			t.Errorf("%s with the flag: %v", name, err)
		}
	}
}
