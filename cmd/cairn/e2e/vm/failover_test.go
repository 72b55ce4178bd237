package vm_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/fence"
)

// When a host process dies, its VM is restarted elsewhere. The old QEMU survives and is terminated
// when the host returns. Draining the new host moves the VM again.
func TestVMFailoverAfterHostLoss(t *testing.T) {
	t.Parallel()
	m := threeVMHosts(t)
	m.OK("place", "policy", "--restart-after", "5s", "--rebalance", "off")
	m.OK("volume", "create", "v", "--size", "256M")
	m.OK("vm", "create", "web", "--volume", "v", "--memory", "64M")
	defer m.Cairn("vm", "stop", "web", "--force")
	m.OK("vm", "start", "web")
	first := m.VMOn("web")

	m.Stop(first.Host, syscall.SIGKILL)
	second := m.VMOn("web", first.Host)
	if !testkit.IsAlive(first.Pid) {
		t.Fatalf("the old QEMU (pid %d) did not outlive its host's process: the test shows nothing", first.Pid)
	}
	m.Start(first.Host)
	testkit.Until(t, "the old QEMU ended", func() bool { return !testkit.IsAlive(first.Pid) })
	if now := m.VMOn("web", first.Host); now.Pid != second.Pid || now.Host != second.Host {
		t.Fatalf("the VM is on %s (pid %d) and was on %s (pid %d)", now.Host, now.Pid, second.Host, second.Pid)
	}

	m.OK("host", "drain", second.Host)
	m.VMOn("web", second.Host)
	m.OK("vm", "stop", "web", "--force")
	for n := 1; n <= 3; n++ {
		m.Stop(fmt.Sprintf("host-%d", n), syscall.SIGTERM)
	}
}

// A chunk that a VM reads heavily from another host moves to the VM's host. The volume then goes to
// three replicas and back to one while it is in use.
func TestLongRebalanceMovesHotDataToVM(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := threeVMHosts(t)
	m.OK("place", "policy", "--rebalance", "data")
	m.OK("volume", "create", "v", "--size", "256M", "--replicas", "1")
	uri := m.OK("volume", "attach", "v", "--host", "host-1")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 64M", "-c", "flush", strings.TrimSpace(uri))
	m.OK("volume", "detach", "v")
	m.OK("vm", "create", "web", "--volume", "v", "--memory", "64M")
	defer m.Cairn("vm", "stop", "web", "--force")
	m.OK("vm", "start", "web", "--host", "host-2")
	uri = strings.TrimSpace(m.OK("volume", "attach", "v", "--host", "host-2")) // the VM's own attachment
	for range 4 {
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64M", uri)
	}
	copies := func() string {
		v := testkit.Decode[health.Volume](t, m.OK("volume", "show", "v", "-o", "json"))
		var out []string
		for _, x := range v.Members {
			out = append(out, fmt.Sprintf("%s %v", x.Host, x.InSync))
		}
		return strings.Join(out, ", ")
	}
	testkit.Until(t, "the chunk on host-2", func() bool { return copies() == "host-2 true" })
	if ev := m.OK("events"); !strings.Contains(ev, "placement moves 1 chunk of volume v (move data) from host host-1 to host host-2: used by VM web on that host") {
		t.Errorf("no event says what was moved and why:\n%s", ev)
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64M", uri)
	m.OK("volume", "set", "v", "--replicas", "3")
	testkit.Until(t, "three copies", func() bool { return strings.Count(copies(), " true") == 3 })
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 8 0 1M", "-c", "read -P 7 1M 63M", uri)
	m.OK("volume", "set", "v", "--replicas", "1")
	testkit.Until(t, "one copy, on the VM's host", func() bool { return copies() == "host-2 true" })
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 8 0 1M", "-c", "read -P 7 1M 63M", uri)
	if r := m.Cairn("volume", "set", "v", "--replicas", "6"); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, "1 to 5") {
		t.Errorf("six copies: %+v", r)
	}
	m.OK("vm", "stop", "web", "--force")
	for n := 1; n <= 3; n++ {
		m.Stop(fmt.Sprintf("host-%d", n), syscall.SIGTERM)
	}
}

// When a host and its fencing agent hang, the VM is restarted elsewhere. The agent terminates the
// old guest as soon as it resumes, although the host still hangs. Guests keep running while all
// metadata nodes hang.
func TestVMFencingOnHungHost(t *testing.T) {
	t.Parallel()
	m := threeVMHosts(t)
	for n := 1; n <= 3; n++ {
		m.Start(fmt.Sprintf("guard-%d", n))
	}
	testkit.Until(t, "witnesses", func() bool {
		b, err := os.ReadFile(filepath.Join(m.Dir, "host-3", "refused.json"))
		return err == nil && strings.Contains(string(b), "host-1")
	})
	m.OK("place", "policy", "--rebalance", "off")
	m.OK("volume", "create", "v", "--size", "256M")
	m.OK("vm", "create", "web", "--volume", "v", "--memory", "64M")
	defer m.Cairn("vm", "stop", "web", "--force")
	m.OK("vm", "start", "web")
	first := m.VMOn("web")
	guard := strings.Replace(first.Host, "host", "guard", 1)

	m.Signal(syscall.SIGSTOP, first.Host, guard)
	second := m.VMOn("web", first.Host)
	if !testkit.IsAlive(first.Pid) {
		t.Fatalf("the old QEMU (pid %d) has ended by itself: the test shows nothing", first.Pid)
	}
	m.Signal(syscall.SIGCONT, guard)
	testkit.Until(t, "the old QEMU ended", func() bool { return !testkit.IsAlive(first.Pid) })
	m.Signal(syscall.SIGCONT, first.Host)
	if now := m.VMOn("web", first.Host); now.Pid != second.Pid {
		t.Fatalf("the VM is on %s (pid %d) and was on %s (pid %d)", now.Host, now.Pid, second.Host, second.Pid)
	}

	m.Signal(syscall.SIGSTOP, "meta-1", "meta-2", "meta-3")
	begun := linux.SinceBoot()
	testkit.Until(t, "a lease longer than any that a metadata node has granted", func() bool {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", second.Pid))
		if err != nil || strings.Contains(string(b), ") T ") {
			t.Fatalf("the guest does not live: %s %v", b, err)
		}
		return linux.SinceBoot() > begun+fence.Over+fence.Every
	})
	m.Signal(syscall.SIGCONT, "meta-1", "meta-2", "meta-3")
}
