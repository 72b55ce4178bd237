package upgrade_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/release"
	"github.com/cairnstore/cairn/meta/state"
)

// The release starts a guest and gives it a disk and a vCPU. Its definition then no longer tells its
// addresses, nor its number of queues.
func TestLongVMOfReleaseKeepsItsHardware(t *testing.T) {
	testenv.Long(t)
	testkit.NeedQEMU(t)
	u := newUpgrade(t, testkit.ReleasedProgram(t, release.Second))
	u.size = 3
	u.configure()
	daemons := []string{"meta-1", "meta-2", "meta-3", "host-1", "host-2", "host-3"}
	for _, name := range daemons {
		if file := filepath.Join(u.Dir, name+".toml"); strings.HasPrefix(name, "host") {
			if err := os.WriteFile(file, []byte("user_nics = true\n"+testkit.Tool(t, "cat", file)+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			u.Start("guard" + strings.TrimPrefix(name, "host"))
		}
		u.Start(name)
	}
	v := testkit.FirmwareVM{Cluster: u.Cluster}
	u.OK("volume", "create", "v", "--size", "1M")
	u.OK("vm", "create", "m", "--volume", "v", "--memory", "64M", "--nic", "user")
	t.Cleanup(func() { u.Cairn("vm", "stop", "m", "--force") })
	v.Start("host-1")
	v.AddDisks("a", "b", "c", "d")
	u.OK("vm", "set", "m", "--cpus", fmt.Sprint(min(2, runtime.NumCPU())))

	u.restart(u.current, daemons...)
	want, options := v.Buses()
	if want["nic0-card"] != 13 || !strings.Contains(options, "-machine q35") {
		t.Fatalf("the release's machine has %v and runs as %s", want, options)
	}
	u.Fails("cairn upgrade finish", "vm", "set", "m", "--cpu", "host")
	u.OK("vm", "migrate", "m", "--to", "host-2")
	u.OK("upgrade", "finish", "--decline", "undelete-period,cpu-mitigations")
	testkit.Until(t, "the state version rises", func() bool { return u.settle() == state.Format })
	u.OK("vm", "stop", "m", "--force")
	v.AddDisks("e", "f", "g", "h", "i")
	v.Start("host-3")
	got, options := v.Buses()
	maps.DeleteFunc(got, func(id string, _ int) bool { return want[id] == 0 })
	if !maps.Equal(got, want) || !strings.Contains(options, "-machine pc-q35-") {
		t.Errorf("it had %v, and now has %v and runs as %s", want, got, options)
	}
}

// startReleaseForVMs starts three machines of the latest release.
func startReleaseForVMs(t *testing.T) *upgrade {
	u := newUpgrade(t, testkit.ReleasedProgram(t, release.Latest))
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
