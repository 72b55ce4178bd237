package libvirt

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// QEMU names a virtio disk by a path, and a SATA or SCSI disk by its alias alone.
func TestFindBlockOnEveryBus(t *testing.T) {
	blocks := []block{{QDev: "/machine/peripheral/virtio-disk10/virtio-backend"}, {QDev: "/machine/peripheral/virtio-disk1/virtio-backend"}, {QDev: "sata0-0-1"}}
	for alias, want := range map[string]*block{"virtio-disk1": &blocks[1], "sata0-0-1": &blocks[2], "sata0-0": nil, "": nil} {
		if got := findBlock(blocks, alias); got != want {
			t.Errorf("%q finds %+v", alias, got)
		}
	}
}

func TestSATADiskDoesNotGrowWhileItsGuestRuns(t *testing.T) {
	if err := new(machine).swap(Disk{Target: "sda", Alias: "sata0-0-1"}, "unmap", 1<<30); !errors.Is(err, status.Unsupported) {
		t.Error(err)
	}
}
