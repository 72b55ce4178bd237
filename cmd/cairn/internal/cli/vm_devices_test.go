package cli

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

// drivesOf describes a VM's CD-ROM drives.
func drivesOf(vm admin.VM) string { return fmt.Sprint(vm.CDROMs) }

// A stopped VM's drives, buses, NIC models, boot order and profile can be changed, and copies of the VM
// have them too.
func TestGuestDevicesOfAStoppedVM(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.goldenImage("setup")
	n.ok("volume", "create", "c", "--size", "1M")
	create := []string{"vm", "create", "win", "--volume", "c", "--cdrom", "setup", "--nic", "bridge=br0,model=e1000e"}
	for says, flags := range map[string]string{
		"not a valid bus":          "--bus ide",
		"not a valid time zone":    "--timezone Mars/Olympus",
		"not a valid profile":      "--profile dos",
		"cannot boot from":         "--boot nic1",
		"both SATA and vhost-user": "--bus sata --transport vhost-user",
		"more than 6":              "--bus sata" + strings.Repeat(" --cdrom -", 5),
	} {
		if n.refuses(says, append(create, strings.Fields(flags)...)...); n.volumes() != "[c setup]" {
			t.Fatalf("%s leaves %s", flags, n.volumes())
		}
	}
	win := n.vmJSON(append(create, strings.Fields("--cdrom setup --cdrom - --bus sata --boot win-cdrom,nic0 --profile windows --timezone Europe/Paris")...)...)
	if got := drivesOf(win); got != "[{cdrom0 win-cdrom} {cdrom1 win-cdrom1} {cdrom2 }]" {
		t.Errorf("its drives: %s", got)
	}

	n.refuses("choose one of cdrom0, cdrom1, cdrom2", "vm", "cdrom", "eject", "win")
	n.refuses("no CD-ROM drive cdrom7", "vm", "cdrom", "insert", "win", "setup", "--drive", "cdrom7")
	for range 2 {
		n.ok("vm", "cdrom", "eject", "win", "--drive", "cdrom0")
	}
	n.ok("vm", "cdrom", "insert", "win", "setup", "--drive", "cdrom3")
	n.ok("vm", "snapshot", "win@a")
	repo := filepath.Join(filepath.Dir(n.dir), "repo")
	n.ok("vm", "backup", "win", repo)

	n.ok("vm", "disk", "set", "win", "c", "--bus", "virtio")
	n.ok("vm", "nic", "set", "win", "nic0", "--allow", "icmp")
	n.ok("vm", "nic", "set", "win", "nic0", "--model", "virtio")
	n.ok("vm", "set", "win", "--cdrom", "-", "--boot", "cdrom0")
	if vm := n.vmJSON("vm", "show", "win"); drivesOf(vm) != "[{cdrom0 }]" || len(vm.SATADisks) > 0 || vm.NICs[0].Model != "" || len(vm.NICs[0].Allow) != 1 || vm.GenerationID != win.GenerationID {
		t.Errorf("changed to %+v", vm)
	}

	generations := []string{"", win.GenerationID}
	for _, args := range [][]string{{"rollback", "win@a"}, {"clone", "win", "twin"}, {"restore", repo, "win", "copy"}, {"undelete", "twin"}} {
		if args[0] == "undelete" {
			n.ok("vm", "rm", "twin")
		}
		vm := n.vmJSON(append([]string{"vm"}, args...)...)
		got := fmt.Sprintln(drivesOf(vm), vm.SATADisks, vm.Boot, vm.NICs[0].Model, vm.Profile, vm.Timezone)
		want := fmt.Sprintf("[{cdrom0 } {cdrom1 %s-cdrom1} {cdrom2 } {cdrom3 %[1]s-cdrom3}] [%s] [cdrom0 nic0] e1000e windows Europe/Paris\n", vm.Name, vm.Disks[0])
		if got != want || slices.Contains(generations, vm.GenerationID) {
			t.Errorf("after vm %s: %swant %sgeneration ID %s, earlier %s", args[0], got, want, vm.GenerationID, generations)
		}
		generations = append(generations, vm.GenerationID)
	}
}
