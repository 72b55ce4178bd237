package machine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// A SATA disk flushes, discards, and pauses its guest instead of failing, as a virtio disk does.
func TestLongSATADiskKeepsTheGuarantees(t *testing.T) {
	testenv.Long(t)
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	dir := shortDir(t)
	r := &rig{t: t, ctx: ctx, dir: dir, nbd: newExport(t, dir, gib)}
	spec := specFor(t, ctx, dir, r.nbd)
	img, err := guest.Ensure(ctx, guest.Config{NoVirtio: true})
	if err != nil {
		t.Fatal(err)
	}
	spec.Kernel, spec.Initrd, spec.Disks[0].SATA, spec.Disks[0].Port = img.Kernel, img.Initrd, true, 2
	r.start(spec)
	if got := r.sh("until [ -b /dev/sda ]; do usleep 100000; done; grep -c virtio /proc/modules; cat /sys/block/sda/queue/write_cache"); got != "0\nwrite back" {
		t.Errorf("virtio modules and the disk's cache: %q", got)
	}
	r.sh("mkfs.ext4 -q -F -E lazy_itable_init=1,lazy_journal_init=1 /dev/sda && mount -o noinit_itable /dev/sda /mnt")

	flushes := func() uint64 {
		used, err := r.m.Usage(ctx)
		if err != nil {
			t.Fatal(err)
		}
		return used.Disks["v"].Flushes
	}
	allocated := func() int64 {
		var st syscall.Stat_t
		if err := syscall.Stat(r.nbd.file, &st); err != nil {
			t.Fatal(err)
		}
		return st.Blocks * 512
	}
	before := flushes()
	if r.sh("dd if=/dev/urandom of=/mnt/big bs=1M count=8 conv=fsync"); flushes() <= before {
		t.Error("fsync does not flush the disk")
	}
	full := allocated()
	if r.sh("rm /mnt/big; sync; fstrim /mnt"); allocated() > full-7<<20 {
		t.Errorf("%d bytes are allocated after discarding 8 MiB of %d", allocated(), full)
	}

	r.nbd.grow(2 * gib)
	for _, err := range []error{r.m.Grow(ctx, sataSlot+2, 2*gib), r.m.Unplug(ctx, "v")} {
		if !errors.Is(err, status.Unsupported) {
			t.Errorf("growth or hot-unplug: %v", err)
		}
	}

	written := r.failWhileWriting("file")
	await(t, ctx, "a new connection fails too", func() bool { return r.m.Status().IOErrors >= 3 })
	if err := os.Remove(r.nbd.errs); err != nil {
		t.Fatal(err)
	}
	r.state("running")
	if sum := written(); r.cold() != sum {
		t.Error("the file changed after an I/O error")
	}

	// The guest must be paused before it times the request out and resets the link.
	r.background("while [ ! -e /tmp/end ]; do dd if=/dev/urandom of=/mnt/file bs=64k count=32 conv=fsync || exit 1; done; sha256sum < /mnt/file")
	r.nbd.kill()
	r.state("io-error")
	r.found()
	r.nbd.start()
	r.state("running")
	if r.sh("touch /tmp/end"); r.join() != r.cold() {
		t.Error("the file changed while its server was down")
	}
	r.guestErrors()
	if out := r.sh("dmesg | grep -E 'exception Emask|resetting link' || true"); out != "" {
		t.Errorf("the guest saw: %s", out)
	}
	if got := r.sh("for h in /sys/class/scsi_host/*; do echo - - - > $h/scan; done; cat /sys/block/sda/size"); got != fmt.Sprint(gib/512) {
		t.Errorf("when the guest identifies its disk again, that has %s sectors", got)
	}
}

// discIn returns the node in a drive, or "".
func discIn(t *testing.T, m *Machine, drive int) string {
	t.Helper()
	node, _, err := m.topNode(t.Context(), m.Spec().Guest.Drives[drive].Slot)
	if err != nil {
		t.Fatal(err)
	}
	return node
}

// An earlier release recorded only the disc, whose slot gave the drive its port and its ID.
func TestDriveOfAnEarlierReleaseOutlivesItsDisc(t *testing.T) {
	ctx, dir := t.Context(), shortDir(t)
	uri := newExport(t, dir, 1<<20).uri()
	m, err := Start(ctx, Spec{Name: "old", CPUs: 1, MemoryBytes: memoryMin, Dir: filepath.Join(dir, "vm"), Paused: true, Accel: Accel{Name: "tcg"}, Boot: []string{"disc"},
		Disks: []Disk{{Name: "v", URI: uri}, {Name: "disc", URI: uri, Kind: CDROM}}})
	if err != nil {
		t.Fatal(err)
	}
	r := &rig{t: t, ctx: ctx, m: m}
	defer func() {
		if err := r.m.Stop(ctx, true); err != nil {
			t.Error(err)
		}
		r.m.Release()
	}()
	m.Release()
	old := m.rec
	old.Spec.Guest, old.Spec.Disks[1].SATA, old.Spec.Disks[1].Port = Guest{}, false, 0
	if err := old.save(m.files); err != nil {
		t.Fatal(err)
	}
	r.found()

	other := Disk{Name: "other", URI: uri, Kind: CDROM}
	if err := r.m.Insert(ctx, 0, other); !errors.Is(err, status.Held) {
		t.Errorf("a second disc in one drive: %v", err)
	}
	if err := errors.Join(r.m.Unplug(ctx, "disc"), r.m.Unplug(ctx, "disc")); err != nil || discIn(t, r.m, 0) != "" || !slices.Equal(r.m.Spec().Boot, []string{":cdrom0"}) {
		t.Fatalf("after an eject: %+v, %v", r.m.Spec(), err)
	}
	r.found()
	if err := r.m.Plug(ctx, Disk{Name: "data", URI: uri}); err != nil {
		t.Errorf("a disk takes the slot of the empty drive: %v", err)
	}
	if err := r.m.Insert(ctx, 1, other); !errors.Is(err, status.Unsupported) {
		t.Errorf("a disc without a drive: %v", err)
	}
	if err := errors.Join(r.m.Insert(ctx, 0, other), r.m.Insert(ctx, 0, other)); err != nil || !strings.HasPrefix(discIn(t, r.m, 0), rawPrefix(1)) {
		t.Errorf("after an insert: %+v, %v", r.m.Spec(), err)
	}
}
