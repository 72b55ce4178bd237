package vm_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// importDisc imports an ISO image whose file "name" holds the image's name.
func importDisc(n *testkit.Cluster, name string) {
	n.T.Helper()
	files, iso := n.T.TempDir(), filepath.Join(n.T.TempDir(), name+".iso")
	if err := os.WriteFile(filepath.Join(files, "name"), []byte(name), 0o600); err != nil {
		n.T.Fatal(err)
	}
	testkit.Tool(n.T, "genisoimage", "-quiet", "-r", "-o", iso, files)
	n.OK("image", "import", name, iso)
}

// wantDiscs requires the guest's drives to have these discs, or none for "-".
func wantDiscs(g *testkit.Guest, when, want string) {
	g.T.Helper()
	// After an exchange, QEMU reports an empty drive once, so that no guest misses the change.
	const read = `until [ -b /dev/sr1 ]; do usleep 100000; done; try() { mount -t iso9660 -o ro $1 /var/log 2>/dev/null; }; ` +
		`for d in /dev/sr?; do if try $d || try $d || try $d; then cat /var/log/name; umount /var/log; else printf -- -; fi; printf ' '; done`
	if got := g.Sh(read); got != want {
		g.T.Errorf("%s the guest's drives have %q, want %q", when, got, want)
	}
}

// generationID reads the generation ID from the guest's memory, where its ACPI table says that it is.
func generationID(g *testkit.Guest) string {
	g.T.Helper()
	table, err := hex.DecodeString(g.Sh(`hexdump -ve '1/1 "%02x"' $(grep -l VGIA /sys/firmware/acpi/tables/SSDT*)`))
	_, address, found := bytes.Cut(table, []byte("VGIA\x0c"))
	if err != nil || !found {
		g.T.Fatalf("ACPI table %x: %v", table, err)
	}
	var id []byte
	for _, offset := range []uint32{40, 48} {
		word, err := strconv.ParseUint(g.Sh(fmt.Sprintf("devmem %d 64", binary.LittleEndian.Uint32(address)+offset)), 0, 64)
		if err != nil {
			g.T.Fatal(err)
		}
		id = binary.LittleEndian.AppendUint64(id, word)
	}
	return fmt.Sprintf("%08x-%04x-%04x-%x-%x", binary.LittleEndian.Uint32(id), binary.LittleEndian.Uint16(id[4:]), binary.LittleEndian.Uint16(id[6:]), id[8:10], id[10:])
}

// ejectInGuest makes the kernel open a tray at the last close. It closes the tray at the next open.
const ejectInGuest = "echo 1 > /proc/sys/dev/cdrom/autoeject; head -c 1 /dev/sr1 >/dev/null; echo 0 > /proc/sys/dev/cdrom/autoeject"

// guestZone differs from the hosts' time zone and from UTC.
const guestZone = "Asia/Kathmandu"

// wantIntact checks the guest's discs, disk, network, generation ID and clock. It appends to the file
// on the disk, and returns the new content.
func wantIntact(g *testkit.Guest, when, written, discs, generation string) string {
	t := g.T
	t.Helper()
	t.Log("checking", when)
	wantDiscs(g, when, discs)
	if got := g.Sh("touch /mnt/log; echo 3 > /proc/sys/vm/drop_caches; cat /mnt/log"); got != written {
		t.Errorf("%s the disk has %q, want %q", when, got, written)
	}
	g.Sh("printf x >> /mnt/log; sync", "for i in $(seq 30); do ping -c 1 -W 1 10.0.5.1 && break; done | grep ' 0% packet loss'")
	if got := generationID(g); got != generation {
		t.Errorf("%s the guest has generation ID %s, want %s", when, got, generation)
	}
	local, err := machine.LoadTimezone(guestZone)
	if err != nil {
		t.Fatal(err)
	}
	clock, err := time.ParseInLocation(time.DateTime, g.Sh("echo $(cat /sys/class/rtc/rtc0/date /sys/class/rtc/rtc0/time)"), local)
	if err != nil || time.Since(clock).Round(15*time.Minute) != 0 { // time zones differ by at least this much
		t.Errorf("%s the hardware clock shows %v: %v", when, clock, err)
	}
	return written + "x"
}

// A guest without virtio drivers, set up as for Windows, keeps its disk, discs, network, clock and
// generationID ID through live migrations, a restart of its host process and a failover.
func TestLongGuestWithoutVirtio(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "genisoimage")
	boot := testkit.GuestImage(t, guest.Config{NoVirtio: true})
	if !inOwnNetwork(t) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), 14*time.Minute)
	defer cancel()
	t.Setenv("TZ", "America/New_York") // of the hosts
	boot.Append += " nopat"            // lets devmem map the page of the generation ID
	testkit.Tool(t, "ip", "addr", "add", "10.0.5.1/24", "dev", "br0")
	g := &testkit.Guest{Cluster: testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "3", "--meta-nodes", "1", "--store-size", "1G", "--bridge", "br0"), Ctx: ctx, Name: "win"}
	g.OK("place", "policy", "--restart-after", "5s", "--rebalance", "off")
	g.OK("vm", "network", "set", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24", "--gateway", "10.0.5.1")
	for _, name := range []string{"setup", "drivers", "tools"} {
		importDisc(g.Cluster, name)
	}
	g.OK("volume", "create", "c", "--size", "64M")
	g.OK("volume", "create", "d", "--size", "1M")
	first := vmJSON(g.Cluster, append(strings.Fields("vm create win --volume c --bus sata --cdrom setup --cdrom drivers --nic network=lan,model=e1000e --profile windows --timezone "+guestZone),
		boot.CreateFlags(guest.MemoryBytes)...)...)
	t.Cleanup(func() { g.Cairn("vm", "stop", "win", "--force") })
	g.OK("vm", "start", "win", "--host", "host-1")

	const up = "until [ -b /dev/sda ]; do usleep 100000; done; ip addr add 10.0.5.2/24 dev eth0; ip link set eth0 up; ! grep virtio /proc/modules"
	g.Sh(up, "mkfs.ext4 -q /dev/sda && mount /dev/sda /mnt")
	written := ""
	check := func(when, discs, generation string) { written = wantIntact(g, when, written, discs, generation) }
	check("at first", "setup drivers", first.GenerationID)
	g.Refuses("SATA disks cannot be hot-plugged", "vm", "disk", "add", "win", "d", "--bus", "sata")
	g.Refuses("drives cannot be hot-plugged", "vm", "cdrom", "insert", "win", "tools", "--drive", "cdrom2")

	g.Sh("mount -t iso9660 -o ro /dev/sr0 /var/log") // which locks the tray
	g.OK("vm", "cdrom", "eject", "win", "--drive", "cdrom0")
	g.Sh("umount /var/log")
	g.OK("vm", "cdrom", "insert", "win", "tools", "--drive", "cdrom1")
	wantDiscs(g, "after an eject and an exchange", "- tools")
	if r := g.Cairn("volume", "resize", "c", "--size", "128M"); r.Status != 0 || !strings.Contains(r.Err, "must be stopped and started") {
		t.Errorf("growing a SATA disk: %+v", r)
	}
	g.Move("host-2")
	g.Sh("for h in /sys/class/scsi_host/*; do echo - - - > $h/scan; done; ! dmesg | grep mismatch") // it is still the same disk
	check("after a migration", "- tools", first.GenerationID)

	g.OK("vm", "cdrom", "insert", "win", "drivers")
	g.Sh(ejectInGuest)
	g.Move("host-3")
	if says := vmJSON(g.Cluster, "vm", "show", "win", "--qemu").QEMU.Says["query-block"]; !bytes.Contains(bytes.Join(bytes.Fields(says), nil), []byte(`"tray_open":true`)) {
		t.Errorf("the tray that the guest opened is closed: %s", says)
	}
	check("after its own eject and a migration", "drivers tools", first.GenerationID)

	host := g.Pid("host-3")
	g.Signal(syscall.SIGKILL, "host-3") // its supervisor restarts it
	testkit.Until(t, "the host process ends", func() bool { return !testkit.IsAlive(int64(host)) })
	was := g.AwaitVM("win", func(vm vmops.VM) bool { return vm.State == "running" })
	g.OK("vm", "cdrom", "eject", "win", "--drive", "cdrom0")
	check("after a restart of its host process", "- tools", first.GenerationID)
	g.OK("vm", "snapshot", "win@a")
	snapshot := written

	g.Sh(ejectInGuest)
	g.Signal(syscall.SIGSTOP, was.Host)
	g.AwaitVM("win", func(vm vmops.VM) bool { return vm.State == "running" && vm.Host != was.Host })
	g.Signal(syscall.SIGCONT, was.Host)
	testkit.Until(t, "the old QEMU ends", func() bool { return !testkit.IsAlive(was.Pid) })
	g.Sh(up, "mount /dev/sda /mnt")
	check("after a failover", "- tools", first.GenerationID)

	g.OK("vm", "stop", "win", "--force")
	back := vmJSON(g.Cluster, "vm", "rollback", "win@a")
	if written = snapshot; back.GenerationID == first.GenerationID {
		t.Error("a rollback keeps the generation ID")
	}
	g.OK("vm", "start", "win")
	g.Sh(up, "mount /dev/sda /mnt")
	check("after a rollback", "- tools", back.GenerationID)
}
