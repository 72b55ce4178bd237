package cli

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

// qemuHosts starts three metadata nodes, and a host for each QEMU binary; "" is the system's.
func qemuHosts(t *testing.T, qemus ...string) *machines {
	t.Helper()
	needQEMU(t)
	m := newMachines(t)
	for n := 1; n <= 3; n++ {
		m.config("meta.toml", n)
		m.start(fmt.Sprintf("meta-%d", n))
	}
	for i, qemu := range qemus {
		m.config("host.toml", i+1, "cpus = 4", `memory = "4G"`, fmt.Sprintf("qemu = %q", qemu))
		m.start(fmt.Sprintf("host-%d", i+1))
	}
	return m
}

// patchedQEMU installs a copy of the system's QEMU in which every from is replaced by to.
func patchedQEMU(t *testing.T, from, to string) string {
	t.Helper()
	system, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(system)
	if err != nil || !bytes.Contains(program, []byte(from)) {
		t.Fatalf("%s lacks %q (%v)", system, from, err)
	}
	prefix := t.TempDir()
	path := filepath.Join(prefix, "bin", "qemu-system-x86_64")
	for _, err := range []error{os.Mkdir(filepath.Dir(path), 0o755), os.Symlink("/usr/lib", prefix+"/lib"), os.Symlink("/usr/share", prefix+"/share"),
		os.WriteFile(path, bytes.ReplaceAll(program, []byte(from), []byte(to)), 0o755)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	return path
}

// rejectingQEMU installs a QEMU that fails at the end of an incoming migration, because it does not
// know the state of the watchdog, i6300esb_wdt.
func rejectingQEMU(t *testing.T) string {
	return patchedQEMU(t, "i6300esb_wdt\x00", "i6300esb_xyz\x00")
}

// startSector starts a VM that runs a boot sector, and waits for its first output.
func (m *machines) startSector(name string, s guest.Sector, host string) {
	m.t.Helper()
	image := filepath.Join(m.dir, name+".raw")
	if err := s.WriteImage(image); err != nil {
		m.t.Fatal(err)
	}
	m.ok("volume", "import", name, image, "--format", "raw")
	m.ok("vm", "create", name, "--volume", name, "--memory", "128M")
	m.t.Cleanup(func() { m.killMachinesOf(name) })
	m.ok("vm", "start", name, "--host", host)
	until(m.t, name+" boots", func() bool { return m.serial(name) != "" })
}

// killMachinesOf kills a VM's QEMU processes, which would outlive the cluster.
func (m *machines) killMachinesOf(name string) {
	files, _ := filepath.Glob(filepath.Join(m.dir, "host-*", "vm", name, "qemu.pid")) // the pattern is well-formed
	for _, file := range files {
		var pid int
		text, _ := os.ReadFile(file) // it may have exited
		if _, err := fmt.Sscan(string(text), &pid); err != nil {
			continue
		}
		if args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); bytes.Contains(args, []byte(m.dir)) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // likewise
		}
	}
}

// serial returns the console log of a VM, once it has settled.
func (m *machines) serial(name string) string {
	m.t.Helper()
	text, _ := os.ReadFile(m.vmOn(name).Log) // empty until the guest has written
	return string(text)
}

// keepsWriting checks that a guest.Writer has been neither restarted nor given an error.
func (m *machines) keepsWriting(name string) {
	m.t.Helper()
	before := len(m.serial(name))
	until(m.t, name+" keeps writing", func() bool {
		said := m.serial(name)
		if strings.Contains(said, guest.WriterFailed) {
			m.t.Fatalf("%s was restarted, or has had an I/O error: %+v", name, m.vmOn(name))
		}
		return len(said) >= before+3
	})
}

// tells runs a command that must succeed and say all of these things.
func (m *machines) tells(args []string, says ...string) {
	m.t.Helper()
	r := m.cairn(args...)
	for _, text := range says {
		if r.status != exitOK || !strings.Contains(r.out+r.err, text) {
			m.t.Fatalf("cairn %v: status %d, and no %q in:\n%s\n%s", args, r.status, text, r.out, r.err)
		}
	}
}

// Host 2 has had an update of QEMU's package, and host 3 has a QEMU that rejects the guest's state.
func TestMaintenanceAfterQEMUUpdate(t *testing.T) {
	needQEMU(t)
	version := regexp.MustCompile(`\((.*)\)`).FindStringSubmatch(tool(t, "qemu-system-x86_64", "--version"))
	if version == nil {
		testenv.Missing(t, "a QEMU with a package version")
	}
	m := qemuHosts(t, "", patchedQEMU(t, version[1], version[1][:len(version[1])-1]+"~"), rejectingQEMU(t))
	m.startSector("m", guest.Writer, "host-1")
	m.ok("host", "maintenance", "host-2", "--for", "10m")
	m.ok("host", "maintenance", "host-3", "--for", "10m")
	m.tells([]string{"host", "maintenance", "host-1", "--dry-run"}, "VM m stays", "host host-2 is", "--allow-restart")

	m.ok("host", "resume", "host-3")
	m.tells([]string{"host", "maintenance", "host-1", "--for", "10m"}, "VM m migrates live to host host-3")
	until(t, "the failure is shown, with the target's message", func() bool { return strings.Contains(m.ok("host", "show", "host-1"), "i6300esb_wdt") })
	m.ok("host", "resume", "host-2")
	if v := m.vmOn("m", "host-1"); v.Host != "host-2" {
		t.Errorf("it has moved to %+v", v)
	}
	m.keepsWriting("m")

	m.ok("host", "resume", "host-1")
	m.ok("vm", "migrate", "m", "--to", "host-1")
	m.ok("vm", "stop", "m", "--force")
	m.ok("vm", "start", "m", "--host", "host-2")
	until(t, "the guest notices its restart", func() bool { return strings.Contains(m.serial("m"), guest.WriterFailed) })
}

// A migration that is slowed by the cluster's bandwidth limit shows its progress, and can be cancelled.
func TestCancelMigration(t *testing.T) {
	m := qemuHosts(t, "", "", "")
	m.startSector("m", guest.Busy, "host-1")
	pid := m.vmOn("m").Pid
	m.fails("is not being live-migrated", "vm", "migrate", "m", "--cancel")
	if r := m.cairn("vm", "migrate", "m", "--bandwidth", "8K"); r.status == exitOK || !strings.Contains(r.err, "at least 1M") {
		t.Errorf("a limit that is too low: %+v", r)
	}

	m.ok("place", "policy", "--migration-bandwidth", "1M")
	slow := make(chan result, 1)
	go func() { slow <- m.cairn("vm", "migrate", "m", "--to", "host-2") }()
	until(t, "it is sent at the cluster's limit", func() bool {
		p := decodeJSON[admin.VM](t, m.ok("vm", "show", "m", "-o", "json")).Migration
		return p != nil && p.Sent > 1<<20 && p.Rate > 0 && p.Rate < 2<<20
	})
	m.fails("--cancel", "vm", "migrate", "m", "--cold")
	for range 2 {
		m.tells([]string{"vm", "migrate", "m", "--cancel"}, "stays on host host-1")
	}
	if r := <-slow; r.status != exitFailed || !strings.Contains(r.err, "cancelled by") || m.vmOn("m").Pid != pid {
		t.Fatalf("the cancelled command: %+v; the VM: %+v", r, m.vmOn("m"))
	}
}
