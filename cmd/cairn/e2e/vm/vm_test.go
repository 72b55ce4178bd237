package vm_test

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/vm"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// typeOnConsole types text into `cairn vm console`, waits for the output until, and disconnects.
func typeOnConsole(g *testkit.Guest, text, until string) {
	g.T.Helper()
	cmd := exec.CommandContext(g.Ctx, testkit.Binary(g.T), "vm", "console", g.Name, "--dir", g.Dir)
	in, err := cmd.StdinPipe()
	if err != nil {
		g.T.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		g.T.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		g.T.Fatal(err)
	}
	if _, err := io.WriteString(in, text); err != nil {
		g.T.Fatal(err)
	}
	said, buf := "", make([]byte, 4096)
	for !strings.Contains(said, until) {
		n, err := out.Read(buf)
		if said += string(buf[:n]); err != nil {
			g.T.Fatalf("the console ends: %v; it has said %q", err, said)
		}
	}
	g.Refuses("in use by", "vm", "console", g.Name)
	if _, err := in.Write([]byte{vm.EscapeKey}); err != nil {
		g.T.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		g.T.Errorf("leaving the console: %v", err)
	}
}

// The console, logs and QEMU state of a VM are available through its host, without direct access to
// its files or sockets.
func TestLongVMConsoleLogsAndQEMUState(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	g := testkit.BootVM(t, 2)
	g.Sh("grep -q 0x25ab /sys/bus/pci/devices/*/device", "grep -q 0x0005 /sys/bus/virtio/devices/*/device") // the watchdog and the balloon
	typeOnConsole(g, "\necho answer-$((6*7))\n", "answer-42")
	if out := g.OK("vm", "logs", "m"); !strings.Contains(out, "answer-42") {
		t.Errorf("the log has nothing of the console: %q", out)
	}
	q := testkit.Decode[vmops.VM](t, g.OK("vm", "show", "m", "--qemu", "-o", "json")).QEMU
	if !strings.Contains(strings.Join(q.Command, " "), "guest=m") || !strings.Contains(string(q.Says["query-status"]), "running") {
		t.Errorf("its QEMU: %+v", q)
	}
	if table := g.OK("vm", "show", "m", "--qemu"); !strings.Contains(table, "query-block") {
		t.Errorf("the table lacks what QEMU says:\n%s", table)
	}

	if out := g.OK("vm", "xml", "m", "--libvirt", "9.0.0"); !strings.Contains(out, "host-1/nbd.sock") || !strings.Contains(out, "<kernel>") {
		t.Errorf("for libvirt it is:\n%s", out)
	}

	g.Move("host-2")
	if out := g.OK("vm", "logs", "m"); !strings.Contains(out, "answer-42") {
		t.Errorf("the log has not moved with the VM: %q", out)
	}
	g.OK("vm", "stop", "m", "--force")
	if out := g.OK("vm", "logs", "m"); !strings.Contains(out, "answer-42") {
		t.Errorf("a stopped VM has no log: %q", out)
	}
	g.OK("vm", "start", "m", "--host", "host-2")
	if out := g.OK("vm", "logs", "m", "--previous"); !strings.Contains(out, "answer-42") {
		t.Errorf("the last run has no log: %q", out)
	}
	g.OK("vm", "logs", "m", "--qemu")
}

// Disks can be added to and removed from a running VM, which can then migrate. Changes that cannot
// be applied live are reported as needing a restart.
func TestLongVMHotplugAndSet(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	g := testkit.BootVM(t, 2)
	g.OK("volume", "create", "data", "--size", "16M", "--replicas", "1")
	g.OK("volume", "create", "other", "--size", "16M", "--replicas", "1")
	g.Sh("true")
	g.OK("vm", "disk", "add", "m", "data")
	g.Sh("while ! grep -q data /sys/block/vdb/serial; do usleep 10000; done; echo hello > /dev/vdb")
	g.Refuses("disk of VM m", "volume", "detach", "data")
	g.Refuses("add --force", "vm", "disk", "rm", "m", "data") // it has no agent
	g.OK("vm", "disk", "rm", "m", "data", "--force")
	g.Sh("! [ -e /sys/block/vdb ]")
	if v := testkit.Decode[health.Volume](t, g.OK("volume", "show", "data", "-o", "json")); v.Holder != "" {
		t.Errorf("a disk that was taken away is still attached on %s", v.Holder)
	}
	g.Refuses("not a disk of VM m", "vm", "disk", "rm", "m", "data")
	g.Refuses("cannot be removed", "vm", "disk", "rm", "m", "v")

	g.OK("vm", "disk", "add", "m", "other")
	g.OK("vm", "disk", "add", "m", "data")
	if r := g.Cairn("vm", "set", "m", "--memory", "256M", "--priority", "5", "--label", "host=host-2", "--restart", "never"); r.Status != 0 || !strings.Contains(r.Err, "must be stopped and started to get 256 MiB of memory") {
		t.Errorf("set: %+v", r)
	}
	g.Refuses("nothing to change", "vm", "set", "m")
	if vm := g.Show(); vm.Priority != 5 || vm.Restart != "never" || vm.Memory != 256<<20 || fmt.Sprint(vm.Disks) != "[v other data]" {
		t.Errorf("after set it is %+v", vm)
	}
	g.OK("vm", "disk", "rm", "m", "other", "--force") // leaves a gap in the slots, which the migration must preserve
	g.Move("host-2")
	if vm := g.Show(); vm.Host != "host-2" || !strings.Contains(vm.Reason, "live-migrated") {
		t.Fatalf("a VM that was changed does not move live: %+v", vm)
	}
	if is := g.Sh("head -c 5 /dev/disk/by-id/virtio-data 2>/dev/null || head -c 5 /dev/vdc"); is != "hello" {
		t.Errorf("the disk holds %q", is)
	}
	g.OK("vm", "disk", "rm", "m", "data", "--force")
}

// With a guest agent, cairn shows the guest's addresses, freezes and thaws its file systems for a
// snapshot, and sets its clock after a pause.
func TestLongVMGuestAgent(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	g := testkit.BootVM(t, 1)
	g.Sh("ip link set lo up; ip addr add 192.0.2.7/32 dev lo",
		"mkfs.ext4 -q -F /dev/vda && mount /dev/vda /mnt")
	if taken := testkit.Decode[volumeops.Taken](t, g.OK("volume", "snapshot", "v", "--name", "before", "-o", "json")); len(taken.Frozen) != 0 || !strings.Contains(taken.NotFrozen["m"], "qemu-guest-agent") {
		t.Errorf("without an agent %v stood still", taken.Frozen)
	}
	g.Sh(`mkdir -p /run /var/run; qemu-ga -d -m virtio-serial -p /dev/$(basename $(dirname $(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name))) -f /tmp/ga.pid -t /tmp -l /tmp/ga.log`)
	testkit.Until(t, "the agent is there", func() bool { return fmt.Sprint(g.Show().IPs) == "[192.0.2.7]" })

	inside := func(timeout, shell string) []string {
		return []string{"vm", "exec", "m", "--timeout", timeout, "--dir", g.Dir, "--", "sh", "-c", shell}
	}
	if r := g.Cairn(inside("1m", "echo here; echo there >&2")...); r.Status != 0 || strings.TrimSpace(r.Out) != "here" || strings.TrimSpace(r.Err) != "there" {
		t.Errorf("a program in the guest: %+v", r)
	}
	g.Refuses("with status 3", inside("1m", "exit 3")...)
	g.Refuses("is still running", inside("1ms", "sleep 600")...)

	g.Sh("echo unsynced > /mnt/file")
	if taken := testkit.Decode[volumeops.Taken](t, g.OK("volume", "snapshot", "v", "--name", "now", "-o", "json")); fmt.Sprint(taken.Frozen) != "[m]" {
		t.Errorf("the VM that uses it did not stand still: %+v", taken)
	}
	g.Sh("echo more > /mnt/file; sync") // the file system is thawed
	g.OK("volume", "clone", "v@now", "c")
	if img := g.Image("c"); !bytes.Contains(img, []byte("unsynced\n")) {
		t.Error("what the guest had not written yet is not in the snapshot")
	}

	g.OK("volume", "create", "data", "--size", "16M", "--replicas", "1")
	g.OK("vm", "disk", "add", "m", "data")
	g.Sh("while ! [ -e /dev/vdb ]; do usleep 10000; done; mkdir -p /data && mkfs.ext4 -q -F /dev/vdb && mount /dev/vdb /data")
	g.Refuses("is mounted at /data", "vm", "disk", "rm", "m", "data")
	g.Sh("umount /data")
	g.OK("vm", "disk", "rm", "m", "data")

	if runtime.NumCPU() > 1 {
		g.OK("vm", "set", "m", "--cpus", "2")
		if n := g.Sh("nproc"); n != "2" {
			t.Errorf("the guest uses %s processors", n)
		}
	}

	g.Sh("date -s '2001-02-03 04:05:06'")
	g.OK("vm", "pause", "m")
	g.OK("vm", "resume", "m")
	testkit.Until(t, "the clock is set", func() bool { return g.Sh("date +%Y") != "2001" })
	is, err := strconv.ParseInt(g.Sh("date +%s"), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	off := time.Since(time.Unix(is, 0))
	if off.Abs() > time.Minute { // the machine may be busy
		t.Errorf("the guest's clock is off by %v", off)
	}
}

// A VM with UEFI and a display boots, live-migrates and keeps its UEFI variables.
func TestLongVMWithUEFIAndDisplay(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testenv.Programs(t, testkit.OVMFDir)
	g := testkit.BootVM(t, 2, "--firmware", "uefi", "--display", "vnc")
	g.Sh("[ -d /sys/firmware/efi ]")
	g.Move("host-2")
	g.Sh("[ -d /sys/firmware/efi ]")
	if vm := g.Show(); vm.Host != "host-2" || !strings.Contains(vm.Reason, "live-migrated") {
		t.Errorf("it does not move live: %+v", vm)
	}

	cmd := exec.CommandContext(g.Ctx, testkit.Binary(t), "vm", "display", "m", "--dir", g.Dir)
	says, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(says).ReadString('\n')
	addr, _, _ := strings.Cut(strings.TrimPrefix(line, "open vnc://"), " ")
	if err != nil {
		t.Fatalf("%q: %v", line, err)
	}
	for range 2 { // concurrent viewers
		viewer, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = viewer.Close() }()
		greeting := make([]byte, 4)
		if _, err := io.ReadFull(viewer, greeting); err != nil || string(greeting) != "RFB " {
			t.Errorf("a viewer is greeted with %q, %v", greeting, err)
		}
	}
	if err := cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("Ctrl-C: %v", err)
	}

	g.OK("vm", "stop", "m", "--force")
	bootOrder := utf16.Encode([]rune("BootOrder"))
	want := make([]byte, 0, 2*len(bootOrder))
	for _, c := range bootOrder {
		want = binary.LittleEndian.AppendUint16(want, c)
	}
	if !bytes.Contains(g.Image("m-uefi"), want) {
		t.Error("its UEFI has not written down in which order it boots")
	}
	g.Refuses("cannot be removed", "vm", "disk", "rm", "m", "m-uefi")
	g.OK("vm", "set", "m", "--storage-network", "red")
	g.Refuses("red", "vm", "start", "m", "--queue=false")
	g.OK("vm", "rm", "m")
	if is := g.Volumes(); is != "[v]" {
		t.Errorf("without the VM there are %s", is)
	}
}

// TPM state migrates with the VM and is stored in the TPM's volume.
func TestLongVMTPMSurvivesMigration(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testenv.Programs(t, "swtpm")
	g := testkit.BootVM(t, 2, "--tpm")
	// define sends TPM2_NV_DefineSpace for an index with a 6-byte password and returns the response
	// code.
	define := func(index int, password string) string {
		return g.Sh(fmt.Sprintf("echo 8002000000330000012a40000001000000094000000900000000000006%x000e015000%02x000b0006000600000008 | xxd -r -p >/tmp/ask", password, index),
			"exec 3<>/dev/tpm0; dd if=/tmp/ask >&3 2>/dev/null; dd count=1 <&3 2>/dev/null | xxd -p | cut -c13-20")
	}
	const done, there = "00000000", "0000014c"
	if is := define(1, "before"); is != done {
		t.Fatalf("the TPM answers %q", is)
	}
	g.Move("host-2")
	if old, next := define(1, "before"), define(2, "behind"); old != there || next != done {
		t.Errorf("after the move the TPM answers %q for what it had, and %q for more", old, next)
	}
	g.OK("vm", "stop", "m", "--force")
	if !bytes.Contains(g.Image("m-tpm"), []byte("behind")) {
		t.Error("its volume lacks the TPM's last change")
	}
	g.Refuses("--delete-tpm", "vm", "rm", "m")
	g.OK("vm", "rm", "m", "--delete-tpm")
	if is := g.Volumes(); is != "[v]" {
		t.Errorf("without the VM there are %s", is)
	}
}
