// This file validates the settings that adapt a VM to its guest system: SATA devices, NIC models,
// boot devices, the profile and the clock. It also keeps the generation ID.

package state

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"uuid"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ProfileWindows gives a VM Hyper-V enlightenments and a generation ID.
const ProfileWindows = "windows"

// The models of a NIC. A definition names only e1000e.
const (
	ModelVirtio = "virtio"
	ModelE1000E = "e1000e"
)

// BootDevice precedes the name of a NIC or a CD-ROM drive in a boot order. No volume's name has it.
const BootDevice = ":"

// WithoutGuestDevices says why a host that lacks FeatureGuestDevices cannot run a VM.
const WithoutGuestDevices = "runs a version of cairn without the VM's CD-ROM drives, SATA disks, NIC model, boot devices, profile or time zone: upgrade it"

// bootFileMax is the size of the file field of a DHCP reply, without its final zero byte.
const bootFileMax = 127

// NeedsGuestDevices reports whether a VM, which may be nil, has a setting that a host without
// FeatureGuestDevices would ignore. Such a host does give a single disc its drive.
func NeedsGuestDevices(vm *pb.VM) bool {
	sata := vm.GetSata()
	return len(sata) > 1 || len(sata) == 1 && (!sata[0].Cdrom || sata[0].Volume == "") || vm.GetProfile() != "" || vm.GetTimezone() != "" ||
		slices.ContainsFunc(vm.GetBoot(), isBootDevice) ||
		slices.ContainsFunc(vm.GetNics(), func(n *pb.NIC) bool { return n.Model != "" || n.BootFile != "" })
}

func isBootDevice(entry string) bool { return strings.HasPrefix(entry, BootDevice) }

// DevicesOf returns the names of a VM's drives and NICs, which it can boot from.
func DevicesOf(vm *pb.VM) (names []string) {
	for i := range Drives(vm) {
		names = append(names, DriveName(i))
	}
	for _, n := range vm.Nics {
		names = append(names, n.Name)
	}
	return names
}

// ParseBootFile parses tftp://ADDRESS/FILE.
func ParseBootFile(text string) (server netip.Addr, file string, err error) {
	rest, ok := strings.CutPrefix(text, "tftp://")
	host, file, _ := strings.Cut(rest, "/")
	if server, err = netip.ParseAddr(host); !ok || err != nil || !server.Is4() || file == "" || len(file) > bootFileMax || strings.Contains(file, "\x00") {
		return server, "", status.Errorf(status.Invalid, "%.60q is not a valid boot file: use tftp://ADDRESS/FILE, with an IPv4 address and a file name of at most %d bytes", text, bootFileMax)
	}
	return server, file, nil
}

// setGuest completes and validates the settings of a VM whose NICs are complete. old is nil for a new VM.
func (a *apply) setGuest(old, vm *pb.VM) error {
	if FormatOf(a.kv) < GuestFormat { // an older leader has accepted fields that it does not know
		return nil
	}
	if vm.Profile != "" && vm.Profile != ProfileWindows {
		return status.Errorf(status.Invalid, "%.40q is not a valid profile: use %s, or none", vm.Profile, ProfileWindows)
	}
	if len(vm.Timezone) > maxNameBytes {
		return status.Errorf(status.Invalid, "%.40q is not a valid time zone", vm.Timezone)
	}
	switch {
	case vm.Profile != ProfileWindows:
		vm.GenerationId = ""
	case old.GetGenerationId() != "":
		vm.GenerationId = old.GenerationId
	default:
		vm.GenerationId = a.newGeneration(vm)
	}
	if err := setSATA(vm); err != nil {
		return err
	}
	devices := DevicesOf(vm)
	vm.Boot = slices.DeleteFunc(vm.Boot, func(entry string) bool { // a removed device leaves the boot order
		return isBootDevice(entry) && !slices.Contains(devices, entry[len(BootDevice):])
	})
	for _, n := range vm.Nics {
		if err := checkGuestNIC(n, slices.Contains(vm.Boot, BootDevice+n.Name)); err != nil {
			return fmt.Errorf("NIC %s of VM %s: %w", n.Name, vm.Name, err)
		}
	}
	return nil
}

func checkGuestNIC(n *pb.NIC, boots bool) error {
	if n.Model != "" && n.Model != ModelE1000E {
		return status.Errorf(status.Invalid, "%.40q is not a valid NIC model: use %s or %s", n.Model, ModelVirtio, ModelE1000E)
	}
	if n.Bridge == UserMode && (boots || n.BootFile != "") {
		return status.Errorf(status.Invalid, "a NAT interface cannot boot from the network: use a NIC on a bridge")
	}
	if n.BootFile == "" {
		return nil
	}
	_, _, err := ParseBootFile(n.BootFile)
	return err
}

// newGeneration returns a generation ID that no VM has had. It depends on the present one, and so
// changes even if the clock stands still.
func (a *apply) newGeneration(vm *pb.VM) string {
	b := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%d\x00%s", ClusterID(a.kv), vm.Name, a.now, vm.GenerationId))
	return uuid.UUID(b[:16]).String()
}

// renewGenerations tells the guests of VMs, at their next start, that a disk has gone back in time.
// That is not a change of their definitions.
func (a *apply) renewGenerations(vms ...*pb.VM) {
	for _, vm := range vms {
		if vm.GenerationId != "" && FormatOf(a.kv) >= GuestFormat {
			vm.GenerationId = a.newGeneration(vm)
			put(a.kv, key(tVM, vm.Name), vm)
		}
	}
}
