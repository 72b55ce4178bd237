package upgrade_test

import (
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Disks change under verified I/O in a cluster of the latest release, which then uses them itself.
func TestLongChangedDisksSurviveADowngrade(t *testing.T) {
	testenv.Long(t)
	u := startRelease(t, 3)
	u.restart(u.current, "host-1")
	added, next := filepath.Join(u.Dir, "added"), filepath.Join(u.Dir, "next")
	old := u.StoresOfHost("host-1")[0]
	testkit.WantText(t, u.Cairn("store", "replace", old.ID, next, "--size", "1G"), "safe to remove")
	u.OK("store", "grow", next, "--size", "2G")
	u.OK("store", "grow", u.OK("store", "add", added, "--size", "128M", "--host", "host-1"), "--size", "512M")
	u.restart(u.old, "host-1")
	stores := u.StoresOfHost("host-1")
	for _, s := range stores {
		if len(stores) != 2 || s.State != "ok" || s.Incarnation != 1 {
			t.Errorf("one of %d stores after the downgrade: %+v", len(stores), s)
		}
	}
	u.finish()
}
