package upgrade_test

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/meta/state"
)

// startReleaseForVMs starts three machines of the latest release.
func startReleaseForVMs(t *testing.T) *upgrade {
	u := newUpgrade(t, testkit.ReleasedProgram(t))
	u.size = 3
	u.configure()
	for _, kind := range []string{"meta", "guard", "host"} {
		for n := 1; n <= 3; n++ {
			if kind == "guard" {
				u.Prepend(fmt.Sprint("host-", n), "cpus = 8", `memory = "8G"`)
			}
			u.Start(fmt.Sprint(kind, "-", n))
		}
	}
	return u
}

// During an upgrade, a VM migrates in both directions between hosts of the two releases. An older
// host does not restart a guest whose evacuation fails.
func TestLongMigrateBetweenReleases(t *testing.T) {
	testenv.Long(t)
	testkit.NeedQEMU(t)
	u := startReleaseForVMs(t)
	u.Prepend("host-3", fmt.Sprintf("qemu = %q", testkit.RejectingQEMU(t)))
	u.restart(u.current, "meta-1", "meta-2", "meta-3", "host-1", "host-3")
	u.StartSector("m", guest.Writer, "host-1")
	u.OK("vm", "migrate", "m", "--to", "host-2")
	u.KeepsWriting("m")
	u.OK("host", "maintenance", "host-1", "--for", "10m", "--force")
	u.OK("host", "maintenance", "host-2", "--for", "10m", "--force")
	testkit.Until(t, "the migration to host-3 fails", func() bool { return strings.Contains(u.OK("host", "show", "host-2"), "will retry") })
	u.OK("host", "resume", "host-1")
	if v := u.VMOn("m", "host-2"); v.Host != "host-1" {
		t.Errorf("it has moved to %+v", v)
	}
	u.KeepsWriting("m")
}

// Three machines of the latest release, with six writing guests, get this version of cairn and a newer
// QEMU in turn.
func TestLongRollingUpgradeOfQEMU(t *testing.T) {
	qemu := testkit.NewerQEMU(t)
	u := startReleaseForVMs(t)
	var guests []string
	for i := range 6 {
		guests = append(guests, fmt.Sprint("m", i))
		u.StartSector(guests[i], guest.Writer, fmt.Sprint("host-", i%3+1))
	}
	check := func() {
		t.Helper()
		for _, name := range guests {
			u.KeepsWriting(name)
		}
	}

	u.use(u.current)
	for n := 1; n <= 3; n++ {
		host, guard := fmt.Sprint("host-", n), fmt.Sprint("guard-", n)
		u.Evacuate(host)
		u.Prepend(host, fmt.Sprintf("qemu = %q", qemu))
		u.Stop(host, syscall.SIGTERM)
		u.Stop(guard, syscall.SIGTERM)
		u.Stop(fmt.Sprint("meta-", n), syscall.SIGTERM)
		for _, name := range []string{fmt.Sprint("meta-", n), guard, host} {
			u.Start(name)
		}
		u.settle()
		u.OK("host", "resume", host)
		check()
	}
	u.OK("upgrade", "finish")
	testkit.Until(t, "the state version rises", func() bool { return u.settle() == state.Format })
	u.Evacuate("host-1") // they can move on from the new QEMU
	check()
	for _, name := range guests {
		if !u.RunsWith(name, qemu) {
			t.Errorf("%s still runs with the old QEMU", name)
		}
	}
}
