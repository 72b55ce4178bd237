// This file exports a cairn VM as a libvirt domain definition.

package libvirt

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Domain converts a cairn VM to a libvirt domain whose disks are served from a host's socket. The
// result lacks lists what the VM has and the domain will not.
func Domain(vm *pb.VM, socket string, v Version) (text string, lacks []string, err error) {
	if vm, err = state.WithDrives(vm); err != nil {
		return "", nil, err
	}
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	line("<domain type='kvm'>\n  <name>%s</name>\n  <memory unit='KiB'>%d</memory>\n  <vcpu>%d</vcpu>", attribute(vm.Name), vm.MemoryBytes>>10, vm.Cpus)
	b.WriteString(osXML(vm) + clockXML(vm))
	hardware, lacks := hardwareXML(vm.Hardware, v)
	line("  <features><acpi/>%s</features>\n%s\n  <devices>", map[string]string{"uefi-secure": "<smm state='on'/>"}[vm.Firmware]+hypervXML(vm), hardware)
	targets := map[string]byte{}
	target := func(prefix string) string {
		targets[prefix]++
		return prefix + string(rune('a'+targets[prefix]-1))
	}
	for i, name := range append([]string{vm.Volume}, vm.Disks...) {
		sata := state.SATAOf(vm, name)
		disk, device, prefix, more := Disk{Export: name, Socket: socket, SATA: sata != nil}, "disk", "vd", bootXML(vm, i, name)
		switch vm.Roles[name] {
		case "firmware":
			lacks = append(lacks, "its UEFI variables")
			continue
		case "tpm":
			lacks = append(lacks, "the keys in its TPM")
			line("    <tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>")
			continue
		case "cdrom":
			device, more = "cdrom", driveBootXML(vm, sata)+"<readonly/>"
		case "seed":
			device, prefix, more = "cdrom", "sd", more+"<readonly/>"
		default:
			more += fmt.Sprintf("<serial>%s</serial>", attribute(name[:min(len(name), 20)]))
		}
		if disk.SATA {
			prefix, more = "sd", more+sataAddress(sata)
		}
		disk.Target = target(prefix)
		text, err := disk.element(v, device, "  "+more+"\n")
		if err != nil {
			return "", nil, err
		}
		line("    %s", strings.ReplaceAll(text, "\n", "\n    "))
	}
	for _, drive := range state.Drives(vm) {
		if drive.Volume == "" {
			line("    <disk type='file' device='cdrom'><target dev='%s' bus='sata'/>%s<readonly/>%s</disk>", target("sd"), driveBootXML(vm, drive), sataAddress(drive))
		}
	}
	if state.VolumeWithRole(vm, state.RoleSeed) != "" {
		line("    <controller type='scsi' model='virtio-scsi'/>")
	}
	for _, card := range vm.Nics {
		line("    %s", cardXML(card, bootXML(vm, -1, state.BootDevice+card.Name)))
	}
	if len(vm.Nics) > 0 {
		lacks = append(lacks, "the addresses, boot files, firewall rules, VLAN trunks and forwarded ports of its NICs")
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

func cardXML(card *pb.NIC, boot string) string {
	kind, way := "user", ""
	if !strings.HasPrefix(card.Bridge, ":") {
		kind, way = "bridge", fmt.Sprintf("<source bridge='%s'/>", attribute(card.Bridge))
	}
	if card.Vlan != 0 {
		way += fmt.Sprintf("<vlan><tag id='%d'/></vlan>", card.Vlan)
	}
	if card.Mtu != 0 {
		way += fmt.Sprintf("<mtu size='%d'/>", card.Mtu)
	}
	if card.BandwidthBytes != 0 {
		way += fmt.Sprintf("<bandwidth><inbound average='%d'/><outbound average='%[1]d'/></bandwidth>", card.BandwidthBytes>>10)
	}
	return fmt.Sprintf("<interface type='%s'>%s<mac address='%s'/><model type='%s'/>%s</interface>", kind, way, attribute(card.Mac), attribute(cmp.Or(card.Model, state.ModelVirtio)), boot)
}
