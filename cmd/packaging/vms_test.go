package packaging_test

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// countingGuest returns a disk whose boot sector prints "#" and the number of its clean shutdowns, which
// it keeps in the next sector. It takes the given time to shut down, or with 0 ignores the power button.
func countingGuest(t *testing.T, seconds int) string {
	const ticksPerSecond = 19
	ticks := seconds * ticksPerSecond
	code, err := hex.DecodeString("31c08ed88ec0fb" + // clear the segments, allow interrupts
		"66bf0000200066b900008000b001fc6667f3ab" + // fill 32 MiB; an emulated CPU ignores the segment's limit
		"b80102bb007eb90200ba8000cd13" + // read the counter
		"baf803b023eea0007e0430eeb00aee" + // print it
		fmt.Sprintf("ba0206b800%02xef", min(seconds, 1)) + // enable the power button
		"f4ba0006edf6c40174f6" + // wait for it
		fmt.Sprintf("b9%02x%02xf4e2fd", ticks%256, ticks/256) + // wait for timer ticks
		"fe06007eb80103bb007eb90200ba8000cd13" + // raise and write the counter
		"ba0406b80020eff4ebfd") // power off
	must(t, err)
	disk := make([]byte, 1<<20)
	copy(disk, code)
	disk[510], disk[511] = 0x55, 0xaa
	return string(disk)
}

// startGuest creates a VM with a countingGuest, and starts it on a host.
func (m *machine) startGuest(name, host string, seconds int, flags string) {
	m.t.Helper()
	m.write("/root/guest.raw", countingGuest(m.t, seconds))
	m.run(fmt.Sprintf(`cairn volume import %[1]s guest.raw --format raw
		cairn vm create %[1]s --volume %[1]s --cpus 1 --memory 64M %[3]s; cairn vm start %[1]s --host %[2]s`, name, host, flags))
	m.awaitGuest(name, 0)
}

// awaitGuest waits until a guest runs, and has booted after so many clean shutdowns.
func (m *machine) awaitGuest(name string, shutdowns int) {
	m.t.Helper()
	m.await(fmt.Sprintf("cairn vm ls | grep -E '^%[1]s +running'; cairn vm logs %[1]s | grep -a '#[0-9]'", name))
	if got := m.run("cairn vm logs " + name + " | grep -ao '#[0-9]' | xargs"); got != fmt.Sprint("#", shutdowns) {
		m.t.Errorf("guest %s has printed %q, want one boot after %d clean shutdowns", name, got, shutdowns)
	}
}

func (m *machine) qemuOf(vm string) string {
	return m.run("cat /var/lib/cairn/host/vm/" + vm + "/qemu.pid")
}

// expectUnit checks properties of a unit, given as NAME=VALUE.
func (m *machine) expectUnit(unit string, properties ...string) {
	m.t.Helper()
	all := "\n" + m.run("systemctl show "+unit) + "\n"
	for _, p := range properties {
		if !strings.Contains(all, "\n"+p+"\n") {
			name, _, _ := strings.Cut(p, "=")
			m.t.Errorf("%s has %s, want %s", unit, m.run("systemctl show -p "+name+" "+unit), p)
		}
	}
}

// expectScope waits until a VM's QEMU is in its scope, and returns the scope's name.
func (m *machine) expectScope(vm string) string {
	m.t.Helper()
	pid := m.qemuOf(vm)
	scope := "cairn-vm-" + vm + "-" + pid + ".scope"
	m.await("grep -x 0::/machine.slice/" + scope + " /proc/" + pid + "/cgroup")
	return scope
}

const smallStore = `sed -i 's/^size = .*/size = "1G"/' /etc/cairn/host.toml`

// VMs run in scopes, also those that the last release has started, and outlive the host's service.
func TestVMsRunInScopes(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run("dpkg --install old/*.deb; " + smallStore + "; systemctl enable --now cairn-meta cairn-host")
	m.await("cairn store ls | grep -w ok")
	m.startGuest("old", "host-1", 1, "")
	old := m.qemuOf("old")

	m.run("dpkg --install new/*.deb")
	m.expectScope("old")
	m.expectUnit("cairn.slice", "CPUWeight=1000", "IOWeight=1000", "MemorySwapMax=0")
	for _, daemon := range []string{"cairn-host", "cairn-meta", "cairn-guard"} {
		m.expectUnit(daemon, "ControlGroup=/cairn.slice/"+daemon+".service")
	}

	m.startGuest("new", "host-1", 1, "--tpm")
	scope := m.expectScope("new")
	m.expectUnit(scope, "MemoryMax=1694498816", "TasksMax=257", "CPUWeight=100", "CPUQuotaPerSecUSec=2s", "KillSignal=9")
	if got := m.run("for p in $(cat /sys/fs/cgroup/machine.slice/" + scope + "/cgroup.procs); do cat /proc/$p/{comm,oom_score_adj} | xargs; done | sort | paste -sd ,"); got != "qemu-system-x86 0,swtpm 0" {
		t.Errorf("the scope's processes and their OOM scores are %s", got)
	}
	m.run("cairn vm set new --cpus 2")
	m.expectUnit(scope, "CPUWeight=200", "CPUQuotaPerSecUSec=3s")

	m.run(`systemctl restart cairn-host; systemctl stop cairn-host.socket cairn-host; systemctl start cairn-host
		! dpkg --remove cairn 2>refused; grep 'VMs are running on this host' refused`)
	m.awaitGuest("old", 0)
	m.awaitGuest("new", 0)

	m.run("dpkg --install old/*.deb")
	m.awaitGuest("new", 0)
	if m.qemuOf("old") != old {
		t.Error("the VM was restarted")
	}
	m.run("cairn vm stop old; cairn vm stop new")
	m.await("! systemctl list-units --all | grep cairn-vm-")
}

// Tasks do not run with the weight of the daemons.
func TestWorkerLeavesTheDaemonsSlice(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run("dpkg --install new/*.deb; " + smallStore + `; systemctl enable --now cairn-meta cairn-host
		head -c 1M /dev/urandom >data; cairn volume import v data; cairn snapshot create v@s; cairn volume clone v@s w; cairn volume flatten w`)
	m.await("grep . /sys/fs/cgroup/system.slice/cairn-worker-*.scope/cgroup.procs")
}

// A reboot shuts guests down, forces those off that do not react, and starts them all again.
func TestRebootShutsGuestsDown(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run("dpkg --install new/*.deb; " + smallStore + `; sed -i '1i shutdown_guest_timeout = "15s"' /etc/cairn/host.toml`)
	m.write("/etc/systemd/system/cairn-host.service.d/short.conf", "[Service]\nTimeoutStopSec=5\n") // the host must extend it
	m.run("systemctl daemon-reload; systemctl enable --now cairn-meta cairn-host")
	m.startGuest("polite", "host-1", 7, "--tpm --restart never")
	m.startGuest("deaf", "host-1", 0, "")
	m.startGuest("off", "host-1", 1, "")
	m.run("cairn vm stop off")
	reboot(m)
	m.awaitGuest("polite", 1)
	m.awaitGuest("deaf", 0)
	m.run(`cairn vm ls | grep -E '^off +stopped'; cairn events | grep -F '0 VMs migrated, 1 shut down, 1 forced off after 15s (deaf)'
		! journalctl | grep 'ordering cycle'`)
}

const healthy = "cairn status --exit-code"

// threeMachines starts a cluster that the given flags of `cairn config new` describe.
func threeMachines(t *testing.T, flags string) (a, b, c *machine) {
	testenv.Long(t)
	n := newNetwork(t)
	a, b, c = n.machine("host-1", "10.0.0.1"), n.machine("host-2", "10.0.0.2"), n.machine("host-3", "10.0.0.3")
	a.run("dpkg-deb -x new/*.deb new; new/usr/bin/cairn config new --to cluster " + flags)
	for i, m := range n.machines {
		m.run("dpkg --install new/*.deb; rm /etc/cairn/*")
		output(t, "cp", "-a", a.path(fmt.Sprintf("/root/cluster/10.0.0.%d", i+1))+"/.", m.path("/etc/cairn"))
		m.run("systemctl enable --now cairn-meta; [ -e /etc/cairn/host.toml ] || exit 0; " + smallStore + "; systemctl enable --now --no-block cairn-host")
	}
	a.await(healthy)
	return a, b, c
}

// slowSeconds is a shutdown that takes longer than every lease, and than hosts wait for a late signal.
const slowSeconds = 15

func TestLongShutdownsOfACluster(t *testing.T) {
	a, b, c := threeMachines(t, "--machines 10.0.0.1,10.0.0.2,10.0.0.3")
	moveSlow := func(to string) {
		a.await(healthy)
		a.run("cairn vm ls | grep -E '^slow .* " + to + "' || cairn vm migrate slow --to " + to)
	}
	a.startGuest("quick", "host-2", 1, "")
	a.startGuest("slow", "host-2", slowSeconds, "")

	t.Log("one machine: its guests migrate")
	reboot(b)
	a.run("cairn events | grep -F 'host-2 is shutting down: 2 VMs migrated, 0 shut down'")
	a.awaitGuest("quick", 0)
	a.awaitGuest("slow", 0)

	t.Log("all machines at once: the others serve the slowest guest")
	moveSlow("host-2") // which takes VMs again
	reboot(a, b, c)
	a.awaitGuest("quick", 1)
	a.awaitGuest("slow", 1)

	t.Log("all machines, without a quorum")
	moveSlow("host-3")
	a.run("systemctl stop cairn-meta")
	b.run("systemctl stop cairn-meta")
	reboot(a, b, c)
	a.awaitGuest("quick", 2)
	a.awaitGuest("slow", 2)
}

func TestLongShutdownsDuringMigrations(t *testing.T) {
	a, b, c := threeMachines(t, "--machines 10.0.0.1,10.0.0.2,10.0.0.3")
	c.run(`sed -i '1i shutdown_migrate_timeout = "2s"' /etc/cairn/host.toml; systemctl restart cairn-host`)
	a.await(healthy)
	a.startGuest("web", "host-3", 1, "")
	crawl := func() {
		a.await(healthy)
		a.run("cairn vm migrate web --to host-2 --bandwidth 1M >/dev/null 2>&1 &")
		b.await("systemctl list-units | grep cairn-vm-web")
	}

	t.Log("the target shuts down: the guest stays where it is")
	pid := c.qemuOf("web")
	crawl()
	reboot(b)
	if a.awaitGuest("web", 0); c.qemuOf("web") != pid {
		t.Error("the guest has moved")
	}

	t.Log("the source runs out of time: the guest is shut down, and fails over")
	crawl()
	powerOff(c)
	a.await("cairn vm ls | grep -E '^web +running .* host-[12]'")
	a.awaitGuest("web", 1)
}

// A machine that has only a metadata node stays up for the guests too.
func TestLongShutdownWithATiebreaker(t *testing.T) {
	a, b, c := threeMachines(t, "--machines 10.0.0.1,10.0.0.2 --tiebreaker 10.0.0.3")
	a.startGuest("slow", "host-1", slowSeconds, "")
	reboot(a, b, c)
	a.awaitGuest("slow", 1)
	c.run("journalctl --unit cairn-meta | grep 'waiting for the guests of host-1'")
}
