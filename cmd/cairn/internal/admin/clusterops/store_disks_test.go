package clusterops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

func TestOnlyAnUnusedDriveIsCalledSafeToRemove(t *testing.T) {
	h := health.Host{Name: "h", Stores: []health.Store{{ID: "0123456789", Path: "/dev/md0", Serial: "A, B"}}}
	for gone, want := range map[health.Disk]string{
		{Path: "/dev/sdc", Serial: "C"}:       "is safe to remove: /dev/sdc, serial C",
		{Path: "/dev/disk/by-id/ata-C"}:       "its disk on host h is safe to remove",
		{Path: "/srv/store", Serial: "A"}:     "the file /srv/store on host h is safe to remove",
		{Path: "/dev/sdb2", Serial: "B"}:      "its drive must stay",
		{Path: "/dev/md0", Serial: "C"}:       "now holds store 01234567",
		{Path: "/dev/disk/by-id/ata-C-part1"}: "may hold other data",
		{Path: "/dev/vg0/cairn"}:              "may hold other data",
	} {
		if got := removalAdvice(gone, h); !strings.Contains(got, want) || strings.Contains(got, "safe") != strings.Contains(want, "safe") {
			t.Errorf("%v: %q, want %q", gone, got, want)
		}
	}
}
