package vm_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A host that returns without its VMs releases their disks, so that they can start elsewhere. It
// keeps the disk of a running VM, and one that a user has attached.
func TestHostReleasesDisksOfVMsThatItLost(t *testing.T) {
	t.Parallel()
	m := threeVMHosts(t)
	m.OK("place", "policy", "--restart-after", "1h", "--rebalance", "off")
	pids := map[string]int64{}
	for _, name := range []string{"unrecorded", "stopped", "survivor", "idle"} {
		m.OK("volume", "create", name, "--size", "64M")
		m.OK("vm", "create", name, "--volume", name, "--memory", "32M")
		if name != "idle" {
			defer m.Cairn("vm", "stop", name, "--force")
			m.OK("vm", "start", name, "--host", "host-1")
			pids[name] = m.VMOn(name).Pid
		}
	}
	m.OK("volume", "attach", "idle", "--host", "host-1")
	volume := func(name string) health.Volume {
		return testkit.Decode[health.Volume](t, m.OK("volume", "show", name, "-o", "json"))
	}

	m.Stop("host-1", syscall.SIGKILL)
	for _, name := range []string{"unrecorded", "stopped"} {
		if err := syscall.Kill(int(pids[name]), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		testkit.Until(t, "QEMU ended", func() bool { return !testkit.IsAlive(pids[name]) })
	}
	if err := os.Remove(filepath.Join(m.Dir, "host-1", "vm", "unrecorded", "machine.json")); err != nil { // as a reinstall does
		t.Fatal(err)
	}
	testkit.Until(t, "the VM marked as stopped", func() bool { return m.Cairn("vm", "stop", "stopped", "--force").Status == 0 })
	m.Start("host-1")

	for _, name := range []string{"unrecorded", "stopped"} {
		testkit.Until(t, "volume "+name+" released", func() bool { return volume(name).Holder == "" })
	}
	m.OK("vm", "migrate", "unrecorded", "--to", "host-2", "--cold")
	m.VMOn("unrecorded", "host-1")
	for _, name := range []string{"survivor", "idle"} {
		if v := volume(name); v.Holder != "host-1" || v.Borrowed {
			t.Errorf("volume %s is attached on %q, temporarily: %v", name, v.Holder, v.Borrowed)
		}
	}
	if pid := m.VMOn("survivor").Pid; pid != pids["survivor"] {
		t.Errorf("the surviving VM was restarted: pid %d, was %d", pid, pids["survivor"])
	}
}

// QEMU waits up to 16 s between attempts to reconnect. A host that cannot tell whether a machine
// still runs must not release its disk before that.
func TestLongHostKeepsTheDiskOfAMachineThatItCannotAdopt(t *testing.T) {
	testenv.Long(t)
	m := threeVMHosts(t)
	m.OK("place", "policy", "--restart-after", "1h", "--rebalance", "off")
	m.OK("volume", "create", "v", "--size", "64M")
	m.OK("vm", "create", "v", "--volume", "v", "--memory", "32M")
	m.OK("vm", "start", "v", "--host", "host-1")
	pid := m.VMOn("v").Pid
	m.Stop("host-1", syscall.SIGKILL)
	if err := syscall.Kill(int(pid), syscall.SIGKILL); err != nil { // to the host, the same as one that has yet to reconnect
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(m.Dir, "host-1", "vm", "v", "machine.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	started := time.Now()
	m.Start("host-1")
	testkit.Until(t, "the volume released", func() bool {
		return testkit.Decode[health.Volume](t, m.OK("volume", "show", "v", "-o", "json")).Holder == ""
	})
	if waited := time.Since(started); waited < 16*time.Second { // a slow machine only waits longer
		t.Errorf("the disk was released after %v", waited)
	}
}

// A VM that is stopped between the handover of its disk and the attach on the target can start anywhere.
func TestLongVMStoppedDuringItsHandoverReleasesItsDisk(t *testing.T) {
	testenv.Long(t)
	m := threeVMHosts(t)
	m.StartSector("m", guest.Busy, "host-1")
	migrated := make(chan testkit.Result, 1)
	go func() { migrated <- m.Cairn("vm", "migrate", "m", "--to", "host-2", "--bandwidth", "1M") }()
	testkit.Until(t, "a machine on the target", func() bool {
		_, err := os.Stat(filepath.Join(m.Dir, "host-2", "vm", "m", "machine.json"))
		return err == nil
	})
	meta := metaclient.New(metaclient.Config{Addrs: strings.Split(m.MetaAddrs(), ","), Who: "test"})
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
	m.OK("vm", "stop", "m", "--force")
	<-migrated
	testkit.Until(t, "the VM starts on a third host", func() bool { return m.Cairn("vm", "start", "m", "--host", "host-3").Status == 0 })
}
