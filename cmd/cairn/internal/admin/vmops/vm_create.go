// This file turns the request for a new VM into its definition, and compares an existing VM with it.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// CreateVM describes a new VM, and the volumes to create for it.
type CreateVM struct {
	request.Creates

	Name   string   `json:"name" doc:"name of the VM"`
	Volume string   `json:"volume,omitempty" flag:"volume" doc:"volume for the first disk; with --image or --size, the name of the new volume (default: the VM's name)"`
	Image  string   `json:"image,omitempty" flag:"image" typical:"true" doc:"image to clone as the first disk"`
	Disks  []string `json:"disks,omitempty" flag:"disk" doc:"additional volume"`
	VMSettings
	Display   VNCDisplay `json:"display,omitempty" flag:"display" sample:"vnc" doc:"add a display of the type vnc, which \"cairn vm display\" shows (default: serial console only)"`
	Transport string     `json:"transport,omitempty" flag:"transport" enum:"nbd,vhost-user" doc:"transport of all its disks: nbd or vhost-user (default: nbd)"`
	Bus       string     `json:"bus,omitempty" flag:"bus" enum:"virtio,sata" doc:"bus of all its disks: virtio, or sata for guests without virtio drivers (default: virtio)"`
	NICs      []string   `json:"nics,omitempty" flag:"nic" sample:"network=lan" doc:"NIC: bridge=BRIDGE[,vlan=N][,mac=MAC][,ip=ADDRESS][,allow=tcp:PORT][,model=e1000e][,boot-file=URL], network=NETWORK, or user[,forward=PORT:PORT] for NAT in tests; the flags of \"cairn vm nic set\" are options too"`
	CDROMs    []string   `json:"cdroms,omitempty" flag:"cdrom" shown:"" doc:"ISO image for a CD-ROM drive, such as an installer, or - for an empty drive"`
	Firmware  string     `json:"firmware,omitempty" flag:"firmware" enum:"uefi,uefi-secure" doc:"firmware: uefi, or uefi-secure for Secure Boot (default: BIOS)"`
	TPM       bool       `json:"tpm,omitempty" flag:"tpm" doc:"add a TPM 2.0 device; requires swtpm on the hosts"`

	Size     uint64 `json:"sizeBytes,omitempty" flag:"size,size" doc:"size of a new first disk, which is empty without --image (default: the size of the image)"`
	Replicas uint32 `json:"replicas,omitempty" flag:"replicas" doc:"number of replicas of the new volumes, with --image or --size (default: the image's for the first disk)"`
	Key      string `json:"encryptedWith,omitempty" flag:"encrypt,joined" doc:"encrypt the new volumes, with --image or --size; --encrypt=NAME selects the [[key]]"`
	Hostname string `json:"hostname,omitempty" flag:"hostname" doc:"hostname of the guest, with --image (default: the VM's name)"`
	SeedChange
	Crossing
}

// VNCDisplay is a boolean in the API, and a display type on the command line. It implements pflag.Value.
type VNCDisplay bool

// Type implements pflag.Value.
func (VNCDisplay) Type() string { return "string" }

func (d VNCDisplay) String() string {
	if d {
		return "vnc"
	}
	return ""
}

// Set implements pflag.Value.
func (d *VNCDisplay) Set(kind string) error {
	if *d = kind != ""; kind != d.String() {
		return errors.New("the only display type is vnc")
	}
	return nil
}

// Check makes those checks of Create that need no cluster.
func (r CreateVM) Check() error {
	disks := 1 + len(r.Disks) + len(NonEmpty(append([]string{r.Image, r.Firmware}, r.CDROMs...))) // an image brings a seed
	if r.TPM {
		disks++
	}
	_, nicErr := ParseNICs(r.NICs)
	if err := cmp.Or(r.check(machine.Spec{Name: r.Name, Disks: make([]machine.Disk, disks)}), nicErr); err != nil || r.Image != "" {
		return err
	}
	given := []bool{len(admin.ValueOr(r.Keys, nil)) > 0, admin.ValueOr(r.UserData, "") != "", r.Hostname != ""}
	switch i := slices.Index(given, true); {
	case i >= 0:
		return status.Errorf(status.Invalid, "--%s requires --image", []string{"ssh-key", "user-data", "hostname"}[i])
	case r.makesDisk():
		return nil
	case r.Key != "":
		return status.Errorf(status.Invalid, "--encrypt requires --image or --size")
	case r.Replicas > 0:
		return status.Errorf(status.Invalid, "--replicas requires --image or --size")
	case r.Volume == "":
		return status.Errorf(status.Invalid, "a VM needs a disk: name a volume with --volume or an image with --image, or give the --size of an empty one")
	}
	return nil
}

// makesDisk reports whether the first disk is a new volume.
func (r CreateVM) makesDisk() bool { return r.Image != "" || r.Size > 0 }

// Create defines a stopped VM, together with the volumes that it needs.
func (s VMService) Create(ctx context.Context, r CreateVM) (*pb.VM, error) {
	r.Transport, r.CDROMs = cmp.Or(r.Transport, state.TransportNBD), NonEmpty(r.CDROMs)
	nics, err := ParseNICs(r.NICs)
	if err := cmp.Or(r.Check(), err, state.CheckTransport(r.Transport), state.CheckBus(cmp.Or(r.Bus, state.BusVirtio))); err != nil {
		return nil, err
	}
	if s.IfNotExists() {
		return s.ensureNew(ctx, r, nics)
	}
	vm := &pb.VM{Name: r.Name, Desired: "stopped", Cpus: 1, MemoryBytes: DefaultVMMemory, Volume: r.Volume, Disks: slices.Clone(r.Disks), Nics: nics,
		Firmware: r.Firmware, Display: r.Display.String(), Needs: &pb.VMNeeds{Restart: state.RestartAlways}}
	r.applyTo(vm)
	vm.Needs.Labels = r.Labels // including the empty ones
	parts := VMParts{volumes: r.Disks, images: append([]string{r.Image}, r.CDROMs...), Nics: nics}
	if !r.makesDisk() {
		parts.volumes = append([]string{r.Volume}, r.Disks...)
	}
	if err := s.CheckTenants(ctx, vm, r.Crossing, parts); err != nil {
		return nil, err
	}
	if !r.makesDisk() && !r.TPM && len(r.CDROMs) == 0 && r.Firmware == "" {
		return s.define(ctx, vm, r.Transport, r.Bus, nil)
	}
	return s.createWithVolumes(ctx, vm, r)
}

// EnsureVM creates a VM unless a complete one exists, in which compare finds no difference.
func (s VMService) EnsureVM(ctx context.Context, name string, compare func(*admin.Differences, *pb.VM) error, create func() (*pb.VM, error)) (*pb.VM, error) {
	what := "VM " + name
	return admin.Ensure(s.Session, what, func() (*pb.VM, error) {
		vm, err := admin.LookedUp(s.Get(ctx, name))
		switch {
		case err != nil:
			return nil, err
		case vm.Owner != "":
			return nil, admin.Unfinished(what, "it belongs to "+vm.Owner)
		case vm.StaleSeed != nil && !vm.StaleSeed.NicsOnly:
			return nil, admin.Unfinished(what, "its cloud-init seed is still the original's")
		}
		var d admin.Differences
		err = compare(&d, vm)
		return vm, cmp.Or(d.Err(what), err)
	}, create)
}

func (s VMService) ensureNew(ctx context.Context, r CreateVM, nics []*pb.NIC) (*pb.VM, error) {
	return s.EnsureVM(ctx, r.Name, func(d *admin.Differences, vm *pb.VM) error { return s.compareNew(ctx, d, vm, r, nics) }, func() (*pb.VM, error) {
		vm, err := s.Create(ctx, r)
		if err != nil || r.Image == "" {
			return vm, err
		}
		return vm, volumeops.Volumes(s.Session).RecordOrigin(ctx, vm.Volume, r.Image, "")
	})
}

// compareCleared notes the settings of vm to which the request gives an empty value.
func compareCleared(d *admin.Differences, vm *pb.VM, r VMSettings) {
	has := proto.CloneOf(vm)
	has.Hardware, has.PublicBoot = nil, false // the state sets them
	maps.DeleteFunc(has.GetNeeds().GetLabels(), func(_, value string) bool { return value == "" })
	applied := proto.CloneOf(has)
	r.applyTo(applied)
	d.Removed(has, applied)
}

// compareCPU compares a model and its flags. The state replaces the default model, and adds flags to it.
func compareCPU(d *admin.Differences, has, want *pb.VMHardware) {
	flags := slices.Clone(has.GetCpuFlags())
	if cmp.Or(want.CpuModel, state.DefaultHardware) == state.DefaultHardware {
		flags = slices.DeleteFunc(flags, func(f string) bool { return !slices.Contains(want.CpuFlags, f) })
	} else {
		d.Compare("CPU model", has.GetCpuModel(), want.CpuModel)
	}
	list := func(all []string) string { return strings.Join(slices.Compact(slices.Sorted(slices.Values(all))), ",") }
	d.Compare("list of CPU flags", list(flags), list(want.CpuFlags))
}

// compareNew compares vm with the definition and the volumes of a new VM. It may have further disks and NICs.
func (s VMService) compareNew(ctx context.Context, d *admin.Differences, vm *pb.VM, r CreateVM, nics []*pb.NIC) (err error) {
	want := &pb.VM{Firmware: r.Firmware, Display: r.Display.String(), Needs: &pb.VMNeeds{}}
	compareCleared(d, vm, r.VMSettings)
	r.LocalTimezone = "" // a default, which depends on the caller's machine
	if r.applyTo(want); r.CPUModel != nil {
		compareCPU(d, vm.Hardware, want.Hardware)
		admin.WithoutFields(want.Hardware, "cpu_model cpu_flags")
	}
	if want.Hardware.GetMachineType() == state.DefaultHardware { // the state has replaced it
		want.Hardware.MachineType = ""
	}
	has := proto.CloneOf(vm)
	has.Needs = cmp.Or(has.Needs, &pb.VMNeeds{})
	has.Needs.Restart, has.Needs.Domain = cmp.Or(has.Needs.Restart, state.RestartAlways), cmp.Or(has.Needs.Domain, "host")
	d.Fields("", has, admin.WithoutFields(proto.Clone(want), "boot"))
	d.Tenant(s.Session, has.Needs.Tenant, want.GetNeeds().GetTenant())
	order := func(vm *pb.VM) string { return strings.ReplaceAll(strings.Join(vm.Boot, ","), state.BootDevice, "") }
	d.Given("boot order", order(vm), order(want))
	d.Given("TPM", state.VolumeWithRole(vm, state.RoleTPM) != "", r.TPM)
	d.Given("number of CD-ROM drives", len(slices.DeleteFunc(has.Sata, func(dev *pb.SATADevice) bool { return !dev.Cdrom })), len(r.CDROMs))
	compareNICs(d, vm, nics, false)
	for i, disk := range append([]string{cmp.Or(r.Volume, r.Name)}, r.Disks...) {
		if disk, err = s.Meta.ResolveVolume(ctx, disk); err != nil {
			return err
		}
		if compareDisk(d, vm, disk, "", r.Transport, r.Bus); i == 0 {
			d.Compare("first disk", vm.Volume, disk)
		}
	}
	if !r.makesDisk() {
		return nil
	}
	disk, err := s.Meta.Volume(ctx, vm.Volume)
	if err != nil {
		return err
	}
	volumeops.CompareSettings(d, "the first disk's ", disk, &pb.CreateVolume{SizeBytes: r.Size, Replicas: r.Replicas, WrappedBy: r.Key})
	if r.Image == "" {
		return nil
	}
	content, err := r.content(cmp.Or(r.Hostname, seed.HostnameOf(r.Name)))
	content.Hostname = r.Hostname
	if err != nil {
		return err
	}
	return cmp.Or(volumeops.Volumes(s.Session).CompareOrigin(ctx, d, disk, r.Image, ""), s.compareSeed(ctx, d, vm, content))
}
