package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file tests vhost-user-blk disks with real processes and a real guest.

func startVhostGuest(t *testing.T, more ...string) *mobile {
	t.Helper()
	testenv.Long(t)
	img := guestImage(t)
	img.Append += " init_on_alloc=0" // clearing a page before a read would mark it as dirty without the back end
	return startMobile(t, startCluster(t), img, append(more, "--transport", "vhost-user")...)
}

// refuses runs a command that must fail with a message.
func (m *mobile) refuses(says string, args ...string) {
	m.t.Helper()
	if _, err := m.c.Cairn(m.ctx, args...); err == nil || !strings.Contains(err.Error(), says) {
		m.t.Errorf("%v: want an error with %q, got %v", args, says, err)
	}
}

// plug adds a new volume to the running VM, and waits until the guest has it as device.
func (m *mobile) plug(volume, transport, device string) {
	m.t.Helper()
	m.cairn("volume", "create", volume, "--size", "32M")
	m.cairn("vm", "disk", "add", vmName, volume, "--transport", transport)
	m.sh(fmt.Sprintf("until [ -b /dev/%[2]s ] && grep -qsx %[1]s /sys/block/%[2]s/serial; do usleep 50000; done", volume, device))
}

// grow resizes the second disk.
func (m *mobile) grow(mib int) { m.cairn("volume", "resize", "d2", "--size", fmt.Sprint(mib, "M")) }

// sees waits until the guest sees a size of its second disk, and uses its last sector.
func (m *mobile) sees(mib int) {
	m.t.Helper()
	m.await("the guest sees the new size", func() bool { return m.sh("cat /sys/block/vdb/size") == fmt.Sprint(mib<<11) })
	m.sh(fmt.Sprintf("dd if=/dev/zero of=/dev/vdb seek=%d count=1 conv=fsync", mib<<11-1))
}

// reread makes the guest read files of random data into its page cache again and again, and then compare
// them. The order changes, so that a page gets new contents. The guest so notices a wrong read, and a page
// that a live migration has missed.
func (m *mobile) reread() {
	m.t.Helper()
	m.sh("for f in 1 2 3 4; do dd if=/dev/urandom of=/tmp/r$f bs=64k count=4 && cp /tmp/r$f /a/r$f; done; sync")
	m.sh("(cd /a; set r1 r2 r3 r4; while :; do echo 1 > /proc/sys/vm/drop_caches; cat $*; usleep 100000; for f; do cmp /tmp/$f $f >&2; done; " +
		"set $2 $3 $4 $1; done) >/dev/null 2>>/tmp/err &")
}

func TestLongVhostDevice(t *testing.T) {
	m := startVhostGuest(t, "--cpus", "2")
	m.plug("plain", "nbd", "vdc")
	m.plug("fast", "vhost-user", "vdd")
	const looks = "cd /sys/block/%s; cat size ro cache_type queue/logical_block_size queue/physical_block_size queue/max_segments queue/max_hw_sectors_kb " +
		"queue/discard_granularity queue/discard_max_hw_bytes queue/write_zeroes_max_bytes device/../vendor device/../device device/../class; cat mq/*/cpu_list"
	if nbd, vhost := m.sh(fmt.Sprintf(looks, "vdc")), m.sh(fmt.Sprintf(looks, "vdd")); nbd != vhost || !strings.HasSuffix(vhost, "0\n1") {
		t.Errorf("over NBD the guest sees %q, and over vhost-user-blk %q", nbd, vhost)
	}

	// Both queues write, in units smaller than a block. The data reaches the volume and its snapshot.
	m.sh("dd if=/dev/urandom of=/tmp/data bs=1536 count=40; exec 3</dev/vdd; blockdev --setbsz 512 /dev/vdd; for cpu in 0 1; do " +
		"taskset -c $cpu dd if=/tmp/data of=/dev/vdd bs=1536 skip=$((20*cpu)) seek=$((20*cpu)) count=20 conv=fsync || exit; done")
	m.cairn("snapshot", "create", "fast@s")
	m.sh("blkdiscard /dev/vdd; dd if=/dev/vdd bs=4k count=15 iflag=direct 2>/dev/null | cmp -n 61440 - /dev/zero")
	var stats struct {
		Ops []struct {
			Op    string
			Bytes int
		}
	}
	if err := m.c.Query(m.ctx, &stats, "volume", "stats", "fast"); err != nil || !strings.Contains(fmt.Sprint(stats.Ops), "{write 61440}") {
		t.Errorf("the volume's statistics are %v, %v", stats, err)
	}
	m.cairn("vm", "disk", "rm", vmName, "fast", "--force")
	m.sh("! [ -e /sys/block/vdd ]")
	m.cairn("volume", "clone", "fast@s", "copy")
	m.cairn("vm", "disk", "add", vmName, "copy", "--transport", "vhost-user") // into the same slot
	m.sh("until [ -b /dev/vdd ]; do usleep 50000; done; cmp -n 61440 /dev/vdd /tmp/data")

	m.grow(192)
	m.sees(192)
	m.cairn("vm", "pause", vmName)
	m.grow(256)
	m.cairn("vm", "resume", vmName)
	m.sees(256)
	m.counts(m.count())

	// The other transport, from the next start on, gives the same devices.
	const places = "for d in a b; do readlink /sys/block/vd$d | cut -d/ -f4,5; cat /sys/block/vd$d/serial; done"
	before := m.sh(places)
	for _, disk := range []string{"d1", "d2", "copy"} {
		m.cairn("vm", "disk", "set", vmName, disk, "--transport", "nbd")
	}
	if out := m.cairn("vm", "show", vmName); !strings.Contains(out, "[copy d1 d2]; from the next start: []") {
		t.Errorf("the transports in use are not shown:\n%s", out)
	}
	m.restart()
	if now := m.sh(places); now != before {
		t.Errorf("the disks were %q, and over NBD they are %q", before, now)
	}
	m.refuses("its memory is not shared", "vm", "disk", "add", vmName, "fast", "--transport", "vhost-user")
}

// restart stops the VM and starts it on host-1.
func (m *mobile) restart() {
	m.t.Helper()
	m.cairn("vm", "stop", vmName, "--force")
	m.cairn("vm", "start", vmName, "--host", "host-1")
	m.con = nil
}

// crash kills the guest's host process, and waits until the next one has adopted the VM.
func (m *mobile) crash(kill func(string) error, state string) {
	m.t.Helper()
	v, err := m.show()
	if err == nil {
		err = kill(v.Host)
	}
	if err != nil {
		m.t.Fatal(err)
	}
	m.await("the VM is adopted", func() bool { now, err := m.show(); return err == nil && now.State == state && now.Pid == v.Pid })
}

func TestLongVhostSurvivesHostRestarts(t *testing.T) {
	m := startVhostGuest(t)
	m.reread()
	for _, kill := range []func(string) error{m.c.Kill, m.c.Restart, m.c.Kill, m.c.Kill} {
		m.crash(kill, "running")
		m.counts(m.count())
	}
	m.grow(192)
	m.sees(192)

	// QEMU 7.2 misses a disconnect while the VM is paused, and all later ones.
	m.cairn("vm", "pause", vmName)
	m.crash(m.c.Kill, "paused")
	m.cairn("vm", "resume", vmName)
	m.counts(m.count())
	m.crash(m.c.Kill, "running")
	m.counts(m.count())
	if v, err := m.show(); err != nil || v.Why == "" { // a later QEMU
		m.grow(256)
		m.sees(256)
	} else if !strings.Contains(v.Why, "sees a new size") || !strings.HasSuffix(v.Why, "d1, d2") {
		t.Errorf("the VM is %+v", v)
	}
	m.migrate("host-2")
	m.grow(320)
	m.sees(320)
}

// migrate moves the guest live, and checks that it has lost nothing.
func (m *mobile) migrate(to string) {
	m.t.Helper()
	before := m.count()
	m.cairn("vm", "migrate", vmName, "--to", to)
	if v := m.settled(); v.Host != to || !strings.Contains(v.Reason, "live-migrated") {
		m.t.Fatalf("the VM is %+v", v)
	}
	m.counts(max(before, m.count()))
}

func TestLongVhostMigratesLive(t *testing.T) {
	m := startVhostGuest(t)
	m.plug("plain", "nbd", "vdc")
	m.plug("fast", "vhost-user", "vdd")
	m.sh("echo hello > /dev/vdd")
	m.reread()
	for n := range 3 {
		m.migrate(fmt.Sprintf("host-%d", (n+1)%3+1))
	}
	if got := m.sh("dd if=/dev/vdd count=1 iflag=direct 2>/dev/null | head -c 5"); got != "hello" {
		t.Errorf("the hot-plugged disk holds %q", got)
	}
	at, before := m.settled().Host, m.count()
	m.cairn("host", "maintenance", at, "--for", "10m", "--force")
	m.await("it leaves the host", func() bool { v, err := m.show(); return err == nil && v.Host != at })
	m.settled()
	m.counts(max(before, m.count()))
}

// A guest whose volume refuses writes sees no error, and continues when the volume accepts them.
func TestLongVhostHoldsFailedWrites(t *testing.T) {
	m := startVhostGuest(t)
	m.cairn("tenant", "set", "acme", "--physical", "64M")
	m.cairn("volume", "create", "thin", "--size", "256M", "--replicas", "1", "--tenant", "acme")
	m.cairn("vm", "disk", "add", vmName, "thin", "--transport", "vhost-user")
	m.sh("until [ -b /dev/vdc ]; do usleep 50000; done; dd if=/dev/urandom of=/tmp/data bs=4k count=1")
	m.sh("(for chunk in 0 1; do dd if=/tmp/data of=/dev/vdc bs=4k seek=$((16384*chunk)) conv=fsync 2>/dev/null || echo failed >> /tmp/err; done; : > /tmp/done) &")
	m.await("the VM waits for its disk", func() bool {
		v, err := m.show()
		return err == nil && v.State == "io-error" && strings.Contains(v.Why, "disk thin")
	})
	m.refuses("while it waits for disk thin", "vm", "migrate", vmName, "--to", "host-2")
	m.cairn("vm", "pause", vmName)
	m.cairn("vm", "resume", vmName)
	m.sh("! [ -e /tmp/done ]")
	m.cairn("tenant", "set", "acme", "--physical", "1G")
	m.sh("until [ -e /tmp/done ]; do usleep 50000; done; dd if=/dev/vdc bs=4k skip=16384 count=1 iflag=direct 2>/dev/null | cmp - /tmp/data")
	m.settled()
	m.counts(m.count())
}

// QoS limits a vhost-user-blk disk, and its VM can be paused while the disk is slow to drain.
func TestLongVhostPausesWhileThrottled(t *testing.T) {
	m := startVhostGuest(t)
	m.plug("slow", "vhost-user", "vdc")
	m.cairn("volume", "set", "slow", "--iops", "1")
	m.sh("(for i in $(seq 0 2 120); do dd if=/dev/zero of=/dev/vdc bs=4k seek=$i count=1 conv=fsync 2>/dev/null || echo failed >> /tmp/err & done; wait; : > /tmp/done) &")
	m.await("requests wait for the limit", func() bool {
		var stats struct{ InFlight int }
		return m.c.Query(m.ctx, &stats, "volume", "stats", "slow") == nil && stats.InFlight > 30
	})
	m.cairn("vm", "pause", vmName)
	if v, err := m.show(); err != nil || v.State != "paused" {
		t.Errorf("the VM is %+v, %v", v, err)
	}
	m.cairn("volume", "set", "slow", "--iops", "0")
	m.cairn("vm", "resume", vmName)
	m.sh("until [ -e /tmp/done ]; do usleep 50000; done")
	m.counts(m.count())
}

// The BIOS boots from a vhost-user-blk disk, also after a reset, and UEFI works with shared memory.
func TestLongVhostFirmware(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "swtpm", "/usr/share/OVMF")
	img := guestImage(t)
	m := &mobile{t: t, c: startCluster(t), ctx: t.Context()}
	m.cairn("volume", "create", "d1", "--size", "32M")
	m.cairn(append([]string{"vm", "create", vmName, "--volume", "d1", "--transport", "vhost-user", "--firmware", "uefi", "--tpm", "--nic", "user"}, img.CreateFlags(guest.MemoryBytes)...)...)
	m.cairn("vm", "start", vmName, "--host", "host-1")
	m.settled()
	sector := "baf803" // mov dx, 0x3f8
	for _, c := range "<booted>" {
		sector += fmt.Sprintf("b0%02xee", c) // mov al, c; out dx, al
	}
	sector += "f4ebfd" // hlt, for ever
	m.sh(fmt.Sprintf("[ -d /sys/firmware/efi ] && echo %s%s55aa | xxd -r -p > /dev/vda && sync", sector, strings.Repeat("0", 1020-len(sector))))
	m.cairn("vm", "stop", vmName, "--force")
	m.cairn("vm", "set", vmName, "--firmware", "bios", "--kernel", "", "--initrd", "", "--append", "")
	m.restart()
	for boots := 1; boots <= 2; boots++ {
		m.await("the boot sector runs", func() bool { return strings.Count(m.cairn("vm", "logs", vmName), "<booted>") == boots })
		if boots == 1 {
			m.cairn("vm", "reset", vmName)
		}
	}
}
