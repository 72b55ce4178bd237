package libvirt

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

const gatewayKills = 5

// A libvirt VM keeps running without intervention while its gateway is killed, its volume grows,
// disks are hot-plugged, and it migrates to another libvirtd.
func TestLongLibvirtVMLifecycle(t *testing.T) {
	testenv.Long(t)
	requireRig(t)
	bin := testenv.Binary(t)
	ctx, cancel := context.WithTimeout(t.Context(), most-time.Minute)
	t.Cleanup(cancel)
	r := start(ctx, t, bin)
	r.boot()
	for range gatewayKills {
		r.must(r.c.Kill("host-1"))
		r.awaitWrites("the gateway was killed")
	}
	r.refusesSecondVM()
	r.restarts()
	r.keepsUserPause()
	r.grows()
	r.hotPlug()
	r.migrates()
	if out := r.sh("dmesg | grep -i 'i/o error' | head -3 || true"); out != "" {
		t.Errorf("the guest has seen errors: %s", out)
	}
	r.missesWrites()
	if out := r.cairn("events"); !strings.Contains(out, "resumed after an I/O error") || !strings.Contains(out, "has grown to 384 MiB") {
		t.Errorf("the events do not tell what the watcher did:\n%s", out)
	}
}

// refusesSecondVM checks that a second VM cannot start on the same disk, which libvirt alone would
// allow.
func (r *rig) refusesSecondVM() {
	r.t.Helper()
	b, err := os.ReadFile(filepath.Join(r.dir, "m.xml"))
	r.must(err)
	file := filepath.Join(r.dir, "second.xml")
	for n := 1; n <= 2; n++ { // on this host, and on another one
		text := strings.NewReplacer("<name>m<", "<name>second<", "1111-4000", "2222-4000", "/console'", "/console2'", "host-1/nbd", host(n)+"/nbd").Replace(string(b))
		r.must(os.WriteFile(file, []byte(text), 0o644))
		if out, err := r.virsh(n, "create", file); err == nil {
			r.t.Errorf("two machines have one disk: %s", out)
		}
	}
	r.awaitWrites("another machine wanted its disk")
}

func (r *rig) grows() {
	r.t.Helper()
	r.cairn("volume", "resize", "v", "--size", "384M")
	r.await("the guest sees 384 MiB", func() bool { return r.sh("cat /sys/block/vda/size") == fmt.Sprint(384<<20/512) })
	r.awaitWrites("its disk has grown")
}

func (r *rig) hotPlug() {
	r.t.Helper()
	r.cairn("volume", "create", "w", "--size", "64M")
	r.cairn("volume", "attach", "w", "--host", "host-1")
	file := filepath.Join(r.dir, "w.xml")
	r.must(os.WriteFile(file, []byte(r.cairn("volume", "xml", "w", "--target", "vdb", "--libvirt", "9.0.0")), 0o644))
	r.do(1, "attach-device", "m", file)
	r.await("the guest has a second disk", func() bool { return r.sh("ls /sys/block | grep -c vdb || true") == "1" })
	r.sh("dd if=/dev/urandom of=/dev/vdb bs=64k count=4 oflag=direct")
	r.cairn("volume", "resize", "w", "--size", "128M") // its block nodes have been replaced, and libvirt must still find them
	r.await("the second disk has grown", func() bool { return r.sh("cat /sys/block/vdb/size") == fmt.Sprint(128<<20/512) })
	r.do(1, "detach-device", "m", file)
	r.await("the second disk is gone", func() bool { return r.sh("ls /sys/block | grep -c vdb || true") == "0" })
	if out := r.do(1, "qemu-monitor-command", "m", `{"execute":"query-named-block-nodes","arguments":{"flat":true}}`); strings.Count(out, `"node-name"`) != 2 {
		r.t.Errorf("nodes of the second disk are left: %s", out)
	}
	r.cairn("volume", "detach", "w")
}

// keepsUserPause checks that a VM paused by a user stays paused.
func (r *rig) keepsUserPause() {
	r.t.Helper()
	r.do(1, "suspend", "m")
	r.must(r.c.Kill("host-1"))
	r.await("the gateway is back", func() bool { return strings.Contains(r.cairn("volume", "show", "v"), "host-1") })
	if s := r.do(1, "domstate", "m", "--reason"); s != "paused (user)" {
		r.t.Errorf("a machine that a person has stopped is %s", s)
	}
	r.do(1, "resume", "m")
	r.awaitWrites("a person's pause")
}

// restarts checks that the watcher and libvirtd find the VM again after being killed.
func (r *rig) restarts() {
	r.t.Helper()
	r.kill(r.watchers[1])
	r.must(r.c.Kill("host-1"))
	r.await("the machine stands still", func() bool { return r.do(1, "domstate", "m", "--reason") == "paused (I/O error)" })
	r.startWatcher(1)
	r.awaitWrites("the watcher was killed")
	r.kill(r.daemons[1])
	r.startDaemon(1)
	r.must(r.c.Kill("host-1"))
	r.awaitWrites("libvirtd was killed")
}

// migrates checks a failed migration, which must leave the VM in place, and then a successful one.
func (r *rig) migrates() {
	r.t.Helper()
	if out, err := r.virsh(1, "migrate", "--live", "m", r.uri(2), "--migrateuri", "tcp://127.0.0.2:1", "--listen-address", "127.0.0.1"); err == nil {
		r.t.Errorf("a migration to where nobody listens has succeeded: %s", out)
	}
	r.awaitWrites("a migration that failed")
	if v, err := r.c.ShowVolume(r.ctx, "v"); err != nil || v.Holder != "host-1" {
		r.t.Errorf("after a failed migration the volume is on %q, %v", v.Holder, err)
	}
	r.do(1, "migrate", "--live", "m", r.uri(2), "--migrateuri", "tcp://127.0.0.1")
	r.console(2)
	r.awaitWrites("a migration")
	if v, err := r.c.ShowVolume(r.ctx, "v"); err != nil || v.Holder != "host-2" {
		r.t.Errorf("after a migration the volume is on %q, %v", v.Holder, err)
	}
	r.must(r.c.Kill("host-2"))
	r.awaitWrites("the gateway of the new host was killed")
}

// missesWrites checks that the VM is never resumed after another host has had its volume, because
// its memory no longer matches the disk.
func (r *rig) missesWrites() {
	r.t.Helper()
	says := func(what string) func() bool {
		return func() bool {
			b, err := os.ReadFile(r.of(2, "watch"))
			r.must(err)
			return strings.Contains(string(b), what)
		}
	}
	r.cairn("volume", "attach", "v", "--host", "host-3", "--takeover", "--force")
	r.await("the machine stands still without its volume", says("is attached on host host-3"))
	r.cairn("volume", "attach", "v", "--host", "host-2", "--hand-over", "--force")
	r.await("the watcher sees the volume again", says("another host has had its volume v in the meantime"))
	if s := r.do(2, "domstate", "m", "--reason"); s != "paused (I/O error)" {
		r.t.Errorf("a machine that has missed writes is %s", s)
	}
}
