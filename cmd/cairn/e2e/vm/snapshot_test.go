// This file tests the commands that treat a VM as one object.

package vm_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// vmJSON runs a command that prints a VM with -o json.
func vmJSON(n *testkit.Cluster, args ...string) vmops.VM {
	n.T.Helper()
	return testkit.Decode[vmops.VM](n.T, n.OK(append(args, "-o", "json")...))
}

// wantSeed requires the files that a guest would find in a VM's seed to have the host name and the
// first NIC of the VM.
func wantSeed(n *testkit.Cluster, vm vmops.VM, hostname string) {
	n.T.Helper()
	img := string(n.Image(vm.Name + "-seed"))
	current := img[strings.LastIndex(img, "instance-id"):] // a renewed seed has its new files last
	for _, text := range []string{`instance-id: "` + vm.Name + "-", `local-hostname: "` + hostname + `"`, vm.NICs[0].MAC, vm.NICs[0].Addrs[0]} {
		if !strings.Contains(current, text) {
			n.T.Errorf("the seed of %s has no %s", vm.Name, text)
		}
	}
}

// mark fills the beginning of a detached volume with val.
func mark(n *testkit.Cluster, volume string, val byte) {
	n.T.Helper()
	n.WriteTo(volume, val)
	n.OK("volume", "detach", volume)
}

func wantMark(n *testkit.Cluster, val byte, volumes ...string) {
	n.T.Helper()
	for _, volume := range volumes {
		if is := n.Image(volume)[0]; is != val {
			n.T.Errorf("%s begins with %d, not %d", volume, is, val)
		}
	}
}

func TestVMAsOneObject(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "qemu-io")
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1") // it lists deleted VMs
	n.GoldenImage("debian")
	n.OK("vm", "network", "create", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24")
	web := vmJSON(n, "vm", "create", "web", "--image", "debian", "--firmware", "uefi", "--tpm", "--cdrom", "debian", "--hostname", "www", "--nic", "network=lan")
	mark(n, "web", 1)
	mark(n, "web-tpm", 1)
	n.OK("vm", "snapshot", "web@a")
	n.Refuses("already exists", "vm", "snapshot", "create", "web@a")
	n.Refuses("cairn vm snapshot rm web@a", "snapshot", "rm", "web-tpm@a")

	mark(n, "web", 2)
	n.OK("volume", "create", "data", "--size", "1M")
	n.OK("vm", "disk", "add", "web", "data")
	n.Refuses("vm disk rm web web-tpm", "vm", "set", "web", "--tpm=false")
	n.OK("vm", "disk", "rm", "web", "web-tpm")
	wantMark(n, 1, "web-tpm")
	n.OK("vm", "disk", "add", "web", "web-tpm", "--as", "tpm")
	n.OK("vm", "set", "web", "--cpus", "2", "--firmware", "bios", "--cdrom", "")
	if vm := vmJSON(n, "vm", "rollback", "web@a"); fmt.Sprint(vm.Disks) != fmt.Sprint(web.Disks) || vm.CPUs != 1 {
		t.Errorf("rolled back: %+v", vm)
	}
	wantMark(n, 1, "web", "web-tpm")

	twin := vmJSON(n, "vm", "clone", "web", "twin")
	if twin.NICs[0].MAC == web.NICs[0].MAC || twin.NICs[0].Addrs[0] == web.NICs[0].Addrs[0] {
		t.Errorf("the clone has the original's addresses: %+v", twin.NICs)
	}
	wantSeed(n, twin, "twin")
	wantMark(n, 1, "twin", "twin-tpm")
	if list := testkit.Decode[[]vmops.VMSnapshot](t, n.OK("vm", "snapshot", "ls", "-o", "json")); len(list) != 1 || list[0].Name != "a" || len(list[0].Missing) > 0 {
		t.Errorf("snapshots: %+v", list)
	}

	n.Refuses("--delete-tpm", "vm", "rm", "web")
	n.OK("vm", "rm", "web", "--delete-tpm") // its clone must not hold up its auxiliary volumes
	if is := n.Volumes(); strings.Contains(is, "web-") || !strings.Contains(n.OK("vm", "ls", "--deleted"), "web") {
		t.Errorf("without the VM there are %s", is)
	}
	if vm := vmJSON(n, "vm", "undelete", "web"); fmt.Sprint(vm.Disks, vm.NICs) != fmt.Sprint(web.Disks, web.NICs) {
		t.Errorf("undeleted: %+v", vm)
	}
	n.OK("vm", "snapshot", "rm", "web@a")

	repo := n.Beside("repo")
	first := strings.TrimSpace(n.OK("vm", "backup", "web", repo))
	mark(n, "web-tpm", 3)
	n.OK("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt")
	if b := testkit.Decode[backupops.VMBackup](t, n.OK("vm", "backup", "create", "web", "offsite", "-o", "json")); !b.Complete || len(b.Volumes) != 5 || b.Written > 1<<20 {
		t.Errorf("the second backup: %+v", b)
	}
	n.Refuses("VM web already exists", "vm", "restore", "offsite", "web")
	wantSeed(n, vmJSON(n, "vm", "restore", "offsite", "web", "copy"), "copy")
	n.OK("volume", "rekey", "copy")
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "copy-tpm", "-o", "json")); v.Key == "" {
		t.Error("the TPM state of an encrypted VM is unencrypted")
	}
	wantMark(n, 3, "copy-tpm")
	n.OK("vm", "rm", "web", "--now", "--delete-tpm")
	n.Refuses("volume web already exists", "vm", "restore", repo, first)
	n.OK("volume", "rename", "web", "old")
	back := vmJSON(n, "vm", "restore", repo, first)
	if fmt.Sprint(back.Disks, back.NICs) != fmt.Sprint(web.Disks, web.NICs) {
		t.Errorf("restored: %+v", back)
	}
	wantSeed(n, back, "www")
	wantMark(n, 1, "web", "web-tpm")

	n.OK("backup", "rm", "offsite", strings.Replace(first, "@", "-tpm@", 1))
	n.Refuses("--without web-tpm", "vm", "restore", "offsite", first, "x")
	if table := n.OK("vm", "backup", "ls", "offsite", "web"); !strings.Contains(table, "lacks web-tpm@") {
		t.Errorf("backups:\n%s", table)
	}
	n.OK("vm", "backup", "rm", "offsite", first)
	if vms, volumes := n.OK("vm", "backup", "ls", repo), n.OK("backup", "ls", repo); strings.Count(vms, "web@") != 1 || strings.Count(volumes, "complete") != 5 {
		t.Errorf("left:\n%s\n%s", vms, volumes)
	}
}

// A running guest with UEFI, a TPM and an encrypted disk is rolled back, and restored in a new cluster.
// Its file is only in its page cache, so it survives only if the guest agent's freeze has worked.
func TestLongVMWithUEFIAndTPMComesBack(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "swtpm")
	if _, err := os.Stat(testkit.OVMFDir); err != nil {
		testenv.Missing(t, "UEFI firmware (%v)", err)
	}
	boot := testkit.GuestImage(t, guest.Config{Storage: true})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	start := func(n *testkit.Cluster) *testkit.Guest {
		t.Cleanup(func() { n.Cairn("vm", "stop", "m", "--force") }) // QEMU would outlive the cluster
		n.OK("vm", "start", "m")
		return &testkit.Guest{Cluster: n, Ctx: ctx, Name: "m"}
	}
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("volume", "create", "v", "--size", "320M", "--encrypt")
	n.OK(append([]string{"vm", "create", "m", "--volume", "v", "--firmware", "uefi", "--tpm"}, boot.CreateFlags(384<<20)...)...)
	g := start(n)
	g.Sh("ip link set lo up; ip addr add 192.0.2.7/32 dev lo", "mkfs.xfs -q /dev/vda", "mount /dev/vda /mnt",
		`mkdir -p /var/run; qemu-ga -d -m virtio-serial -p /dev/$(basename $(dirname $(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name))) -f /tmp/ga.pid -t /tmp -l /tmp/ga.log`)
	testkit.Until(t, "the guest agent answers", func() bool { return len(g.Show().IPs) > 0 })
	g.TPM(testkit.TPMDefine)
	g.Store("aaaa")
	if snap := testkit.Decode[vmops.VMSnapshot](t, n.OK("vm", "snapshot", "m@a", "-o", "json")); !snap.Frozen {
		t.Errorf("the guest was not frozen: %+v", snap)
	}
	variables := n.Image("m-uefi@a")
	if blank, err := os.ReadFile(filepath.Join(testkit.OVMFDir, "OVMF_VARS_4M.fd")); err != nil || string(blank) == string(variables) || !strings.Contains(string(variables), "B\x00o\x00o\x00t\x00") {
		t.Errorf("the snapshot lacks the variables that the firmware has set (%v)", err)
	}
	g.Store("bbbb") // this would wait if the guest were still frozen
	repo := n.Beside("repo")
	n.OK("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt")
	name := strings.TrimSpace(n.OK("vm", "backup", "m", "offsite", "--no-encrypt"))
	variables = n.Image(strings.Replace(name, "@", "-uefi@backup-", 1))

	n.OK("vm", "pause", "m")
	if snap := testkit.Decode[vmops.VMSnapshot](t, n.OK("vm", "snapshot", "m@paused", "-o", "json")); snap.Frozen {
		t.Errorf("a paused guest was frozen: %+v", snap)
	}
	n.Refuses("--restart", "vm", "rollback", "m@a")
	n.Refuses("--force", "vm", "rollback", "m@a", "--restart")
	n.OK("vm", "rollback", "m@a", "--restart", "--force")
	g.WantStored("aaaa")
	n.OK("vm", "stop", "m", "--force")
	n.Kill()

	n = testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt")
	n.OK("vm", "restore", "offsite", "m")
	for _, volume := range []string{"v", "m-uefi", "m-tpm"} {
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", volume, "-o", "json")); v.Key == "" {
			t.Errorf("%s is restored unencrypted", volume)
		}
	}
	if string(n.Image("m-uefi")) != string(variables) {
		t.Error("the restored UEFI variables differ")
	}
	start(n).WantStored("bbbb")
}
