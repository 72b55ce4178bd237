package vm_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A VM created from an image gets its own disk and a cloud-init seed, which is removed with the VM.
// A failed creation leaves nothing behind.
func TestVMFromImage(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	img := n.GoldenImage("debian")
	key, user := n.Beside("id.pub"), n.Beside("user")
	const public = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILkpcPVq0mVxu3gTGRSNVT2m2EGO9dJSdtr/vYrSKt6J anna"
	for file, text := range map[string]string{key: public + "\n", user: "#!/bin/sh\necho hello\n"} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	n.OK("vm", "create", "web", "--image", "debian", "--size", "64M", "--ssh-key", key, "--user-data", user, "--hostname", "www",
		"--nic", "bridge=br0,mac=02:00:00:00:00:07,ip=10.0.0.7/24", "--nic", "user")
	if vm := testkit.Decode[vmops.VM](t, n.OK("vm", "show", "web", "-o", "json")); fmt.Sprint(vm.Disks) != "[web web-seed]" {
		t.Errorf("its disks: %v", vm.Disks)
	}
	if disk := n.Image("web"); len(disk) != 64<<20 || !bytes.Equal(disk[:len(img)], img) {
		t.Errorf("its disk of %d bytes does not begin as the image", len(disk))
	}
	n.OK("vm", "create", "db", "--image", "debian", "--volume", "db-root")
	web, db := string(n.Image("web-seed")), string(n.Image("db-seed"))
	for _, text := range []string{`"www"`, public, "echo hello", `instance-id: "web-`, `"macaddress": "02:00:00:00:00:07"`, `"10.0.0.7/24"`, `"dhcp4": true`} {
		if !strings.Contains(web, text) {
			t.Errorf("the seed has no %s", text)
		}
	}
	if !strings.Contains(db, `local-hostname: "db"`) {
		t.Error("the VM's name is not the guest's")
	}

	if table, all := n.OK("volume", "ls"), n.OK("volume", "ls", "--all"); strings.Contains(table, "seed") || strings.Contains(table, "debian") || !strings.Contains(table, "db-root") || !strings.Contains(all, "web-seed") {
		t.Errorf("volumes:\n%s\nand all:\n%s", table, all)
	}
	before := n.Volumes()
	n.Refuses("already exists", "vm", "create", "web", "--image", "debian")
	n.Refuses("too small", "vm", "create", "x", "--image", "debian", "--size", "4M")
	n.Refuses("no volume", "vm", "create", "x", "--image", "debian", "--disk", "nothing")
	n.Refuses("web-seed already exists", "vm", "create", "web-seed", "--image", "debian")
	n.Refuses("there is no image", "vm", "create", "x", "--image", "nothing")
	n.Refuses("is a volume, not an image", "vm", "create", "x", "--image", "db-root")
	n.Refuses("not a valid host name", "vm", "create", "x", "--image", "debian", "--hostname", "my web")
	n.Refuses("not a valid public SSH key", "vm", "create", "x", "--image", "debian", "--ssh-key", user)
	n.Refuses("db-root already exists", "vm", "create", "x", "--volume", "db-root", "--size", "1G")
	n.Refuses("needs a disk", "vm", "create", "x")
	n.Refuses("17 disks", append([]string{"vm", "create", "x", "--image", "debian"}, slices.Repeat([]string{"--disk", "db-root"}, 15)...)...)
	if is := n.Volumes(); is != before {
		t.Errorf("volumes before what failed: %s, after: %s", before, is)
	}
	n.OK("vm", "rm", "web")
	n.OK("vm", "rm", "db")
	if is := n.Volumes(); is != "[db-root debian web]" {
		t.Errorf("without the VMs there are %s", is)
	}
}

// An interrupted `vm create` leaves either a VM with all of its disks or nothing.
func TestVMFromImageInterrupted(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.GoldenImage("debian")
	for i := range 8 {
		cmd := n.StartCommand("vm", "create", "web", "--image", "debian")
		testkit.Until(t, "some of it is made", func() bool { return strings.Count(n.Volumes(), "web") > i%2 })
		if err := cmd.Process.Signal(os.Interrupt); err != nil && !errors.Is(err, os.ErrProcessDone) {
			t.Fatal(err)
		}
		// The signal itself ends only a command that has finished and no longer handles it.
		if err := cmd.Wait(); err == nil || !cmd.ProcessState.Exited() {
			n.OK("vm", "rm", "web")
			n.OK("volume", "rm", "web", "--now")
		}
		if is := n.Volumes(); is != "[debian]" {
			t.Fatalf("interrupted, it leaves %s", is)
		}
	}
}

// A guest finds the seed by its label, as cloud-init does, and mounts it. Its disk starts with the
// image and has the requested size.
func TestLongVMMountsCloudInitSeed(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	boot := testkit.GuestImage(t, guest.Config{Storage: true})
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1")
	img := n.GoldenImage("debian")
	user := n.Beside("user")
	if err := os.WriteFile(user, []byte("#!/bin/sh\necho hello\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	n.OK("vm", "create", "web", "--image", "debian", "--size", "64M", "--user-data", user, "--cdrom", "debian",
		"--memory", fmt.Sprint(guest.MemoryBytes), "--kernel", boot.Kernel, "--initrd", boot.Initrd, "--append", boot.Append)
	t.Cleanup(func() { n.Cairn("vm", "stop", "web", "--force") }) // QEMU would outlive the cluster
	n.OK("vm", "start", "web")
	c, err := guest.Dial(ctx, testkit.Decode[vmops.VM](t, n.OK("vm", "show", "web", "-o", "json")).Console)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	for command, want := range map[string]string{
		"mount -o ro $(blkid -L cidata) /mnt && echo /mnt/*": "/mnt/meta-data /mnt/user-data",
		"blockdev --getsize64 /dev/vda":                      fmt.Sprint(64 << 20),
		"head -c 8388608 /dev/vda | sha256sum":               fmt.Sprintf("%x  -", sha256.Sum256(img)),
	} {
		if is, err := c.Must(ctx, command); err != nil || strings.TrimSpace(is) != want {
			t.Errorf("%s: %q, %v", command, is, err)
		}
	}
	if is, err := c.Must(ctx, "sh /mnt/user-data; grep local-hostname /mnt/meta-data"); err != nil || strings.TrimSpace(is) != "hello\nlocal-hostname: \"web\"" {
		t.Errorf("the seed says %q, %v", is, err)
	}
	for _, disc := range []string{"web-seed", "web-cdrom"} { // the test's kernel has no driver for the second drive
		if says := testkit.Decode[vmops.VM](t, n.OK("vm", "show", "web", "--qemu", "-o", "json")).QEMU.Says["query-block"]; !strings.Contains(string(says), disc) {
			t.Errorf("no drive has %s: %s", disc, says)
		}
	}
	if is, err := c.Must(ctx, "! dd if=/dev/zero of=/dev/sr0 bs=2048 count=1 2>&1"); err != nil {
		t.Errorf("the guest writes to its seed: %q, %v", is, err)
	}
	n.OK("vm", "stop", "web", "--force")
	n.OK("vm", "rm", "web")
	if is := n.Volumes(); is != "[debian web]" {
		t.Errorf("without the VM there are %s", is)
	}
}
