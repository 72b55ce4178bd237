package vm_test

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/linux"
)

// bootProgram returns machine code that prints text on the serial port and halts. Its instructions
// mean the same in real mode and in long mode.
func bootProgram(text string) []byte {
	code := []byte{0xb6, 0x03, 0xb2, 0xf8} // mov dh, 3; mov dl, 0xf8
	for _, c := range []byte(text + "\r\n") {
		code = append(code, 0xb0, c, 0xee) // mov al, c; out dx, al
	}
	return append(code, 0xf4, 0xeb, 0xfd) // hlt; jmp to it
}

// efiApplication wraps position-independent code in a PE32+ image with one section.
func efiApplication(code []byte) []byte {
	const pe, optional, section, size = 0x40, 0x58, 0x148, 0x1000
	image := make([]byte, 2*size)
	copy(image, "MZ")
	copy(image[pe:], "PE\x00\x00")
	copy(image[section:], ".text")
	copy(image[size:], code)
	for at, value := range map[int]uint16{
		pe + 4: 0x8664, pe + 6: 1, pe + 20: section - optional, pe + 22: 0x22, // x86-64, sections, header size, executable
		optional: 0x20b, optional + 68: 10, // PE32+, EFI application
	} {
		binary.LittleEndian.PutUint16(image[at:], value)
	}
	for at, value := range map[int]uint32{
		0x3c: pe, optional + 16: size, optional + 32: size, optional + 36: size, // entry point and alignments
		optional + 56: 2 * size, optional + 60: size, optional + 108: 16, // image size, header size, data directories
		section + 8: size, section + 12: size, section + 16: size, section + 20: size, section + 36: 0x60000020, // size and place in memory and file, code
	} {
		binary.LittleEndian.PutUint32(image[at:], value)
	}
	return image
}

// serveBootFiles runs a DHCP and TFTP server on br0, which gives each firmware its own program.
func serveBootFiles(t *testing.T) {
	t.Helper()
	files := t.TempDir()
	for name, content := range map[string][]byte{"bios": bootProgram("booted bios"), "uefi": efiApplication(bootProgram("booted uefi")),
		"own-bios": bootProgram("booted own-bios"), "own-uefi": efiApplication(bootProgram("booted own-uefi"))} {
		if err := os.WriteFile(filepath.Join(files, name), content, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	testkit.Tool(t, "ip", "addr", "add", "10.0.5.1/24", "dev", "br0")
	var log strings.Builder
	server := exec.Command("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--port=0", "--interface=br0", "--leasefile-ro", "--no-ping", "--dhcp-range=10.0.5.200,10.0.5.250",
		"--enable-tftp", "--tftp-root="+files, "--dhcp-match=set:bios,option:client-arch,0", "--dhcp-boot=tag:bios,bios", "--dhcp-boot=tag:!bios,uefi")
	server.Stderr, server.SysProcAttr = &log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(server.Process.Kill(), server.Wait()); t.Failed() {
			t.Logf("dnsmasq (%v):\n%s", err, log.String())
		}
	})
}

// awaitConsole waits until a VM's console has shown text.
func awaitConsole(n *testkit.Cluster, vm, text string) {
	n.T.Helper()
	ctx, cancel := context.WithTimeout(n.T.Context(), 5*time.Minute)
	defer cancel()
	for file := vmJSON(n, "vm", "show", vm).Log; ; {
		shown, err := os.ReadFile(file)
		if strings.Contains(string(shown), text) {
			return
		}
		if err = errors.Join(err, linux.Sleep(ctx, 200*time.Millisecond)); err != nil {
			n.T.Fatalf("the console does not show %q (%v):\n%s", text, err, shown)
		}
	}
}

// bootCase is the settings of a NIC, and the program that it boots.
type bootCase struct{ nic, want string }

func TestLongNetworkBootWithBIOS(t *testing.T) {
	networkBoot(t, "", []bootCase{{"ip=none", "bios"}, {"ip=none,model=e1000e", "bios"}, {"boot-file=tftp://10.0.5.1/own-bios,allow=udp:1024-65535@10.0.5.1", "own-bios"}})
}

func TestLongNetworkBootWithUEFI(t *testing.T) {
	if _, err := os.Stat(testkit.OVMFDir); err != nil {
		testenv.Missing(t, "UEFI firmware (%v)", err)
	}
	networkBoot(t, "uefi", []bootCase{{"ip=none", "uefi"}, {"ip=none,model=e1000e", "uefi"}, {"boot-file=tftp://10.0.5.1/own-uefi", "own-uefi"}})
}

// networkBoot boots a firmware from both NIC models, with the network's DHCP server or with cairn's replies.
func networkBoot(t *testing.T, firmware string, cases []bootCase) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	testenv.Programs(t, "dnsmasq")
	if !inOwnNetwork(t) {
		return
	}
	serveBootFiles(t)
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "2", "--meta-nodes", "1", "--store-size", "1G", "--bridge", "br0")
	n.OK("vm", "network", "set", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24", "--gateway", "10.0.5.1")
	n.OK("volume", "create", "v", "--size", "1M", "--replicas", "1")
	t.Cleanup(func() { n.Cairn("vm", "stop", "m", "--force") })
	if r := n.Cairn("vm", "create", "m", "--volume", "v", "--nic", "network=lan", "--boot", "nic0"); r.Status != 0 || !strings.Contains(r.Err, "--boot-file") {
		t.Errorf("no warning about a NIC that finds no boot server: %+v", r)
	}
	for _, c := range cases {
		n.OK("vm", "rm", "m", "--now")
		n.OK("vm", "create", "m", "--volume", "v", "--memory", "128M", "--firmware", firmware, "--nic", "network=lan,"+c.nic, "--boot", "nic0")
		n.OK("vm", "start", "m", "--host", "host-1")
		awaitConsole(n, "m", "booted "+c.want)
		t.Logf("booted with %+v", c)
		(&testkit.Guest{Cluster: n, Ctx: t.Context(), Name: "m"}).Move("host-2") // with its boot ROM
		n.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "running" && vm.Host == "host-2" })
		n.OK("vm", "stop", "m", "--force")
	}
}
