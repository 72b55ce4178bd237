package vm_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// qemuHosts starts three metadata nodes, and a host for each QEMU binary; "" is the system's.
func qemuHosts(t *testing.T, qemus ...string) *testkit.Cluster {
	t.Helper()
	testkit.NeedQEMU(t)
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	for i, qemu := range qemus {
		m.Configure("host.toml", i+1, "cpus = 4", `memory = "4G"`, fmt.Sprintf("qemu = %q", qemu))
		m.Start(fmt.Sprintf("host-%d", i+1))
	}
	return m
}

// tells runs a command that must succeed and say all of these things.
func tells(m *testkit.Cluster, args []string, says ...string) {
	m.T.Helper()
	r := m.Cairn(args...)
	for _, text := range says {
		if r.Status != testkit.ExitOK || !strings.Contains(r.Out+r.Err, text) {
			m.T.Fatalf("cairn %v: status %d, and no %q in:\n%s\n%s", args, r.Status, text, r.Out, r.Err)
		}
	}
}

// Host 2 has had an update of QEMU's package, and host 3 has a QEMU that rejects the guest's state.
func TestMaintenanceAfterQEMUUpdate(t *testing.T) {
	t.Parallel()
	testkit.NeedQEMU(t)
	version := regexp.MustCompile(`\((.*)\)`).FindStringSubmatch(testkit.Tool(t, "qemu-system-x86_64", "--version"))
	if version == nil {
		testenv.Missing(t, "a QEMU with a package version")
	}
	m := qemuHosts(t, "", testkit.PatchedQEMU(t, version[1], version[1][:len(version[1])-1]+"~"), testkit.RejectingQEMU(t))
	m.StartSector("m", guest.Writer, "host-1")
	m.OK("host", "maintenance", "host-2", "--for", "10m", "--force")
	m.OK("host", "maintenance", "host-3", "--for", "10m", "--force")
	tells(m, []string{"host", "maintenance", "host-1", "--dry-run"}, "VM m stays", "host host-2 is", "--allow-restart")

	m.OK("host", "resume", "host-3")
	tells(m, []string{"host", "maintenance", "host-1", "--for", "10m", "--force"}, "VM m migrates live to host host-3")
	testkit.Until(t, "the failure is shown, with the target's message", func() bool { return strings.Contains(m.OK("host", "show", "host-1"), "i6300esb_wdt") })
	m.OK("host", "resume", "host-2")
	if v := m.VMOn("m", "host-1"); v.Host != "host-2" {
		t.Errorf("it has moved to %+v", v)
	}
	m.KeepsWriting("m")

	m.OK("host", "resume", "host-1")
	m.OK("vm", "migrate", "m", "--to", "host-1")
	m.OK("vm", "stop", "m", "--force")
	m.OK("vm", "start", "m", "--host", "host-2")
	testkit.Until(t, "the guest notices its restart", func() bool { return strings.Contains(m.Serial("m"), guest.WriterFailed) })
}

// A migration that is slowed by the cluster's bandwidth limit shows its progress, and can be cancelled.
func TestCancelMigration(t *testing.T) {
	t.Parallel()
	m := qemuHosts(t, "", "", "")
	m.StartSector("m", guest.Busy, "host-1")
	pid := m.VMOn("m").Pid
	m.Fails("is not being live-migrated", "vm", "migrate", "m", "--cancel")
	if r := m.Cairn("vm", "migrate", "m", "--bandwidth", "8K"); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "at least 1M") {
		t.Errorf("a limit that is too low: %+v", r)
	}

	m.OK("place", "policy", "--migration-bandwidth", "1M")
	slow := make(chan testkit.Result, 1)
	go func() { slow <- m.Cairn("vm", "migrate", "m", "--to", "host-2") }()
	testkit.Until(t, "it is sent at the cluster's limit", func() bool {
		p := testkit.Decode[vmops.VM](t, m.OK("vm", "show", "m", "-o", "json")).Migration
		return p != nil && p.Sent > 1<<20 && p.Rate > 0 && p.Rate < 2<<20
	})
	m.Fails("--cancel", "vm", "migrate", "m", "--cold")
	for range 2 {
		tells(m, []string{"vm", "migrate", "m", "--cancel"}, "stays on host host-1")
	}
	if r := <-slow; r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "cancelled by") || m.VMOn("m").Pid != pid {
		t.Fatalf("the cancelled command: %+v; the VM: %+v", r, m.VMOn("m"))
	}
}
