package cluster_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// On three hosts with three replicas, the data moves to the new disk although a larger, empty one
// exists. The task outlasts its command, waits for a volume whose host hangs, and moves a deleted volume too.
func TestStoreReplace(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--store-size", "1G", "--meta-nodes", "1", "--processes")
	for _, name := range []string{"v", "deleted"} {
		n.OK("volume", "create", name, "--size", "256M")
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "write -P 8 64M 1M", "-c", "flush", n.OK("volume", "attach", name, "--host", "host-1"))
	}
	n.OK("volume", "detach", "deleted")
	n.OK("volume", "rm", "deleted")
	old, next := n.StoresOfHost("host-2")[0], filepath.Join(n.Dir, "next")
	spare := n.OK("store", "add", filepath.Join(n.Dir, "spare"), "--size", "4G", "--thin", "--host", "host-2")
	n.Signal(syscall.SIGSTOP, "host-1")
	testkit.Until(t, "host-1 is down", func() bool { return strings.Contains(n.OK("host", "show", "host-1"), "down") })
	task := n.OK("store", "replace", old.Path, next, "--detach")
	n.Fails("still has a replica", "store", "rm", old.ID)
	n.Fails("already being replaced", "store", "replace", old.ID, next+"-2")
	if again := n.OK("store", "replace", old.ID, next, "--detach"); again != task {
		t.Errorf("the repeated command has task %s, not %s", again, task)
	}
	n.Signal(syscall.SIGCONT, "host-1")
	testkit.WantText(t, n.Cairn("task", "wait", task), old.Path+" on host host-2 is safe to remove")
	for _, name := range []string{old.Path, old.ID[:8]} {
		if d := showStore(n, n.OK("store", "replace", name, next)); d.Path != next {
			t.Errorf("repeating the finished command gives %+v", d)
		}
	}
	n.Fails("has replaced store", "store", "replace", old.ID, next+"-2")
	n.Fails("there is no store", "store", "replace", old.ID+"0", next)
	testkit.WantText(t, n.Cairn("status"), "SERIAL", next)
	if live := showStore(n, spare).Live; live > 0 {
		t.Errorf("%d bytes have moved to another store", live)
	}
	n.OK("store", "grow", next, "--size", "2G")
	n.Interrupt()

	n = testkit.Up(t, n.Dir)
	stores := n.StoresOfHost("host-2")
	for _, s := range stores {
		if d := showStore(n, s.ID); len(stores) != 2 || d.State != "ok" || d.Incarnation != 1 || s.ID != spare && (d.Size != 2<<30 || d.Live < 4<<20) {
			t.Errorf("one of %d stores after a restart: %+v", len(stores), d)
		}
	}
}

// A failing device is reported, replaced and grown, and named while its host is down.
func TestLongDevicesOfARunningHost(t *testing.T) {
	testenv.Long(t)
	old, next, mock := testkit.LoopDevice(t), testkit.LoopDevice(t), filepath.Join(t.TempDir(), "smartctl")
	script := "#!/bin/sh\nfor dev; do :; done\npassed=true; [ $dev = " + old + " ] && passed=false\n" +
		`printf '{"serial_number":"SN%s","smart_status":{"passed":%s},"temperature":{"current":41}}' $dev $passed`
	if err := os.WriteFile(mock, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CAIRN_SMARTCTL", mock)
	m, metas := testkit.NewMachines(t), []string{"meta-1", "meta-2", "meta-3"}
	for i, name := range metas {
		m.Configure("meta.toml", i+1)
		m.Start(name)
	}
	onDevices(t, m.Configure("host.toml", 1), old)
	m.Start("host-1")
	m.OK("volume", "create", "v", "--size", "256M", "--replicas", "1")
	uri := m.OK("volume", "attach", "v")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 0 8M", "-c", "flush", uri)
	replace := m.AwaitFinding("drive-failing").Command("store replace", next)
	testkit.WantText(t, m.Cairn("store", "show", m.StoresOfHost("host-1")[0].ID), "failing", "41 °C")
	metrics := map[string]bool{}
	if m.Scrape("127.0.0.1"+m.Ports[":7112"], metrics); !metrics["cairn_disk_ok"] || !metrics["cairn_disk_temperature_celsius"] {
		t.Errorf("metrics: %v", metrics)
	}

	withDevice(t, next, func(f *os.File) error { _, err := f.WriteAt([]byte(foreignText), 4096); return err })
	m.Fails("--erase", "store", "replace", old, next)
	r := m.Cairn(append(replace, "--erase")...)
	m.AwaitRecovery("guard-unreachable") // the test starts none
	testkit.WantText(t, r, "old disk: "+old+", serial SN"+old, "new disk: "+next+", serial SN"+next, "safe to remove: "+old)
	m.OK("store", "verify", old) // the host has closed it
	testkit.Tool(t, "truncate", "-s", "2G", testkit.Tool(t, "losetup", "--noheadings", "--output", "BACK-FILE", next))
	testkit.Tool(t, "losetup", "--set-capacity", next)
	if g := testkit.Decode[clusterops.GrownStore](t, m.OK("store", "grow", next, "-o", "json")); g.To-g.From != 1<<30 {
		t.Errorf("grown: %+v", g)
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 91 0 8M", uri)

	m.Stop("host-1", syscall.SIGKILL)
	for _, name := range metas { // no leader remembers a heartbeat
		m.Stop(name, syscall.SIGTERM)
		m.Start(name)
	}
	testkit.Until(t, "the host is down", func() bool { return strings.Contains(m.Cairn("status").Out, "host-1 is down") })
	for _, view := range [][]string{{"status"}, {"store", "ls"}, {"store", "show", r.Out}, {"host", "show", "host-1"}} {
		testkit.WantText(t, m.Cairn(view...), " "+next, "SN"+next)
	}
}

// A disk that has failed, or is missing at the start, is replaced by one at the same path.
func TestLongReplaceADeadDisk(t *testing.T) {
	testenv.Long(t)
	inject := diskRules(t)
	n := testkit.Up(t, testkit.Dir(t), "--store-size", "1G", "--processes")
	n.OK("volume", "create", "v", "--size", "64M")
	uri, old := n.OK("volume", "attach", "v", "--host", "host-2"), n.StoresOfHost("host-2")[0]
	write := func() { testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "flush", uri) }
	write()
	inject("host-2: sync 100% fails EIO")
	testkit.Until(t, "the store has failed", func() bool { write(); return strings.HasPrefix(showStore(n, old.ID).State, "failed") })
	inject("")
	n.Fails("is not erased", "store", "replace", old.ID, old.Path, "--erase")
	testkit.Tool(t, "rm", old.Path)
	second := n.AwaitFinding("store-failed").Run("store replace", old.Path)
	n.AwaitRecovery()
	n.Interrupt()

	testkit.Tool(t, "rm", old.Path)
	n = testkit.Up(t, n.Dir, "--processes")
	third := n.AwaitFinding("store-not-open", second[:8]).Run("store replace", old.Path)
	if d := showStore(n, third); d.Live < 1<<20 || len(n.StoresOfHost("host-2")) != 1 {
		t.Errorf("the new store: %+v", d)
	}
	n.AwaitRecovery()
}
