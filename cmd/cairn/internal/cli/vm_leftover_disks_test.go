package cli

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A host that returns without its VMs releases their disks, so that they can start elsewhere. It
// keeps the disk of a running VM, and one that a user has attached.
func TestHostReleasesDisksOfVMsThatItLost(t *testing.T) {
	t.Parallel()
	m := threeVMHosts(t)
	m.ok("place", "policy", "--restart-after", "1h", "--rebalance", "off")
	pids := map[string]int64{}
	for _, name := range []string{"unrecorded", "stopped", "survivor", "idle"} {
		m.ok("volume", "create", name, "--size", "64M")
		m.ok("vm", "create", name, "--volume", name, "--memory", "32M")
		if name != "idle" {
			defer m.cairn("vm", "stop", name, "--force")
			m.ok("vm", "start", name, "--host", "host-1")
			pids[name] = m.vmOn(name).Pid
		}
	}
	m.ok("volume", "attach", "idle", "--host", "host-1")
	volume := func(name string) health.Volume {
		return decodeJSON[health.Volume](t, m.ok("volume", "show", name, "-o", "json"))
	}

	m.stop("host-1", syscall.SIGKILL)
	for _, name := range []string{"unrecorded", "stopped"} {
		if err := syscall.Kill(int(pids[name]), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		until(t, "QEMU ended", func() bool { return !isAlive(pids[name]) })
	}
	if err := os.Remove(filepath.Join(m.dir, "host-1", "vm", "unrecorded", "machine.json")); err != nil { // as a reinstall does
		t.Fatal(err)
	}
	until(t, "the VM marked as stopped", func() bool { return m.cairn("vm", "stop", "stopped", "--force").status == 0 })
	m.start("host-1")

	for _, name := range []string{"unrecorded", "stopped"} {
		until(t, "volume "+name+" released", func() bool { return volume(name).Holder == "" })
	}
	m.ok("vm", "migrate", "unrecorded", "--to", "host-2", "--cold")
	m.vmOn("unrecorded", "host-1")
	for _, name := range []string{"survivor", "idle"} {
		if v := volume(name); v.Holder != "host-1" || v.Borrowed {
			t.Errorf("volume %s is attached on %q, temporarily: %v", name, v.Holder, v.Borrowed)
		}
	}
	if pid := m.vmOn("survivor").Pid; pid != pids["survivor"] {
		t.Errorf("the surviving VM was restarted: pid %d, was %d", pid, pids["survivor"])
	}
}

// QEMU waits up to 16 s between attempts to reconnect. A host that cannot tell whether a machine
// still runs must not release its disk before that.
func TestLongHostKeepsTheDiskOfAMachineThatItCannotAdopt(t *testing.T) {
	testenv.Long(t)
	m := threeVMHosts(t)
	m.ok("place", "policy", "--restart-after", "1h", "--rebalance", "off")
	m.ok("volume", "create", "v", "--size", "64M")
	m.ok("vm", "create", "v", "--volume", "v", "--memory", "32M")
	m.ok("vm", "start", "v", "--host", "host-1")
	pid := m.vmOn("v").Pid
	m.stop("host-1", syscall.SIGKILL)
	if err := syscall.Kill(int(pid), syscall.SIGKILL); err != nil { // to the host, the same as one that has yet to reconnect
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(m.dir, "host-1", "vm", "v", "machine.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	started := time.Now()
	m.start("host-1")
	until(t, "the volume released", func() bool {
		return decodeJSON[health.Volume](t, m.ok("volume", "show", "v", "-o", "json")).Holder == ""
	})
	if waited := time.Since(started); waited < 16*time.Second { // a slow machine only waits longer
		t.Errorf("the disk was released after %v", waited)
	}
}

// A VM that is stopped between the handover of its disk and the attach on the target can start anywhere.
func TestLongVMStoppedDuringItsHandoverReleasesItsDisk(t *testing.T) {
	testenv.Long(t)
	m := threeVMHosts(t)
	m.startSector("m", guest.Busy, "host-1")
	migrated := make(chan result, 1)
	go func() { migrated <- m.cairn("vm", "migrate", "m", "--to", "host-2", "--bandwidth", "1M") }()
	until(t, "a machine on the target", func() bool {
		_, err := os.Stat(filepath.Join(m.dir, "host-2", "vm", "m", "machine.json"))
		return err == nil
	})
	meta := metaclient.New(metaclient.Config{Addrs: strings.Split(m.addrs(), ","), Who: "test"})
	defer func() { _ = meta.Close() }()
	target, err := metaclient.OnHost(t.Context(), meta, "host-2", pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	v, err := meta.Volume(t.Context(), "m")
	if err == nil { // the source's part of the switchover, without the call to the target that follows it
		_, err = meta.Do(t.Context(), &pb.Command{Op: &pb.Command_HandOver{HandOver: &pb.HandOver{VolumeId: v.Id, Epoch: v.Epoch, Host: "host-2", Session: target.Session}}})
	}
	if err != nil {
		t.Fatal(err)
	}
	m.ok("vm", "stop", "m", "--force")
	<-migrated
	until(t, "the VM starts on a third host", func() bool { return m.cairn("vm", "start", "m", "--host", "host-3").status == 0 })
}
