// This file tests the commands that treat a VM as one object.

package cli

import (
	"context"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// vmJSON runs a command that prints a VM with -o json.
func (n *localCluster) vmJSON(args ...string) admin.VM {
	n.t.Helper()
	return decodeJSON[admin.VM](n.t, n.ok(append(args, "-o", "json")...))
}

// wantSeed requires the files that a guest would find in a VM's seed to have the host name and the
// first NIC of the VM.
func (n *localCluster) wantSeed(vm admin.VM, hostname string) {
	n.t.Helper()
	img := string(n.image(vm.Name + "-seed"))
	current := img[strings.LastIndex(img, "instance-id"):] // a renewed seed has its new files last
	for _, text := range []string{`instance-id: "` + vm.Name + "-", `local-hostname: "` + hostname + `"`, vm.NICs[0].MAC, vm.NICs[0].Addrs[0]} {
		if !strings.Contains(current, text) {
			n.t.Errorf("the seed of %s has no %s", vm.Name, text)
		}
	}
}

// mark fills the beginning of a detached volume with val.
func (n *localCluster) mark(volume string, val byte) {
	n.t.Helper()
	n.writeTo(volume, val)
	n.ok("volume", "detach", volume)
}

func (n *localCluster) wantMark(val byte, volumes ...string) {
	n.t.Helper()
	for _, volume := range volumes {
		if is := n.image(volume)[0]; is != val {
			n.t.Errorf("%s begins with %d, not %d", volume, is, val)
		}
	}
}

func TestVMAsOneObject(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "qemu-io")
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.goldenImage("debian")
	n.ok("vm", "network", "create", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24")
	web := n.vmJSON("vm", "create", "web", "--image", "debian", "--firmware", "uefi", "--tpm", "--cdrom", "debian", "--hostname", "www", "--nic", "network=lan")
	n.mark("web", 1)
	n.mark("web-tpm", 1)
	n.ok("vm", "snapshot", "web@a")
	n.refuses("already exists", "vm", "snapshot", "create", "web@a")
	n.refuses("cairn vm snapshot rm web@a", "snapshot", "rm", "web-tpm@a")

	n.mark("web", 2)
	n.ok("volume", "create", "data", "--size", "1M")
	n.ok("vm", "disk", "add", "web", "data")
	n.ok("vm", "set", "web", "--cpus", "2", "--firmware", "bios", "--tpm=false", "--cdrom", "")
	if vm := n.vmJSON("vm", "rollback", "web@a"); fmt.Sprint(vm.Disks) != fmt.Sprint(web.Disks) || vm.CPUs != 1 {
		t.Errorf("rolled back: %+v", vm)
	}
	n.wantMark(1, "web", "web-tpm")

	twin := n.vmJSON("vm", "clone", "web", "twin")
	if twin.NICs[0].MAC == web.NICs[0].MAC || twin.NICs[0].Addrs[0] == web.NICs[0].Addrs[0] {
		t.Errorf("the clone has the original's addresses: %+v", twin.NICs)
	}
	n.wantSeed(twin, "twin")
	n.wantMark(1, "twin", "twin-tpm")
	if list := decodeJSON[[]admin.VMSnapshot](t, n.ok("vm", "snapshot", "ls", "-o", "json")); len(list) != 1 || list[0].Name != "a" || len(list[0].Missing) > 0 {
		t.Errorf("snapshots: %+v", list)
	}

	n.ok("vm", "rm", "web") // its clone must not hold up its auxiliary volumes
	if is := n.volumes(); strings.Contains(is, "web-") || !strings.Contains(n.ok("vm", "ls", "--deleted"), "web") {
		t.Errorf("without the VM there are %s", is)
	}
	if vm := n.vmJSON("vm", "undelete", "web"); fmt.Sprint(vm.Disks, vm.NICs) != fmt.Sprint(web.Disks, web.NICs) {
		t.Errorf("undeleted: %+v", vm)
	}
	n.ok("vm", "snapshot", "rm", "web@a")

	repo := filepath.Join(filepath.Dir(n.dir), "repo")
	first := strings.TrimSpace(n.ok("vm", "backup", "web", repo))
	n.mark("web-tpm", 3)
	n.ok("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt")
	if b := decodeJSON[admin.VMBackup](t, n.ok("vm", "backup", "create", "web", "offsite", "-o", "json")); !b.Complete || len(b.Volumes) != 5 || b.Written > 1<<20 {
		t.Errorf("the second backup: %+v", b)
	}
	n.refuses("VM web already exists", "vm", "restore", "offsite", "web")
	n.wantSeed(n.vmJSON("vm", "restore", "offsite", "web", "copy"), "copy")
	n.wantMark(3, "copy-tpm")
	n.ok("vm", "rm", "web", "--now")
	n.refuses("volume web already exists", "vm", "restore", repo, first)
	n.ok("volume", "rename", "web", "old")
	back := n.vmJSON("vm", "restore", repo, first)
	if fmt.Sprint(back.Disks, back.NICs) != fmt.Sprint(web.Disks, web.NICs) {
		t.Errorf("restored: %+v", back)
	}
	n.wantSeed(back, "www")
	n.wantMark(1, "web", "web-tpm")

	n.ok("backup", "rm", "offsite", strings.Replace(first, "@", "-tpm@", 1))
	n.refuses("--without web-tpm", "vm", "restore", "offsite", first, "x")
	if table := n.ok("vm", "backup", "ls", "offsite", "web"); !strings.Contains(table, "lacks web-tpm@") {
		t.Errorf("backups:\n%s", table)
	}
	n.ok("vm", "backup", "rm", "offsite", first)
	if vms, volumes := n.ok("vm", "backup", "ls", repo), n.ok("backup", "ls", repo); strings.Count(vms, "web@") != 1 || strings.Count(volumes, "complete") != 5 {
		t.Errorf("left:\n%s\n%s", vms, volumes)
	}
}

// TPM 2.0 commands for an index of four bytes in non-volatile memory, with the owner's empty password.
const (
	tpmPassword = "00000009" + "40000009" + "0000" + "00" + "0000"
	tpmDefine   = "0000012a" + "40000001" + tpmPassword + "0000" + "000e" + "01500000" + "000b" + "00020002" + "0000" + "0004"
	tpmWrite    = "00000137" + "40000001" + "01500000" + tpmPassword + "0004%x" + "0000"
	tpmRead     = "0000014e" + "40000001" + "01500000" + tpmPassword + "0004" + "0000"
)

// tpm sends a command to the guest's TPM, and returns the reply after its header.
func (g *vmGuest) tpm(command string) string {
	g.t.Helper()
	var escaped strings.Builder
	for command = fmt.Sprintf("8002%08x%s", 6+len(command)/2, command); command != ""; command = command[2:] {
		escaped.WriteString(`\x` + command[:2])
	}
	out := g.sh("printf '"+escaped.String()+"' >/ask", "(exec 3<>/dev/tpm0; dd if=/ask bs=4096 >&3; dd bs=4096 count=1 <&3) 2>/dev/null | od -An -v -tx1")
	reply, err := hex.DecodeString(strings.Join(strings.Fields(out), ""))
	if err != nil || len(reply) < 10 || string(reply[6:10]) != "\x00\x00\x00\x00" {
		g.t.Fatalf("the TPM replies %q, %v", out, err)
	}
	return string(reply[10:])
}

// store puts a word of four letters into the guest's TPM, and into a file that it does not sync.
func (g *vmGuest) store(word string) {
	g.t.Helper()
	g.sh("echo " + word + " >/mnt/word")
	g.tpm(fmt.Sprintf(tpmWrite, word))
}

// wantStored requires a guest that has just booted to have a word in its TPM and in its file.
func (g *vmGuest) wantStored(word string) {
	g.t.Helper()
	if file, tpm := g.sh("mount /dev/vda /mnt", "cat /mnt/word"), g.tpm(tpmRead); file != word || !strings.Contains(tpm, word) {
		g.t.Errorf("VM %s has %q on its disk and %q in its TPM, not %s", g.name, file, tpm, word)
	}
}

// A running guest with UEFI, a TPM and an encrypted disk is rolled back, and restored in a new cluster.
// Its file is only in its page cache, so it survives only if the guest agent's freeze has worked.
func TestLongVMWithUEFIAndTPMComesBack(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "swtpm")
	if _, err := os.Stat(ovmfDir); err != nil {
		testenv.Missing(t, "UEFI firmware (%v)", err)
	}
	boot := guestImage(t, guest.Config{Storage: true})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	start := func(n *localCluster) *vmGuest {
		t.Cleanup(func() { n.cairn("vm", "stop", "m", "--force") }) // QEMU would outlive the cluster
		n.ok("vm", "start", "m")
		return &vmGuest{n, ctx, "m"}
	}
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "v", "--size", "320M", "--encrypt")
	n.ok(append([]string{"vm", "create", "m", "--volume", "v", "--firmware", "uefi", "--tpm"}, boot.CreateFlags(384<<20)...)...)
	g := start(n)
	g.sh("ip link set lo up; ip addr add 192.0.2.7/32 dev lo", "mkfs.xfs -q /dev/vda", "mount /dev/vda /mnt",
		`mkdir -p /var/run; qemu-ga -d -m virtio-serial -p /dev/$(basename $(dirname $(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name))) -f /tmp/ga.pid -t /tmp -l /tmp/ga.log`)
	until(t, "the guest agent answers", func() bool { return len(g.show().IPs) > 0 })
	g.tpm(tpmDefine)
	g.store("aaaa")
	if snap := decodeJSON[admin.VMSnapshot](t, n.ok("vm", "snapshot", "m@a", "-o", "json")); !snap.Frozen {
		t.Errorf("the guest was not frozen: %+v", snap)
	}
	variables := n.image("m-uefi@a")
	if blank, err := os.ReadFile(filepath.Join(ovmfDir, "OVMF_VARS_4M.fd")); err != nil || string(blank) == string(variables) || !strings.Contains(string(variables), "B\x00o\x00o\x00t\x00") {
		t.Errorf("the snapshot lacks the variables that the firmware has set (%v)", err)
	}
	g.store("bbbb") // this would wait if the guest were still frozen
	repo := filepath.Join(filepath.Dir(n.dir), "repo")
	n.ok("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt")
	name := strings.TrimSpace(n.ok("vm", "backup", "m", "offsite"))
	variables = n.image(strings.Replace(name, "@", "-uefi@backup-", 1))

	n.ok("vm", "pause", "m")
	if snap := decodeJSON[admin.VMSnapshot](t, n.ok("vm", "snapshot", "m@paused", "-o", "json")); snap.Frozen {
		t.Errorf("a paused guest was frozen: %+v", snap)
	}
	n.refuses("--restart", "vm", "rollback", "m@a")
	n.ok("vm", "rollback", "m@a", "--restart")
	g.wantStored("aaaa")
	n.ok("vm", "stop", "m", "--force")
	n.kill()

	n = startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt")
	n.ok("vm", "restore", "offsite", "m")
	for _, volume := range []string{"v", "m-uefi", "m-tpm"} {
		if v := decodeJSON[health.Volume](t, n.ok("volume", "show", volume, "-o", "json")); v.Key == "" {
			t.Errorf("%s is restored unencrypted", volume)
		}
	}
	if string(n.image("m-uefi")) != string(variables) {
		t.Error("the restored UEFI variables differ")
	}
	start(n).wantStored("bbbb")
}
