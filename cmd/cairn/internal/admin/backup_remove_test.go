package admin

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
