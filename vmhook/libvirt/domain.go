// This file exports a cairn VM as a libvirt domain definition.

package libvirt

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// Domain converts a cairn VM to a libvirt domain whose disks are served from a host's socket. The
// result lacks lists what the VM has and the domain will not.
func Domain(vm *pb.VM, socket string, v Version) (text string, lacks []string, err error) {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	line("<domain type='kvm'>\n  <name>%s</name>\n  <memory unit='KiB'>%d</memory>\n  <vcpu>%d</vcpu>", attribute(vm.Name), vm.MemoryBytes>>10, vm.Cpus)
	b.WriteString(osXML(vm))
	hardware, lacks := hardwareXML(vm.Hardware, v)
	line("  <features><acpi/>%s</features>\n%s\n  <devices>", map[string]string{"uefi-secure": "<smm state='on'/>"}[vm.Firmware], hardware)
	var disks, discs byte
	for i, name := range append([]string{vm.Volume}, vm.Disks...) {
		more := ""
		if at := slices.Index(vm.Boot, name); vm.Kernel == "" {
			if at < 0 {
				at = len(vm.Boot) + i
			}
			more = fmt.Sprintf("<boot order='%d'/>", 1+at)
		}
		disk, device := Disk{Export: name, Socket: socket, Target: "vd" + string(rune('a'+disks))}, "disk"
		switch vm.Roles[name] {
		case "firmware":
			lacks = append(lacks, "its UEFI variables")
			continue
		case "tpm":
			lacks = append(lacks, "the keys in its TPM")
			line("    <tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>")
			continue
		case "cdrom", "seed":
			disk.Target, device, more = "sd"+string(rune('a'+discs)), "cdrom", more+"<readonly/>"
			discs++
		default:
			more += fmt.Sprintf("<serial>%s</serial>", attribute(name[:min(len(name), 20)]))
			disks++
		}
		text, err := disk.element(v, device, "  "+more+"\n")
		if err != nil {
			return "", nil, err
		}
		line("    %s", strings.ReplaceAll(text, "\n", "\n    "))
	}
	if discs > 0 {
		line("    <controller type='scsi' model='virtio-scsi'/>")
	}
	for _, card := range vm.Nics {
		line("    %s", cardXML(card))
	}
	if len(vm.Nics) > 0 {
		lacks = append(lacks, "the addresses, firewall rules and forwarded ports of its NICs")
	}
	if vm.Display != "" {
		line("    <graphics type='vnc' autoport='yes'/>\n    <video><model type='vga'/></video>")
	}
	line(`    <serial type='pty'/>
    <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
    <rng model='virtio'><backend model='builtin'/></rng>
    <watchdog model='i6300esb'/>
  </devices>
</domain>`)
	return b.String(), lacks, nil
}

func osXML(vm *pb.VM) string {
	const efi = "<os firmware='efi'>\n    <firmware><feature enabled='%[1]s' name='secure-boot'/><feature enabled='%[1]s' name='enrolled-keys'/></firmware>"
	text := map[string]string{"": "<os>", "uefi": fmt.Sprintf(efi, "no"), "uefi-secure": fmt.Sprintf(efi, "yes")}[vm.Firmware]
	text += fmt.Sprintf("\n    <type arch='x86_64' machine='%s'>hvm</type>", attribute(cmp.Or(vm.GetHardware().GetMachineType(), "q35")))
	for _, x := range [][2]string{{"kernel", vm.Kernel}, {"initrd", vm.Initrd}, {"cmdline", vm.Append}} {
		if x[1] != "" {
			text += fmt.Sprintf("\n    <%[1]s>%[2]s</%[1]s>", x[0], attribute(x[1]))
		}
	}
	return "  " + text + "\n  </os>\n"
}

func cardXML(card *pb.NIC) string {
	kind, way := "user", ""
	if !strings.HasPrefix(card.Bridge, ":") {
		kind, way = "bridge", fmt.Sprintf("<source bridge='%s'/>", attribute(card.Bridge))
	}
	if card.Vlan != 0 {
		way += fmt.Sprintf("<vlan><tag id='%d'/></vlan>", card.Vlan)
	}
	return fmt.Sprintf("<interface type='%s'>%s<mac address='%s'/><model type='virtio'/></interface>", kind, way, attribute(card.Mac))
}
