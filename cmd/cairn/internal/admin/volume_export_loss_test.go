package admin

import "testing"

func TestExportRefusesASnapshotThatALossMayHaveChanged(t *testing.T) {
	s := Volumes(WithLoss(t, true).Session(nil))
	for name, refused := range map[string]bool{"db": false, "db@new": false, "db@old": true} {
		if err := s.checkExport(t.Context(), name, ExportVolume{}); (err != nil) != refused {
			t.Errorf("%s: %v", name, err)
		}
		if err := s.checkExport(t.Context(), name, ExportVolume{AcceptLoss: true}); err != nil {
			t.Errorf("%s with the flag: %v", name, err)
		}
	}
}
