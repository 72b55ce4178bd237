package vm_test

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A host in maintenance gives up its VM. While it is down, nothing is rebuilt and status reports no
// problem. When it returns, its replicas resync.
func TestHostMaintenanceDefersRebuild(t *testing.T) {
	t.Parallel()
	m := threeVMHosts(t)
	for _, guard := range []string{"guard-1", "guard-2", "guard-3"} { // status reports missing fencing agents
		m.Start(guard)
	}
	m.OK("place", "policy", "--rebalance", "off")
	m.OK("volume", "create", "v", "--size", "256M")
	m.OK("volume", "create", "w", "--size", "256M")
	m.OK("vm", "create", "web", "--volume", "v", "--memory", "64M")
	defer m.Cairn("vm", "stop", "web", "--force")
	m.OK("vm", "start", "web")
	vm := m.VMOn("web")
	other := map[string]string{"host-1": "host-2", "host-2": "host-3", "host-3": "host-1"}[vm.Host]
	uri := strings.TrimSpace(m.OK("volume", "attach", "w", "--host", other))
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "flush", uri)

	if r := m.Cairn("host", "drain", vm.Host, "--dry-run"); r.Status != 0 || !strings.Contains(r.Err, "of replicas of 1 volume and 1 VM to move to other hosts") {
		t.Errorf("a drain that is only asked about: %+v", r)
	}
	m.OK("host", "maintenance", vm.Host, "--for", "1h", "--force")
	m.VMOn("web", vm.Host)

	m.Stop(vm.Host, syscall.SIGTERM)
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 8 0 1M", "-c", "flush", uri)
	inSync := func() (n int) {
		for _, x := range testkit.Decode[health.Volume](t, m.OK("volume", "show", "w", "-o", "json")).Members {
			if x.InSync {
				n++
			}
		}
		return n
	}
	testkit.Until(t, "its copy left out", func() bool { return inSync() == 2 })
	m.AwaitStatus(0, "is down, in maintenance")
	m.Start(vm.Host)
	m.OK("host", "maintenance", vm.Host, "--end")
	testkit.Until(t, "its copy in sync", func() bool { return inSync() == 3 })
	m.OK("vm", "stop", "web", "--force")
	for _, h := range []string{"host-1", "host-2", "host-3"} {
		m.Stop(h, syscall.SIGTERM)
	}
}

func TestMaintenanceMovesPausedVM(t *testing.T) {
	t.Parallel()
	c := threeVMHosts(t)
	c.Stop("host-3", syscall.SIGTERM)
	c.Prepend("host-3", fmt.Sprintf("qemu = %q", testkit.RejectingQEMU(t)))
	c.Start("host-3")
	c.StartSector("m", guest.Writer, "host-1")
	c.OK("vm", "pause", "m")
	pausedOn := func(host string) vmops.VM {
		return c.AwaitVM("m", func(vm vmops.VM) bool {
			return vm.Host == host && vm.Step == "" && vm.State == "paused" && vm.Desired == "paused"
		})
	}
	c.Fails("was not migrated", "vm", "migrate", "m", "--to", "host-3")
	pausedOn("host-1")
	c.OK("vm", "migrate", "m", "--to", "host-2")
	before, err := os.ReadFile(pausedOn("host-2").Log)
	c.Must(err)
	c.OK("volume", "resize", "m", "--size", "2M")
	c.OK("host", "maintenance", "host-3", "--for", "1h", "--force")
	c.OK("host", "maintenance", "host-2", "--for", "1h", "--force")
	if after, err := os.ReadFile(pausedOn("host-1").Log); err != nil || len(after) > len(before) {
		t.Errorf("the paused guest has run: %q, then %q, %v", before, after, err)
	}
	c.OK("vm", "resume", "m")
	c.KeepsWriting("m")
	c.OK("vm", "stop", "m", "--force")
}
