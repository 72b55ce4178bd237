package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
)

// newerQEMU returns a QEMU of a later release than the system's.
func newerQEMU(t *testing.T) string {
	t.Helper()
	testenv.Long(t)
	needQEMU(t)
	path := os.Getenv("CAIRN_QEMU_NEW")
	if path == "" {
		testenv.Missing(t, "a newer QEMU in CAIRN_QEMU_NEW, as `make test-long` provides")
	}
	return path
}

// prepend adds settings to the beginning of a host's configuration.
func (m *machines) prepend(host string, lines ...string) {
	m.t.Helper()
	file := filepath.Join(m.dir, host+".toml")
	text, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, []byte(strings.Join(append(lines, string(text)), "\n")), 0o600)
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *machines) runsWith(name, qemu string) bool {
	m.t.Helper()
	args, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", m.vmOn(name).Pid))
	return err == nil && strings.HasPrefix(string(args), qemu+"\x00")
}

// evacuate puts a host into maintenance and waits until its VMs have left.
func (m *machines) evacuate(host string) {
	m.t.Helper()
	r := m.cairn("host", "maintenance", host, "--for", "30m")
	if m.t.Log(r.err); r.status != exitOK || strings.Contains(r.err, " stays") {
		m.t.Fatalf("maintenance of %s: status %d", host, r.status)
	}
	for _, name := range decodeJSON[admin.HostDetail](m.t, m.ok("host", "show", host, "-o", "json")).VMs {
		m.t.Logf("%s: %s", name, m.vmOn(name, host).Reason)
	}
}

// A guest that dirties its memory faster than it is sent is slowed down until it arrives.
func TestLongMigrateBusyGuest(t *testing.T) {
	testenv.Long(t)
	m := qemuHosts(t, "", "", "")
	m.startSector("m", guest.Busy, "host-1")
	m.ok("place", "policy", "--migration-bandwidth", "1M") // the flag overrides it
	m.tells([]string{"vm", "migrate", "m", "--to", "host-2", "--bandwidth", "120M"}, "guest slowed by", "live-migrated from host host-1")
}

// startReleaseForVMs starts three machines of the last release.
func startReleaseForVMs(t *testing.T) *upgrade {
	u := newUpgrade(t, releasedProgram(t, secondRelease))
	u.size = 3
	u.configure(secondRelease)
	for _, kind := range []string{"meta", "guard", "host"} {
		for n := 1; n <= 3; n++ {
			if kind == "guard" {
				u.prepend(fmt.Sprint("host-", n), "cpus = 8", `memory = "8G"`)
			}
			u.start(fmt.Sprint(kind, "-", n))
		}
	}
	return u
}

// During an upgrade, a VM migrates in both directions between hosts of the two releases. An older
// host does not restart a guest whose evacuation fails.
func TestLongMigrateBetweenReleases(t *testing.T) {
	testenv.Long(t)
	needQEMU(t)
	u := startReleaseForVMs(t)
	u.prepend("host-3", fmt.Sprintf("qemu = %q", rejectingQEMU(t)))
	u.restart(u.current, "meta-1", "meta-2", "meta-3", "host-1", "host-3")
	u.startSector("m", guest.Writer, "host-1")
	u.ok("vm", "migrate", "m", "--to", "host-2")
	u.keepsWriting("m")
	u.ok("host", "maintenance", "host-1", "--for", "10m")
	u.ok("host", "maintenance", "host-2", "--for", "10m")
	until(t, "the migration to host-3 fails", func() bool { return strings.Contains(u.ok("host", "show", "host-2"), "will retry") })
	u.ok("host", "resume", "host-1")
	if v := u.vmOn("m", "host-2"); v.Host != "host-1" {
		t.Errorf("it has moved to %+v", v)
	}
	u.keepsWriting("m")
}

// Three machines of the last release, with six writing guests, get this version of cairn and a newer
// QEMU in turn.
func TestLongRollingUpgradeOfQEMU(t *testing.T) {
	qemu := newerQEMU(t)
	u := startReleaseForVMs(t)
	var guests []string
	for i := range 6 {
		guests = append(guests, fmt.Sprint("m", i))
		u.startSector(guests[i], guest.Writer, fmt.Sprint("host-", i%3+1))
	}
	check := func() {
		t.Helper()
		for _, name := range guests {
			u.keepsWriting(name)
		}
	}

	u.use(u.current)
	for n := 1; n <= 3; n++ {
		host, guard := fmt.Sprint("host-", n), fmt.Sprint("guard-", n)
		u.evacuate(host)
		u.prepend(host, fmt.Sprintf("qemu = %q", qemu))
		u.stop(host, syscall.SIGTERM)
		u.stop(guard, syscall.SIGTERM)
		u.stop(fmt.Sprint("meta-", n), syscall.SIGTERM)
		for _, name := range []string{fmt.Sprint("meta-", n), guard, host} {
			u.start(name)
		}
		u.settle()
		u.ok("host", "resume", host)
		check()
	}
	u.ok("upgrade", "finish")
	until(t, "the state version rises", func() bool { return u.settle() == state.Format })
	u.evacuate("host-1") // they can move on from the new QEMU
	check()
	for _, name := range guests {
		if !u.runsWith(name, qemu) {
			t.Errorf("%s still runs with the old QEMU", name)
		}
	}
}

// A Linux guest with the current virtual hardware migrates to a newer QEMU and on, but is restarted
// to get back to the older one, and only on request.
func TestLongMigrateToNewerQEMU(t *testing.T) {
	qemu := newerQEMU(t)
	img := guestImage(t, guest.Config{Storage: true})
	m := qemuHosts(t, "", qemu, qemu)
	boot := t.TempDir()
	tool(t, "cp", img.Kernel, img.Initrd, boot)
	img.Kernel, img.Initrd = filepath.Join(boot, filepath.Base(img.Kernel)), filepath.Join(boot, filepath.Base(img.Initrd))
	for n := 1; n <= 3; n++ {
		host := fmt.Sprint("host-", n)
		tool(t, "sed", "-i", "s,/var/lib/cairn/boot,"+boot+",", filepath.Join(m.dir, host+".toml"))
		m.prepend(host, "user_nics = true")
		m.stop(host, syscall.SIGTERM)
		m.start(host)
	}
	m.ok("volume", "create", "v", "--size", "64M")
	m.ok(append([]string{"vm", "create", "m", "--volume", "v", "--cpus", "2", "--nic", "user", "--display", "vnc"}, img.CreateFlags(guest.MemoryBytes)...)...)
	t.Cleanup(func() { m.killMachinesOf("m") })
	m.ok("vm", "start", "m", "--host", "host-1")
	var con guest.Session
	defer con.Close()
	sh := func(command string) string {
		t.Helper()
		if err := con.Connect(t.Context(), m.vmOn("m").Console); err != nil {
			t.Fatal(err)
		}
		out, err := con.Shell(t.Context(), command)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	const identity = "cat /proc/sys/kernel/random/boot_id /tmp/err; dmesg | grep -i -e 'I/O error' -e 'EXT4-fs error' -e 'Call Trace'; true"
	sh("mkfs.ext4 -q -F /dev/vda && mount /dev/vda /mnt && touch /tmp/err")
	sh("(while :; do date > /mnt/c && sync /mnt/c && touch /tmp/wrote; usleep 100000; done) >/dev/null 2>/tmp/err &")
	first := sh(identity)
	for _, to := range []string{"host-2", "host-3"} {
		t.Log(m.ok("vm", "migrate", "m", "--to", to))
		if now := sh("rm -f /tmp/wrote; until [ -e /tmp/wrote ]; do usleep 100000; done; " + identity); now != first || !m.runsWith("m", qemu) {
			t.Fatalf("on %s the guest says %q, and said %q before", to, now, first)
		}
	}

	const older = "which is older than the VM's QEMU"
	m.fails("`cairn vm migrate m --to host-1 --cold`", "vm", "migrate", "m", "--to", "host-1")
	m.ok("host", "maintenance", "host-2", "--for", "10m")
	m.fails(older, "vm", "migrate", "m")
	m.tells([]string{"host", "maintenance", "host-3", "--for", "10m"}, "VM m stays", older)
	m.tells([]string{"host", "show", "host-3"}, older)
	if now := sh(identity); now != first {
		t.Fatalf("the guest says %q, and said %q before", now, first)
	}
	m.tells([]string{"host", "maintenance", "host-3", "--for", "10m", "--allow-restart"}, "VM m restarts on host host-1")
	m.vmOn("m", "host-3")
}
