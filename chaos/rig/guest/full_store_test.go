// This file checks the table of clients in docs/explanation/space.md: what each of them sees when
// it overwrites a compressed block on a full, overcommitted store.

package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

const (
	fillerBytes = 256 << 20
	// Of each 4 KiB block, so many bytes are random.
	compressible, incompressible = 800, 4096
)

// fullStore is a cluster with one small store, and a machine outside it.
type fullStore struct {
	*kernelRig
	dir string
}

// newFullStore logs the machine in, so that its block devices come from the device service, like
// those of the CSI driver.
func newFullStore(t *testing.T) fullStore {
	testenv.Programs(t, "qemu-system-x86_64")
	img, bin := ensure(t, t.Context(), Config{Storage: true}), testenv.Binary(t)
	ctx, cancel := context.WithTimeout(context.Background(), kernelTimeout)
	t.Cleanup(cancel)
	c, err := cluster.Start(ctx, cluster.Config{Bin: bin, Hosts: 1, Metas: 1, Args: []string{"--store-size", "512M"}})
	s := fullStore{&kernelRig{t: t, ctx: ctx, c: c}, t.TempDir()}
	s.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			df, err := c.Cairn(ctx, "df")
			t.Log(c.Tail(), df, err)
		}
		s.must(c.Close())
	})
	s.boot(img, bin)
	s.sh("ip link set lo up; ip link set eth0 up && ip addr add 10.0.2.15/24 dev eth0")
	for _, port := range ports(t, c.Dir()) { // the cluster's addresses are on loopback
		s.sh("nc -ll -p " + port + " -e nc 10.0.2.2 " + port + " > /dev/null 2>&1 &")
		s.await("port "+port, "netstat -ltn | grep -q :"+port)
	}
	s.sh("cairn login " + s.cairn("user", "add", "node", "--role", "attach"))
	return s
}

// Every client writes only to blocks that its volume already has and does not share. Such writes
// succeed on a full store, unless the blocks are compressed.
func TestLongClientsOfAnOvercommittedStore(t *testing.T) {
	testenv.Long(t)
	s := newFullStore(t)
	image := filepath.Join(s.dir, "writer.raw")
	s.must(Writer.WriteImage(image))
	s.cairn("volume", "import", "own", image, "--replicas", "1")
	s.cairn("volume", "import", "proxmox", image, "--replicas", "1")
	s.cairn("vm", "create", "own", "--volume", "own", "--memory", "64M")
	s.must(s.c.CreateVolume(s.ctx, "pod", 1<<20, 1))
	const overwrite, holds = "dd of=/dev/nbd0 bs=1M oflag=direct conv=fsync if=", "dd if=/dev/nbd0 bs=1M iflag=direct status=none | cmp - "
	s.sh("yes old | head -c 1048576 > /run/old && head -c 1048576 /dev/urandom > /run/new && cairn device attach pod && " + overwrite + "/run/old")

	free := s.overcommit()

	t.Cleanup(func() { s.must(s.c.KillGuests("own")) })
	s.cairn("vm", "start", "own")
	own := s.awaitVM("own", "io-error")
	serial := filepath.Join(s.dir, "serial")
	proxmox := s.startAsProxmox("proxmox", serial)
	s.until("QEMU pauses", func() bool { return s.stateOf(proxmox) == "io-error" })
	s.sh(holds + "/run/old") // from the reply, the idle volume's gateway learns that the store is full
	if out := s.sh("! " + overwrite + "/run/new 2>&1"); !strings.Contains(out, "Input/output error") {
		t.Errorf("the kernel's device reports: %s", out)
	}
	s.sh(holds + "/run/old")

	free()

	s.keepsWriting(own.Log)
	if now := s.awaitVM("own", "running"); now.Pid != own.Pid {
		t.Error("cairn's VM was restarted")
	}
	s.await("the device to accept the write", overwrite+"/run/new")
	s.sh(holds + "/run/new && cairn device detach pod")
	if state := s.stateOf(proxmox); state != "io-error" {
		t.Errorf("before it is resumed, QEMU is in the state %s", state)
	}
	s.must(proxmox.Do(s.ctx, "cont", nil, nil))
	s.keepsWriting(serial)
}

// overcommit writes more than the store could hold uncompressed, and then overwrites that with
// random data until not even one block fits. It returns a function that frees space.
func (s fullStore) overcommit() (free func()) {
	a, b := s.filler("a"), s.filler("b")
	rng := rand.NewChaCha8([32]byte{})
	write := func(dev *nbdclient.Client, off int64, size, random int) error {
		data := bytes.Repeat([]byte{7}, size)
		for at := 0; at < size; at += 4096 {
			_, _ = rng.Read(data[at : at+random]) // never fails
		}
		_, err := dev.WriteAt(data, off)
		return err
	}
	for _, dev := range []*nbdclient.Client{a, b} {
		for off := int64(0); off < fillerBytes; off += 1 << 20 {
			// A new chunk is refused until the leader has learned what compression saves.
			s.must(machines.Wait{}.Until(s.ctx, "space for compressible data", func() error { return write(dev, off, 1<<20, compressible) }))
		}
	}
	for off := int64(0); off < fillerBytes; off += 1 << 20 {
		s.must(write(a, off, 1<<20, incompressible))
	}
	var off int64
	for _, size := range []int{1 << 20, 4096} {
		err := write(b, off, size, incompressible)
		for ; err == nil; err = write(b, off, size, incompressible) {
			off += int64(size)
		}
		if !errors.Is(err, status.NoSpace) || off == fillerBytes { // a write beyond the end gets ENOSPC too
			s.t.Fatalf("overwrites of %d bytes end at %d with %v\n%s", size, off, err, s.cairn("df"))
		}
	}
	return func() { s.must(a.Trim(0, fillerBytes)) }
}

func (s fullStore) filler(name string) *nbdclient.Client {
	s.must(s.c.CreateVolume(s.ctx, name, fillerBytes, 1))
	dev, err := nbdclient.Dial(s.ctx, s.cairn("volume", "attach", name), nil)
	s.must(err)
	s.t.Cleanup(func() { s.must(dev.Close()) })
	return dev
}

// startAsProxmox boots a volume with the block graph of Proxmox VE 9 and the options of our plugin,
// as in cmd/proxmox/guest_test.go. Neither sets an error policy.
func (s fullStore) startAsProxmox(volume, serial string) (monitor *qmp.Client) {
	s.cairn("volume", "attach", volume)
	const every, cache = `"discard":"unmap","detect-zeroes":"unmap","read-only":false`, `"cache":{"direct":true,"no-flush":false}`
	file := fmt.Sprintf(`{"driver":"nbd","server":{"type":"unix","path":%q},"export":%q,"reconnect-delay":600,"open-timeout":10,%s,%s}`,
		filepath.Join(s.c.Dir(), "host-1", "nbd.sock"), volume, every, cache)
	drive := fmt.Sprintf(`{"driver":"throttle","node-name":"drive","throttle-group":"limits",%[1]s,"file":{"driver":"raw",%[1]s,%[2]s,"file":%[3]s}}`, every, cache, file)
	socket := filepath.Join(s.c.Dir(), "test.qmp")
	cmd := exec.Command("qemu-system-x86_64", "-machine", "q35", "-accel", "tcg", "-m", "64", "-no-user-config", "-nodefaults", "-no-reboot",
		"-display", "none", "-serial", "file:"+serial, "-qmp", "unix:"+socket+",server=on,wait=off",
		"-object", "throttle-group,id=limits", "-blockdev", drive, "-device", "virtio-blk-pci,drive=drive,bootindex=100")
	cmd.Stderr = s.t.Output()
	s.must(cmd.Start())
	s.t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		_ = cmd.Wait()         // it was killed
	})
	s.must(machines.Wait{}.Until(s.ctx, "QEMU answers", func() error {
		conn, err := net.Dial("unix", socket)
		if err == nil {
			monitor, err = qmp.New(s.ctx, conn)
		}
		return err
	}))
	s.t.Cleanup(func() { s.must(monitor.Close()) })
	return monitor
}

func (s fullStore) stateOf(monitor *qmp.Client) string {
	var reply struct{ Status string }
	s.must(monitor.Do(s.ctx, "query-status", nil, &reply))
	return reply.Status
}

type shownVM struct {
	State, Log string
	Pid        int
}

func (s fullStore) awaitVM(name, state string) (vm shownVM) {
	s.t.Helper()
	s.until("VM "+name+" is in the state "+state, func() bool {
		s.must(s.c.Query(s.ctx, &vm, "vm", "show", name))
		return vm.State == state
	})
	return vm
}

// keepsWriting waits for a Writer's next rounds, each of which reads back the previous write.
func (s fullStore) keepsWriting(serial string) {
	s.t.Helper()
	rounds := func() int {
		said, err := os.ReadFile(serial)
		s.must(err)
		if bytes.Contains(said, []byte(WriterFailed)) {
			s.t.Fatalf("the guest of %s has had an error or wrong data: %q", serial, said)
		}
		return bytes.Count(said, []byte(WriterWrote))
	}
	before := rounds()
	s.until("the guest of "+serial+" writes", func() bool { return rounds() >= before+3 })
}

func (s fullStore) cairn(args ...string) string {
	s.t.Helper()
	out, err := s.c.Cairn(s.ctx, args...)
	s.must(err)
	return strings.TrimSpace(out)
}

func (s fullStore) until(what string, ok func() bool) {
	s.t.Helper()
	s.must(machines.Wait{Growth: 0.125, Timeout: time.Minute}.UntilTrue(s.ctx, what, ok))
}

func (s fullStore) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}
