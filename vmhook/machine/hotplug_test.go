package machine

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// A running guest gets a disk and a vCPU, keeps the disk across a restart of the host process, and
// releases it on request unless it is paused.
func TestLongHotplugDisksAndCPUs(t *testing.T) {
	testenv.Long(t)
	r := boot(t, gib)
	dir := filepath.Join(r.dir, "second")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	second := newExport(t, dir, gib/2)
	d := Disk{Name: "second", URI: second.uri(), Serial: "second", Slot: 1}
	for range 3 {
		begun := time.Now()
		if err := errors.Join(r.m.Plug(r.ctx, d), r.m.Plug(r.ctx, d)); err != nil {
			t.Fatal(err)
		}
		r.sh("while ! grep -q second /sys/block/vdb/serial; do usleep 10000; done; dd if=/dev/zero of=/dev/vdb bs=64k count=4 conv=fsync")
		t.Logf("plugged and written to after %v", time.Since(begun))
		r.found()
		begun = time.Now()
		if err := r.m.Unplug(r.ctx, "second"); err != nil {
			t.Fatal(err)
		}
		t.Logf("unplugged after %v", time.Since(begun))
		r.sh("! [ -e /sys/block/vdb ]")
		if n := len(r.m.Spec().Disks); n != 1 {
			t.Fatalf("%d disks are left", n)
		}
	}

	if r.m.spec.Layout.CPUsMax > 1 {
		if err := r.m.AddCPUs(r.ctx, 2); err != nil {
			t.Fatal(err)
		}
		r.sh("while ! [ -e /sys/devices/system/cpu/cpu1 ]; do usleep 10000; done")
	}
	if err := r.m.AddCPUs(r.ctx, cpusMax+1); !errors.Is(err, status.Unsupported) {
		t.Errorf("more processors than there are places: %v", err)
	}

	if err := r.m.Plug(r.ctx, d); err != nil {
		t.Fatal(err)
	}
	if err := r.m.Pause(r.ctx); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(r.ctx, time.Second)
	defer cancel()
	if err := r.m.Unplug(ctx, "second"); !errors.Is(err, status.Timeout) || !strings.Contains(err.Error(), "has not released") {
		t.Errorf("a guest that stands still gives its disk back: %v", err)
	}
	if err := r.m.Resume(r.ctx); err != nil {
		t.Fatal(err)
	}
	if err := r.m.Unplug(r.ctx, "second"); err != nil {
		t.Error(err)
	}
}
