package vm_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/vmhook/kvm"
)

func needKVM(t *testing.T) {
	t.Helper()
	testkit.NeedQEMU(t)
	if r := kvm.Probe(t.Context()); !r.Usable {
		testenv.Missing(t, "KVM (%s)", r.Why)
	}
}

func TestStoppedGuestIsRestartedUnderKVM(t *testing.T) {
	needKVM(t)
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--store-size", "256M")
	checkCrash(c, guest.StopsKVM, "KVM stopped the guest")
	hw, host := testkit.Decode[vmops.VM](t, c.OK("vm", "show", "m", "-o", "json")).Hardware, platformOf(c, "host-1")
	for _, f := range []string{"ibpb", "ssbd", "amd-ssbd", "md-clear"} {
		if hw.CPUVendor != host.CPUVendor || slices.Contains(host.CPUFlags, f) != slices.Contains(strings.Split(hw.CPUFlags, ","), "+"+f) {
			t.Errorf("the default CPU %+v does not fit the host's %s with %v", hw, host.CPUVendor, host.CPUFlags)
		}
	}
}

func TestLongEmulatingHostIsAvoidedUnderKVM(t *testing.T) {
	testenv.Long(t)
	needKVM(t)
	if !testenv.InOwnMounts(t) {
		return
	}
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 1, "cpus = 4", `memory = "1G"`)
	c.StartSector("m", guest.PowersOff, "host-1")
	before := c.VMOn("m").Hardware
	c.OK("vm", "stop", "m", "--force")

	c.Must(syscall.Mount("/dev/null", "/dev/kvm", "", syscall.MS_BIND, "")) // host-1 does not look again until it starts a VM
	c.Configure("host.toml", 2, "cpus = 4", `memory = "1G"`)
	c.Start("host-2")
	testkit.WantText(t, c.Cairn("status"), "host host-2 cannot use KVM")
	c.OK("vm", "set", "m", "--cpu", "default")
	if after := testkit.Decode[vmops.VM](t, c.OK("vm", "show", "m", "-o", "json")).Hardware; *after != *before {
		t.Errorf("the default has changed from %+v to %+v", before, after)
	}
	c.OK("vm", "set", "m", "--cpu", "qemu64")
	c.Fails("runs with KVM", "vm", "start", "m", "--host", "host-2")

	c.Must(syscall.Unmount("/dev/kvm", 0))
	testkit.Until(t, "host-2 has repeated its probe", func() bool { return platformOf(c, "host-2").Accelerator == "kvm" })
	if c.OK("vm", "start", "m", "--host", "host-2"); c.VMOn("m").Accel != "kvm" {
		t.Error("the guest is emulated")
	}
	c.OK("vm", "stop", "m", "--force")
}

// The guest has a disk of each transport, and the Hyper-V enlightenments.
func TestLongLinuxGuestUnderKVM(t *testing.T) {
	testenv.Long(t)
	needKVM(t)
	boot := testkit.GuestImage(t, guest.Config{Storage: true})
	if !inOwnNetwork(t) {
		return
	}
	testkit.Tool(t, "ip", "addr", "add", "10.0.5.1/24", "dev", "br0")
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	for n := 1; n <= 3; n++ {
		c.Must(machines.EditConfig(c.Configure("host.toml", n, "cpus = 4", `memory = "1G"`, `bridges = ["br0"]`), func(cfg machines.Config) {
			cfg["boot_dirs"] = []string{filepath.Dir(boot.Kernel)}
		}))
		c.Start(fmt.Sprint("host-", n))
		c.Start(fmt.Sprint("guard-", n))
	}
	c.OK("volume", "create", "v", "plugged", "--size", "16M")
	create := []string{"vm", "create", "m", "--volume", "v", "--transport", "vhost-user", "--nic", "bridge=br0", "--queues", "2", "--profile", "windows"}
	c.OK(append(create, boot.CreateFlags(guest.MemoryBytes)...)...)
	t.Cleanup(func() { c.KillMachinesOf("m") })
	c.OK("vm", "start", "m", "--host", "host-1")
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	g, sums := &testkit.Guest{Cluster: c, Ctx: ctx, Name: "m"}, map[string]string{}
	// check reads back what the last call has written, writes new data, and sends packets.
	check := func(after string, disks ...string) {
		for _, d := range disks {
			if got := g.Sh("dd bs=256k count=1 iflag=direct if=/dev/" + d + " 2>/dev/null | md5sum"); sums[d] != "" && got != sums[d] {
				t.Fatalf("after %s, %s has other data", after, d)
			}
			g.Sh("grep -qx 4096 /sys/block/"+d+"/queue/physical_block_size", "grep -qx 512 /sys/block/"+d+"/queue/logical_block_size")
			sums[d] = g.Sh("dd bs=256k count=1 if=/dev/urandom of=/data", "dd bs=256k if=/data oflag=direct conv=fsync of=/dev/"+d, "md5sum </data")
		}
		g.Sh("ifconfig eth0 10.0.5.2 up", "ping -c 2 -s 8000 -W 20 10.0.5.1")
		if out := c.OK("vm", "show", "m", "--qemu"); g.Show().Accel != "kvm" || !strings.Contains(out, "vhostfd") {
			t.Fatalf("after %s, it does not use KVM and vhost-net:\n%s", after, out)
		}
		t.Log("checked after", after)
	}
	check("the boot", "vda")
	c.OK("vm", "pause", "m")
	c.OK("vm", "resume", "m")
	c.OK("vm", "disk", "add", "m", "plugged", "--transport", "nbd")
	c.OK("volume", "resize", "v", "--size", "32M")
	g.Sh("until [ -b /dev/vdb ] && grep -qx 65536 /sys/block/vda/size; do usleep 100000; done")
	check("a pause, a hot-plug and a growth", "vda", "vdb")
	g.Move("host-2")
	g.Sh("test -e /data")
	check("a live migration", "vda", "vdb")
	c.Stop("host-2", syscall.SIGKILL)
	c.Stop("guard-2", syscall.SIGKILL)
	c.KillMachinesOf("m")
	c.VMOn("m", "host-2")
	check("a failover", "vda", "vdb")
	c.OK("vm", "stop", "m", "--force")
}
