package proxmox_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

const (
	vmid       = 100
	awaitLimit = 100 * time.Second // generous, for machines under load
	diskBytes  = 64 << 20
)

// machine is a guest's QEMU process on a node, with the block graph that Proxmox VE 9 builds:
//
//	virtio-blk ─► drive-virtio0 (throttle) ─► fmt (raw) ─► file (options from the plugin)
type machine struct {
	n   *node
	cmd *exec.Cmd
	qmp *qmp.Client
	dir string
}

// startMachine starts QEMU. If waits is set, QEMU waits for an incoming migration.
func (n *node) startMachine(img guest.Image, disk string, waits bool) *machine {
	n.t.Helper()
	n.call("activate_volume", storeID, n.conf, disk, nil, object{})
	file := n.call("qemu_blockdev_options", n.conf, storeID, disk, "10.0+pve0", object{}).(object)
	like := func(node string, o object) object {
		o["node-name"], o["discard"], o["detect-zeroes"], o["read-only"] = node, "unmap", "unmap", false
		return o
	}
	cache := object{"direct": true, "no-flush": false}
	file["cache"] = cache
	top := like("drive-virtio0", object{"driver": "throttle", "throttle-group": "throttle-drive-virtio0",
		"file": like("fmt", object{"driver": "raw", "cache": cache, "file": like("file", file)})})
	b, err := json.Marshal(top)
	if err != nil {
		n.t.Fatal(err)
	}
	m := &machine{n: n, dir: n.qmp}
	args := []string{"-machine", "q35", "-accel", "tcg", "-cpu", "max", "-m", strconv.Itoa(guest.MemoryBytes >> 20), "-no-user-config", "-nodefaults", "-no-reboot", "-display", "none",
		"-kernel", img.Kernel, "-initrd", img.Initrd, "-append", img.Append, "-serial", "unix:" + m.of("console") + ",server=on,wait=off",
		"-qmp", "unix:" + m.of(strconv.Itoa(vmid)+".qmp") + ",server=on,wait=off", "-qmp", "unix:" + m.of("test.qmp") + ",server=on,wait=off",
		"-object", "throttle-group,id=throttle-drive-virtio0", "-blockdev", string(b), "-device", "virtio-blk-pci,drive=drive-virtio0,id=virtio0"}
	if waits {
		args = append(args, "-incoming", "unix:"+m.of("memory"))
	}
	said := &strings.Builder{}
	m.cmd = exec.Command("qemu-system-x86_64", args...)
	m.cmd.Stderr = said
	if err := m.cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() {
		m.stop()
		if n.t.Failed() {
			n.t.Logf("QEMU on %s said: %s", n.host, said)
		}
	})
	n.await("QEMU answers", func() error {
		c, err := net.Dial("unix", m.of("test.qmp"))
		if err == nil {
			m.qmp, err = qmp.New(n.t.Context(), c)
		}
		return err
	})
	return m
}

func (m *machine) of(name string) string { return filepath.Join(m.dir, name) }

// stop kills QEMU. Proxmox deactivates the disk after this step.
func (m *machine) stop() {
	if m.cmd.ProcessState == nil {
		_ = m.cmd.Process.Kill() // it may have exited already
		_ = m.cmd.Wait()         // killed
	}
}

func (m *machine) do(command string, args, into any) {
	m.n.t.Helper()
	ctx, cancel := context.WithTimeout(m.n.t.Context(), awaitLimit)
	defer cancel()
	if err := m.qmp.Do(ctx, command, args, into); err != nil {
		m.n.t.Fatal(err)
	}
}

// console logs in on the guest's serial console.
func (m *machine) console() *guest.Console {
	m.n.t.Helper()
	ctx, cancel := context.WithTimeout(m.n.t.Context(), awaitLimit)
	defer cancel()
	con, err := guest.Dial(ctx, m.of("console"))
	if err != nil {
		m.n.t.Fatal(err)
	}
	return con
}

// await polls f until it returns nil.
func (n *node) await(what string, f func() error) {
	n.t.Helper()
	wait := machines.Wait{Every: 25 * time.Millisecond, Timeout: awaitLimit}
	if err := wait.Until(context.Background(), what, f); err != nil {
		n.t.Fatal(err)
	}
}

// writer is a guest script that issues synchronous writes, and records their count and the longest
// pause in /tmp/c. It exits on the first error.
const writer = `cat > /tmp/w <<'E'
now() { read u _ </proc/uptime; echo ${u%.*}${u#*.}; }
i=0 max=0 last=$(now)
while dd if=/proc/version of=/tmp/b bs=4k count=1 2>/dev/null; dd if=/dev/zero of=/dev/vda bs=4k count=1 seek=$((i % 64)) conv=notrunc oflag=direct 2>/tmp/err; do
  t=$(now); [ $((t - last)) -gt $max ] && max=$((t - last)); last=$t; i=$((i + 1))
  echo $i $max >/tmp/n; mv /tmp/n /tmp/c; [ -e /tmp/anew ] && rm /tmp/anew && max=0
done
E
sh /tmp/w >/dev/null 2>&1 &`

// load controls the writer in a guest, on whichever node the guest runs.
type load struct {
	n   *node
	con *guest.Console
}

func (l *load) sh(command string) string {
	l.n.t.Helper()
	ctx, cancel := context.WithTimeout(l.n.t.Context(), awaitLimit)
	defer cancel()
	out, err := l.con.Must(ctx, command)
	if err != nil {
		l.n.t.Fatal(err)
	}
	return out
}

// awaitProgress waits for ten more writes and returns the longest pause since the previous call.
func (l *load) awaitProgress(after string) time.Duration {
	l.n.t.Helper()
	count := func() (writes, pause int) {
		_, err := fmt.Sscan(l.sh("cat /tmp/c 2>/dev/null || echo 0 0"), &writes, &pause)
		if err != nil {
			l.n.t.Fatal(err)
		}
		return writes, pause
	}
	begin, _ := count()
	var pause int
	l.n.await("the guest writes after "+after, func() error {
		now, p := count()
		if pause = p; now < begin+10 {
			return errors.New(l.sh("cat /tmp/err; tail -n 3 /tmp/c"))
		}
		return nil
	})
	l.sh("touch /tmp/anew")
	return time.Duration(pause) * 10 * time.Millisecond
}

// A Proxmox guest keeps writing while its gateway is killed, its disk grows, a snapshot is taken
// and it migrates to another node.
func TestGuest(t *testing.T) {
	testenv.Programs(t, "qemu-system-x86_64", "busybox")
	ctx, cancel := context.WithTimeout(t.Context(), awaitLimit)
	defer cancel()
	img, err := guest.Ensure(ctx, guest.Config{})
	if err != nil {
		testenv.Missing(t, "a guest image (%v)", err)
	}
	c := startCluster(t)
	n, target := startNode(t, c, "host-1"), startNode(t, c, "host-2")
	disk := n.call("alloc_image", storeID, n.conf, vmid, "raw", nil, diskBytes>>10).(string)
	m := n.startMachine(img, disk, false)
	l := &load{n, m.console()}
	l.sh(writer)
	l.awaitProgress("its start")
	for range testenv.Rounds(t, 3, 25) {
		if err := c.Kill(n.host); err != nil {
			t.Fatal(err)
		}
		t.Logf("gateway killed: the guest's longest pause was %v", l.awaitProgress("its gateway was killed"))
	}
	l.grow(m, disk)
	n.call("volume_snapshot", n.conf, storeID, disk, "running")
	l.awaitProgress("a snapshot")
	l.migrate(c, m, target, img, disk)
	if out := l.sh("dmesg | grep -i 'i/o error' | head -3 || true"); out != "" {
		t.Errorf("the guest has seen errors: %s", out)
	}
}

// grow resizes the disk of a running guest as Proxmox does: first the storage, then QEMU.
func (l *load) grow(m *machine, disk string) {
	l.n.t.Helper()
	for _, size := range []int{2 * diskBytes, 3 * diskBytes} { // the second resize starts from the block nodes that the first one left
		l.n.call("volume_resize", l.n.conf, storeID, disk, size, 1)
		m.do("block_resize", object{"node-name": "drive-virtio0", "size": size}, nil)
		l.n.await("the guest sees the new size", func() error {
			if sectors := l.sh("cat /sys/block/vda/size"); sectors != strconv.Itoa(size/512) {
				return fmt.Errorf("it has %s sectors", sectors)
			}
			return nil
		})
	}
	l.awaitProgress("its disk has grown")
	var nodes []object
	m.do("query-named-block-nodes", object{"flat": true}, &nodes)
	if len(nodes) != 3 {
		l.n.t.Errorf("after growing there are the block nodes %v", nodes)
	}
}

// migrate performs a live migration: the disk is activated on the target while the source still
// runs.
func (l *load) migrate(c *cluster.Cluster, m *machine, target *node, img guest.Image, disk string) {
	l.n.t.Helper()
	there := target.startMachine(img, disk, true)
	l.awaitProgress("its disk is active on another node too")
	m.do("migrate", object{"uri": "unix:" + there.of("memory")}, nil)
	l.n.await("the migration is complete", func() error {
		var s struct{ Status string }
		if m.do("query-migrate", nil, &s); s.Status != "completed" {
			return errors.New(s.Status)
		}
		return nil
	})
	m.stop()
	l.n.call("deactivate_volume", storeID, l.n.conf, disk, nil, object{})
	l.n, l.con = target, there.console()
	l.awaitProgress("its migration")
	if v, err := c.ShowVolume(l.n.t.Context(), disk); err != nil || v.Holder != target.host {
		l.n.t.Errorf("after the migration the volume is on %q, %v", v.Holder, err)
	}
}

// After a node fails, another node can activate its guest's disk and read all flushed data.
func TestNodeFailover(t *testing.T) {
	c := startCluster(t)
	n, other := startNode(t, c, "host-1"), startNode(t, c, "host-2")
	disk := n.call("alloc_image", storeID, n.conf, vmid, "raw", nil, diskBytes>>10).(string)
	n.call("activate_volume", storeID, n.conf, disk, nil, object{})
	n.io(disk, nil, "write -P 7 0 1M", "flush")
	if err := errors.Join(c.Hold(n.host), c.Kill(n.host)); err != nil {
		t.Fatal(err)
	}
	n.await("the host is known to be down", func() error {
		hosts, err := c.Hosts(t.Context())
		for _, h := range hosts {
			if h.Name == n.host && h.Up {
				err = errors.New("it is up")
			}
		}
		return err
	})
	other.call("activate_volume", storeID, other.conf, disk, nil, object{})
	other.io(disk, nil, "read -P 7 0 1M", "write -P 8 0 1M")
	if err := c.Release(n.host); err != nil {
		t.Fatal(err)
	}
	n.await("the host is back", func() error {
		_, why := n.try("deactivate_volume", storeID, n.conf, disk, nil, object{})
		if why != "" {
			return errors.New(why)
		}
		return nil
	})
	other.io(disk, nil, "read -P 8 0 1M") // deactivation on the old node did not detach the disk here
}
