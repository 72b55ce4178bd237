package vm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// drivesOf describes a VM's CD-ROM drives.
func drivesOf(vm vmops.VM) string {
	var drives []string
	for _, d := range vm.CDROMs {
		drives = append(drives, "{"+d.Name+" "+d.Volume+"}")
	}
	return fmt.Sprint(drives)
}

// A stopped VM's drives, buses, NIC models, boot order and profile can be changed, and copies of the VM
// have them too.
func TestGuestDevicesOfAStoppedVM(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.GoldenImage("setup")
	n.OK("volume", "create", "c", "--size", "1M")
	create := []string{"vm", "create", "win", "--volume", "c", "--cdrom", "setup", "--nic", "bridge=br0,model=e1000e"}
	for says, flags := range map[string]string{
		"not a valid bus":          "--bus ide",
		"not a valid time zone":    "--timezone Mars/Olympus",
		"not a valid profile":      "--profile dos",
		"cannot boot from":         "--boot nic1",
		"both SATA and vhost-user": "--bus sata --transport vhost-user",
		"more than 6":              "--bus sata" + strings.Repeat(" --cdrom -", 5),
	} {
		if n.Refuses(says, append(create, strings.Fields(flags)...)...); n.Volumes() != "[c setup]" {
			t.Fatalf("%s leaves %s", flags, n.Volumes())
		}
	}
	win := vmJSON(n, append(create, strings.Fields("--cdrom setup --cdrom - --bus sata --boot win-cdrom,nic0 --profile windows --timezone Europe/Paris")...)...)
	if got := drivesOf(win); got != "[{cdrom0 win-cdrom} {cdrom1 win-cdrom1} {cdrom2 }]" {
		t.Errorf("its drives: %s", got)
	}

	n.Refuses("choose one of cdrom0, cdrom1, cdrom2", "vm", "cdrom", "eject", "win")
	n.Refuses("no CD-ROM drive cdrom7", "vm", "cdrom", "insert", "win", "setup", "--drive", "cdrom7")
	for range 2 {
		n.OK("vm", "cdrom", "eject", "win", "--drive", "cdrom0")
	}
	n.OK("vm", "cdrom", "insert", "win", "setup", "--drive", "cdrom3")
	n.OK("vm", "snapshot", "win@a")
	repo := n.Beside("repo")
	n.OK("vm", "backup", "win", repo)

	n.OK("vm", "disk", "set", "win", "c", "--bus", "virtio")
	n.OK("vm", "nic", "set", "win", "nic0", "--allow", "icmp")
	n.OK("vm", "nic", "set", "win", "nic0", "--model", "virtio")
	n.OK("vm", "set", "win", "--cdrom", "-", "--boot", "cdrom0")
	if vm := vmJSON(n, "vm", "show", "win"); drivesOf(vm) != "[{cdrom0 }]" || len(vm.SATADisks) > 0 || vm.NICs[0].Model != "" || len(vm.NICs[0].Allow) != 1 || vm.GenerationID != win.GenerationID {
		t.Errorf("changed to %+v", vm)
	}

	generations := []string{"", win.GenerationID}
	for _, args := range [][]string{{"rollback", "win@a"}, {"clone", "win", "twin"}, {"restore", repo, "win", "copy"}, {"undelete", "twin"}} {
		if args[0] == "undelete" {
			n.OK("vm", "rm", "twin")
		}
		vm := vmJSON(n, append([]string{"vm"}, args...)...)
		got := fmt.Sprintln(drivesOf(vm), vm.SATADisks, vm.Boot, vm.NICs[0].Model, vm.Profile, vm.Timezone)
		want := fmt.Sprintf("[{cdrom0 } {cdrom1 %s-cdrom1} {cdrom2 } {cdrom3 %[1]s-cdrom3}] [%s] [cdrom0 nic0] e1000e windows Europe/Paris\n", vm.Name, vm.Disks[0])
		if got != want || slices.Contains(generations, vm.GenerationID) {
			t.Errorf("after vm %s: %swant %sgeneration ID %s, earlier %s", args[0], got, want, vm.GenerationID, generations)
		}
		generations = append(generations, vm.GenerationID)
	}
}
