package vm_test

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A guest that dirties its memory faster than it is sent is slowed down until it arrives.
func TestLongMigrateBusyGuest(t *testing.T) {
	testenv.Long(t)
	m := qemuHosts(t, "", "", "")
	m.StartSector("m", guest.Busy, "host-1")
	m.OK("place", "policy", "--migration-bandwidth", "1M") // the flag overrides it
	tells(m, []string{"vm", "migrate", "m", "--to", "host-2", "--bandwidth", "120M"}, "guest slowed by", "live-migrated from host host-1")
}

// A Linux guest with the current virtual hardware migrates to a newer QEMU and on, but is restarted
// to get back to the older one, and only on request.
func TestLongMigrateToNewerQEMU(t *testing.T) {
	qemu := testkit.NewerQEMU(t)
	img := testkit.GuestImage(t, guest.Config{Storage: true})
	m := qemuHosts(t, "", qemu, qemu)
	boot := t.TempDir()
	testkit.Tool(t, "cp", img.Kernel, img.Initrd, boot)
	img.Kernel, img.Initrd = filepath.Join(boot, filepath.Base(img.Kernel)), filepath.Join(boot, filepath.Base(img.Initrd))
	for n := 1; n <= 3; n++ {
		host := fmt.Sprint("host-", n)
		testkit.Tool(t, "sed", "-i", "s,/var/lib/cairn/boot,"+boot+",", filepath.Join(m.Dir, host+".toml"))
		m.Prepend(host, "user_nics = true")
		m.Stop(host, syscall.SIGTERM)
		m.Start(host)
	}
	m.OK("volume", "create", "v", "--size", "64M")
	m.OK(append([]string{"vm", "create", "m", "--volume", "v", "--cpus", "2", "--nic", "user", "--display", "vnc"}, img.CreateFlags(guest.MemoryBytes)...)...)
	t.Cleanup(func() { m.KillMachinesOf("m") })
	m.OK("vm", "start", "m", "--host", "host-1")
	var con guest.Session
	defer con.Close()
	sh := func(command string) string {
		t.Helper()
		if err := con.Connect(t.Context(), m.VMOn("m").Console); err != nil {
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
		t.Log(m.OK("vm", "migrate", "m", "--to", to))
		if now := sh("rm -f /tmp/wrote; until [ -e /tmp/wrote ]; do usleep 100000; done; " + identity); now != first || !m.RunsWith("m", qemu) {
			t.Fatalf("on %s the guest says %q, and said %q before", to, now, first)
		}
	}

	const older = "which is older than the VM's QEMU"
	m.Fails("`cairn vm migrate m --to host-1 --cold`", "vm", "migrate", "m", "--to", "host-1")
	m.OK("host", "maintenance", "host-2", "--for", "10m", "--force")
	m.Fails(older, "vm", "migrate", "m")
	tells(m, []string{"host", "maintenance", "host-3", "--for", "10m", "--force"}, "VM m stays", older)
	tells(m, []string{"host", "show", "host-3"}, older)
	if now := sh(identity); now != first {
		t.Fatalf("the guest says %q, and said %q before", now, first)
	}
	tells(m, []string{"host", "maintenance", "host-3", "--for", "10m", "--allow-restart", "--force"}, "VM m restarts on host host-1")
	m.VMOn("m", "host-3")
}
