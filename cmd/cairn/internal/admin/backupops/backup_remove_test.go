package backupops

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
)

// One run of a policy can give the same ID to the backups of several volumes and VMs.
func TestPointOfTellsSubjectsApart(t *testing.T) {
	for _, c := range []struct{ volume, vm, want string }{
		{"db", "", "db@1"},
		{"os", "web", "web@1"},
		{manifestName("web"), "web", "web@1"},
		{backup.DocumentName(backup.DocumentMeta, "cluster"), "", "@1"},
	} {
		if got := pointOf(&backup.Index{Volume: c.volume, VM: c.vm, ID: "1"}); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestForcedRemovalNeedsAnAdministrator(t *testing.T) {
	e, x := expiry{Kept: []string{"db@1"}, Older: []string{"db@1"}, Force: true}, &backup.Index{Volume: "db", ID: "1"}
	if byAdmin, byOther := e.check(x, false), e.check(x, true); byAdmin != nil || byOther == nil {
		t.Errorf("an administrator gets %v, and another user %v", byAdmin, byOther)
	}
}
