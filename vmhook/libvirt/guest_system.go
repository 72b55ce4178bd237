// This file exports the settings that adapt a VM to its guest system.

package libvirt

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// hypervXML returns the enlightenments of a VM with the Windows profile.
func hypervXML(vm *pb.VM) string {
	if vm.Profile != state.ProfileWindows {
		return ""
	}
	text := "<hyperv><spinlocks state='on' retries='8191'/>"
	for _, name := range []string{"relaxed", "vapic", "vpindex", "runtime", "synic", "stimer", "reset", "tlbflush", "ipi"} {
		text += fmt.Sprintf("<%s state='on'/>", name)
	}
	return text + "</hyperv>"
}

// clockXML returns the lines for a VM's clock and generation ID.
func clockXML(vm *pb.VM) (text string) {
	offset, timers := "offset='utc'", ""
	if vm.Timezone != "" {
		offset = fmt.Sprintf("offset='timezone' timezone='%s'", attribute(vm.Timezone))
	}
	if vm.Profile == state.ProfileWindows {
		text = fmt.Sprintf("  <genid>%s</genid>\n", attribute(vm.GenerationId))
		timers = "<timer name='rtc' tickpolicy='catchup'/><timer name='hpet' present='no'/><timer name='hypervclock' present='yes'/>"
	} else if vm.Timezone == "" {
		return ""
	}
	return text + fmt.Sprintf("  <clock %s>%s</clock>\n", offset, timers)
}

// bootXML returns a device's place in the boot order: that of the first of its names there, or else
// the given one among the other devices. A negative one leaves it out.
func bootXML(vm *pb.VM, otherwise int, names ...string) string {
	at := slices.IndexFunc(vm.Boot, func(entry string) bool { return slices.Contains(names, entry) })
	if at < 0 && otherwise >= 0 {
		at = len(vm.Boot) + otherwise
	}
	if at < 0 || vm.Kernel != "" {
		return ""
	}
	return fmt.Sprintf("<boot order='%d'/>", 1+at)
}

// driveBootXML is bootXML for a CD-ROM drive, which by default comes after all disks.
func driveBootXML(vm *pb.VM, drive *pb.SATADevice) string {
	n := slices.Index(state.Drives(vm), drive)
	return bootXML(vm, len(state.VolumesOf(vm))+n, drive.Volume, state.BootDevice+state.DriveName(n))
}

// sataAddress returns the address of a SATA device.
func sataAddress(d *pb.SATADevice) string {
	return fmt.Sprintf("<address type='drive' controller='0' bus='0' target='0' unit='%d'/>", d.Port)
}
