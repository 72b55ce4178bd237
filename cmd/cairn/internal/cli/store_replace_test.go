package cli

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

func storesOfHost(t *testing.T, ok func(...string) string, host string) []health.Store {
	return decodeJSON[health.Host](t, ok("host", "show", host, "-o", "json")).Stores
}

func wantText(t *testing.T, r result, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(r.out+r.err, part) {
			t.Fatalf("%q is missing from %+v", part, r)
		}
	}
}

// On three hosts with three replicas, the data moves to the new disk although a larger, empty one
// exists. The task outlasts its command, and does not end while a deleted volume needs the old disk.
func TestStoreReplace(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--store-size", "1G")
	for _, name := range []string{"v", "deleted"} {
		n.ok("volume", "create", name, "--size", "256M")
		tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "write -P 8 64M 1M", "-c", "flush", n.ok("volume", "attach", name, "--host", "host-1"))
	}
	n.ok("volume", "detach", "deleted")
	n.ok("volume", "rm", "deleted")
	old, next := storesOfHost(t, n.ok, "host-2")[0], filepath.Join(n.dir, "next")
	spare := n.ok("store", "add", filepath.Join(n.dir, "spare"), "--size", "4G", "--thin", "--host", "host-2")
	task := n.ok("store", "replace", old.Path, next, "--detach")
	until(t, "the task waits for the deleted volume", func() bool { return strings.Contains(n.ok("task", "show", task), "volume purge deleted") })
	n.fails("volume purge deleted", "store", "rm", old.ID)
	n.fails("already being replaced", "store", "replace", old.ID, next+"-2")
	if again := n.ok("store", "replace", old.ID, next, "--detach"); again != task {
		t.Errorf("the repeated command has task %s, not %s", again, task)
	}
	n.ok("volume", "purge", "deleted")
	wantText(t, n.cairn("task", "wait", task), old.Path+" on host host-2 is safe to remove")
	for _, name := range []string{old.Path, old.ID[:8]} {
		if d := n.store(n.ok("store", "replace", name, next)); d.Path != next {
			t.Errorf("repeating the finished command gives %+v", d)
		}
	}
	n.fails("has replaced store", "store", "replace", old.ID, next+"-2")
	n.fails("there is no store", "store", "replace", old.ID+"0", next)
	wantText(t, n.cairn("status"), "SERIAL", next)
	if live := n.store(spare).Live; live > 0 {
		t.Errorf("%d bytes have moved to another store", live)
	}
	n.ok("store", "grow", next, "--size", "2G")
	n.interrupt()

	n = startUp(t, n.dir)
	stores := storesOfHost(t, n.ok, "host-2")
	for _, s := range stores {
		if d := n.store(s.ID); len(stores) != 2 || d.State != "ok" || d.Incarnation != 1 || s.ID != spare && (d.Size != 2<<30 || d.Live < 2<<20) {
			t.Errorf("one of %d stores after a restart: %+v", len(stores), d)
		}
	}
}

// A failing device is reported, replaced and grown, and named while its host is down.
func TestLongDevicesOfARunningHost(t *testing.T) {
	testenv.Long(t)
	old, next, mock := loopDevice(t), loopDevice(t), filepath.Join(t.TempDir(), "smartctl")
	script := "#!/bin/sh\nfor dev; do :; done\npassed=true; [ $dev = " + old + " ] && passed=false\n" +
		`printf '{"serial_number":"SN%s","smart_status":{"passed":%s},"temperature":{"current":41}}' $dev $passed`
	if err := os.WriteFile(mock, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CAIRN_SMARTCTL", mock)
	m, metas := newMachines(t), []string{"meta-1", "meta-2", "meta-3"}
	for i, name := range metas {
		m.config("meta.toml", i+1)
		m.start(name)
	}
	onDevices(t, m.config("host.toml", 1), old)
	m.start("host-1")
	m.ok("volume", "create", "v", "--size", "256M", "--replicas", "1")
	uri := m.ok("volume", "attach", "v")
	tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 0 8M", "-c", "flush", uri)
	until(t, "the drive is reported", func() bool { return strings.Contains(m.cairn("status").out, "may fail soon") })
	wantText(t, m.cairn("store", "show", storesOfHost(t, m.ok, "host-1")[0].ID), "failing", "41 °C")
	metrics := map[string]bool{}
	if m.scrape("127.0.0.1"+m.port[":7112"], metrics); !metrics["cairn_disk_ok"] || !metrics["cairn_disk_temperature_celsius"] {
		t.Errorf("metrics: %v", metrics)
	}

	withDevice(t, next, func(f *os.File) error { _, err := f.WriteAt([]byte(foreignText), 4096); return err })
	m.fails("--erase", "store", "replace", old, next)
	r := m.cairn("store", "replace", old, next, "--erase")
	wantText(t, r, "old disk: "+old+", serial SN"+old, "new disk: "+next+", serial SN"+next, "safe to remove: "+old)
	m.ok("store", "verify", old) // the host has closed it
	tool(t, "truncate", "-s", "2G", tool(t, "losetup", "--noheadings", "--output", "BACK-FILE", next))
	tool(t, "losetup", "--set-capacity", next)
	if g := decodeJSON[admin.GrownStore](t, m.ok("store", "grow", next, "-o", "json")); g.To-g.From != 1<<30 {
		t.Errorf("grown: %+v", g)
	}
	tool(t, "qemu-io", "-f", "raw", "-c", "read -P 91 0 8M", uri)

	m.stop("host-1", syscall.SIGKILL)
	for _, name := range metas { // no leader remembers a heartbeat
		m.stop(name, syscall.SIGTERM)
		m.start(name)
	}
	until(t, "the host is down", func() bool { return strings.Contains(m.cairn("status").out, "host-1 is down") })
	for _, view := range [][]string{{"status"}, {"store", "ls"}, {"store", "show", r.out}, {"host", "show", "host-1"}} {
		wantText(t, m.cairn(view...), " "+next, "SN"+next)
	}
}

// A disk that has failed, or is missing at the start, is replaced by one at the same path.
func TestLongReplaceADeadDisk(t *testing.T) {
	testenv.Long(t)
	rules := filepath.Join(t.TempDir(), "rules")
	inject := func(rule string) {
		if err := os.WriteFile(rules, []byte(rule), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	inject("")
	t.Setenv("CAIRN_DISK_RULES", "@"+rules)
	n := startUp(t, dir(t), "--store-size", "1G", "--processes")
	n.ok("volume", "create", "v", "--size", "64M")
	uri, old := n.ok("volume", "attach", "v", "--host", "host-2"), storesOfHost(t, n.ok, "host-2")[0]
	write := func() { tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "flush", uri) }
	write()
	inject("host-2: sync 100% fails EIO")
	until(t, "the store has failed", func() bool { write(); return strings.HasPrefix(n.store(old.ID).State, "failed") })
	inject("")
	n.fails("is not erased", "store", "replace", old.ID, old.Path, "--erase")
	tool(t, "rm", old.Path)
	second := n.ok("store", "replace", old.ID, old.Path)
	n.awaitStatus(0)
	n.interrupt()

	tool(t, "rm", old.Path)
	n = startUp(t, n.dir, "--processes")
	third := n.ok("store", "replace", second, old.Path)
	if d := n.store(third); d.Live < 1<<20 || len(storesOfHost(t, n.ok, "host-2")) != 1 {
		t.Errorf("the new store: %+v", d)
	}
	n.awaitStatus(0)
}

// Disks change under verified I/O in a cluster of the second release, which then uses them itself.
func TestLongChangedDisksSurviveADowngrade(t *testing.T) {
	testenv.Long(t)
	u := startRelease(t, secondRelease, 3)
	u.restart(u.current, "host-1")
	added, next := filepath.Join(u.dir, "added"), filepath.Join(u.dir, "next")
	old := storesOfHost(t, u.ok, "host-1")[0]
	wantText(t, u.cairn("store", "add", added, "--size", "1G", "--host", "host-2"), "upgrade it first")
	wantText(t, u.cairn("store", "replace", old.ID, next, "--detach"), "--detach is not possible")
	wantText(t, u.cairn("store", "replace", old.ID, next, "--size", "1G"), "safe to remove")
	u.ok("store", "grow", next, "--size", "2G")
	u.ok("store", "grow", u.ok("store", "add", added, "--size", "128M", "--host", "host-1"), "--size", "512M")
	u.restart(u.old, "host-1")
	stores := storesOfHost(t, u.ok, "host-1")
	for _, s := range stores {
		if len(stores) != 2 || s.State != "ok" || s.Incarnation != 1 {
			t.Errorf("one of %d stores after the downgrade: %+v", len(stores), s)
		}
	}
	u.finish()
}
