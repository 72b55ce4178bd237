package vm_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Secure Boot rejects a kernel on a disk that plain UEFI starts, because only its distribution has
// signed it. The kernel is not given with --kernel, because the firmware would then fall back to a
// loader that verifies nothing.
func TestLongVMSecureBootRejectsKernel(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	testenv.Programs(t, testkit.OVMFDir, "qemu-img")
	files, image := t.TempDir(), filepath.Join(t.TempDir(), "boot.raw")
	folder := filepath.Join(files, "EFI", "BOOT")
	kernel, err := os.ReadFile(testkit.GuestImage(t, guest.Config{Storage: true}).Kernel)
	if err := errors.Join(err, os.MkdirAll(folder, 0o700), os.WriteFile(filepath.Join(folder, "BOOTX64.EFI"), kernel, 0o600)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "convert", "-O", "raw", "fat:"+files, image).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1")
	for firmware, want := range map[string]string{"uefi": "BdsDxe: starting Boot", "uefi-secure": "Access Denied"} {
		n.OK("volume", "import", firmware, image, "--format", "raw")
		n.OK("vm", "create", firmware, "--volume", firmware, "--memory", "512M", "--firmware", firmware)
		t.Cleanup(func() { n.Cairn("vm", "stop", firmware, "--force") }) // QEMU would outlive the cluster
		n.OK("vm", "start", firmware)
		testkit.Until(t, firmware+" says "+want, func() bool { return strings.Contains(n.OK("vm", "logs", firmware), want) })
		if log := n.OK("vm", "logs", firmware); firmware == "uefi" && strings.Contains(log, "failed to load") {
			t.Errorf("plain UEFI does not start the kernel:\n%s", log)
		}
		n.OK("vm", "stop", firmware, "--force")
	}
}
