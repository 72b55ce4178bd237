// This file compares existing VMs and their parts with the requests to create them.

package admin

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// ensureVM creates a VM unless a complete one exists, in which compare finds no difference.
func (s VMService) ensureVM(ctx context.Context, name string, compare func(*differences, *pb.VM) error, create func() (*pb.VM, error)) (*pb.VM, error) {
	what := "VM " + name
	return ensure(s.Session, what, func() (*pb.VM, error) {
		vm, err := lookedUp(s.Get(ctx, name))
		switch {
		case err != nil:
			return nil, err
		case vm.Owner != "":
			return nil, unfinished(what, "it belongs to "+vm.Owner)
		case vm.StaleSeed != nil && !vm.StaleSeed.NicsOnly:
			return nil, unfinished(what, "its cloud-init seed is still the original's")
		}
		var d differences
		err = compare(&d, vm)
		return vm, cmp.Or(d.err(what), err)
	}, create)
}

func (s VMService) ensureNew(ctx context.Context, r CreateVM, nics []*pb.NIC) (*pb.VM, error) {
	return s.ensureVM(ctx, r.Name, func(d *differences, vm *pb.VM) error { return s.compareNew(ctx, d, vm, r, nics) }, func() (*pb.VM, error) {
		vm, err := s.Create(ctx, r)
		if err != nil || r.Image == "" {
			return vm, err
		}
		return vm, s.Volumes().recordOrigin(ctx, vm.Volume, r.Image, "")
	})
}

// cleared notes the settings of vm to which the request gives an empty value.
func (d *differences) cleared(vm *pb.VM, r VMSettings) {
	has := proto.CloneOf(vm)
	has.Hardware, has.PublicBoot = nil, false // the state sets them
	maps.DeleteFunc(has.GetNeeds().GetLabels(), func(_, value string) bool { return value == "" })
	applied := proto.CloneOf(has)
	r.applyTo(applied)
	d.removed(has, applied)
}

// cpu compares a model and its flags. The state replaces the default model, and adds flags to it.
func (d *differences) cpu(has, want *pb.VMHardware) {
	flags := slices.Clone(has.GetCpuFlags())
	if cmp.Or(want.CpuModel, state.DefaultHardware) == state.DefaultHardware {
		flags = slices.DeleteFunc(flags, func(f string) bool { return !slices.Contains(want.CpuFlags, f) })
	} else {
		d.compare("CPU model", has.GetCpuModel(), want.CpuModel)
	}
	list := func(all []string) string { return strings.Join(slices.Compact(slices.Sorted(slices.Values(all))), ",") }
	d.compare("list of CPU flags", list(flags), list(want.CpuFlags))
}

// compareNew compares vm with the definition and the volumes of a new VM. It may have further disks and NICs.
func (s VMService) compareNew(ctx context.Context, d *differences, vm *pb.VM, r CreateVM, nics []*pb.NIC) (err error) {
	want := &pb.VM{Firmware: r.Firmware, Display: r.Display.String(), Needs: &pb.VMNeeds{}}
	d.cleared(vm, r.VMSettings)
	r.LocalTimezone = "" // a default, which depends on the caller's machine
	if r.applyTo(want); r.CPUModel != nil {
		d.cpu(vm.Hardware, want.Hardware)
		withoutFields(want.Hardware, "cpu_model cpu_flags")
	}
	if want.Hardware.GetMachineType() == state.DefaultHardware { // the state has replaced it
		want.Hardware.MachineType = ""
	}
	has := proto.CloneOf(vm)
	has.Needs = cmp.Or(has.Needs, &pb.VMNeeds{})
	has.Needs.Restart, has.Needs.Domain = cmp.Or(has.Needs.Restart, state.RestartAlways), cmp.Or(has.Needs.Domain, "host")
	d.fields("", has, withoutFields(proto.Clone(want), "boot"))
	d.tenant(s.Session, has.Needs.Tenant, want.GetNeeds().GetTenant())
	order := func(vm *pb.VM) string { return strings.ReplaceAll(strings.Join(vm.Boot, ","), state.BootDevice, "") }
	d.given("boot order", order(vm), order(want))
	d.given("TPM", state.VolumeWithRole(vm, state.RoleTPM) != "", r.TPM)
	d.given("number of CD-ROM drives", len(slices.DeleteFunc(has.Sata, func(dev *pb.SATADevice) bool { return !dev.Cdrom })), len(r.CDROMs))
	d.nics(vm, nics, false)
	for i, disk := range append([]string{cmp.Or(r.Volume, r.Name)}, r.Disks...) {
		if disk, err = s.Meta.ResolveVolume(ctx, disk); err != nil {
			return err
		}
		if d.disk(vm, disk, "", r.Transport, r.Bus); i == 0 {
			d.compare("first disk", vm.Volume, disk)
		}
	}
	if r.Image == "" {
		return nil
	}
	disk, err := s.Meta.Volume(ctx, vm.Volume)
	if err != nil {
		return err
	}
	d.volume("the first disk's ", disk, &pb.CreateVolume{SizeBytes: r.Size, Replicas: r.Replicas, WrappedBy: r.Key})
	content, err := r.content(cmp.Or(r.Hostname, seed.HostnameOf(r.Name)))
	content.Hostname = r.Hostname
	if err != nil {
		return err
	}
	return cmp.Or(s.Volumes().compareOrigin(ctx, d, disk, r.Image, ""), s.compareSeed(ctx, d, vm, content))
}

// compareSeed reads a VM's seed, which its creation writes last.
func (s VMService) compareSeed(ctx context.Context, d *differences, vm *pb.VM, want seed.Seed) error {
	volume := state.VolumeWithRole(vm, state.RoleSeed)
	if volume == "" {
		return unfinished("VM "+vm.Name, "it has no cloud-init seed")
	}
	return s.Volumes().withDevice(ctx, volume, func(dev Reader) error {
		img := make([]byte, min(dev.Size(), seed.ImageMax))
		if _, err := dev.ReadAt(img, 0); err != nil {
			return err
		}
		if seed.Blank(img) {
			return unfinished("VM "+vm.Name, "its cloud-init seed is empty")
		}
		*d = append(*d, want.Differences(img)...)
		return nil
	})
}

func (d *differences) disk(vm *pb.VM, volume, role, transport, bus string) {
	if !slices.Contains(state.VolumesOf(vm), volume) {
		*d = append(*d, "disk "+volume+" is missing")
		return
	}
	on := state.BusVirtio
	if slices.ContainsFunc(vm.Sata, func(dev *pb.SATADevice) bool { return dev.Volume == volume }) {
		on = state.BusSATA
	}
	d.compare("the role of "+volume, vm.Roles[volume], role)
	d.given("the bus of "+volume, on, bus)
	d.given("the transport of "+volume, cmp.Or(vm.Transports[volume], state.TransportNBD), transport)
}

// nics compares a VM's first NICs with want. With none, it must have no NIC.
func (d *differences) nics(vm *pb.VM, want []*pb.NIC, none bool) {
	if none || len(vm.Nics) < len(want) {
		d.compare("number of NICs", len(vm.Nics), len(want))
		return
	}
	for i, n := range want {
		d.nic(vm.Nics[i], n)
	}
}

// canonicalAddress gives an IP address, which may have a prefix length, its usual spelling.
func canonicalAddress(text string) string {
	host, _, _ := strings.Cut(text, "/")
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.String() + text[len(host):]
	}
	return text
}

func (d *differences) nic(has, want *pb.NIC) {
	for _, addr := range want.Addrs { // the state adds prefix lengths, and addresses of the other family
		if !slices.ContainsFunc(has.Addrs, func(a string) bool { return strings.HasPrefix(canonicalAddress(a)+"/", canonicalAddress(addr)+"/") }) {
			d.compare(has.Name+"'s address", cmp.Or(strings.Join(has.Addrs, ","), "none"), addr)
		}
	}
	if want.Network == "" && want.Vlan == 0 {
		d.compare(has.Name+"'s vlan", has.Vlan, 0)
	}
	d.given(has.Name+"'s MAC address", has.Mac, strings.ToLower(want.Mac))
	skip := "addrs mac"
	if opensNIC(want.Allow) && len(has.Allow) == 0 {
		skip += " allow"
	}
	d.fields(has.Name+"'s ", has, withoutFields(proto.Clone(want), skip))
}

// ensureNIC identifies a NIC by its MAC address if the request has one, and otherwise by its network.
func (s VMService) ensureNIC(ctx context.Context, name string, want *pb.NIC, add func() (NIC, error)) (NIC, error) {
	what := "this NIC of VM " + name
	return ensure(s.Session, what, func() (NIC, error) {
		vm, err := s.Get(ctx, name)
		for _, n := range vm.GetNics() {
			sameNetwork := want.Network != "" && n.Network == want.Network || n.Bridge == want.Bridge && n.Vlan == want.Vlan
			if !strings.EqualFold(n.Mac, want.Mac) && (want.Mac != "" || !sameNetwork) {
				continue
			}
			var d differences
			if d.nic(n, want); len(d) == 0 {
				return nicViews(&pb.VM{Nics: []*pb.NIC{n}}, nil)[0], s.checkPlugged(ctx, vm, n.Name)
			}
			err = d.err(what)
		}
		return NIC{}, cmp.Or(err, errAbsent)
	}, add)
}

// checkPlugged refuses a NIC that is in the definition of a running VM, but not in its guest.
func (s VMService) checkPlugged(ctx context.Context, vm *pb.VM, nic string) error {
	if vm.Host == "" {
		return nil
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ShowVM, &pb.VMRef{Vm: vm.Name})
	for _, n := range rep.GetNics() {
		if n.GetNic().GetName() == nic {
			return nil
		}
	}
	return cmp.Or(err, status.Errorf(status.Conflict, "%s is defined, but the running VM %s does not have it: stop and start the VM, or remove the NIC and retry", nic, vm.Name))
}

// ensureDisk also adds a disk that is defined already, which completes an interrupted hot-plug.
func (s VMService) ensureDisk(ctx context.Context, r AddVMDisk) error {
	name, volume := r.VM, r.Volume
	vm, err := s.Get(ctx, name)
	if err == nil {
		volume, err = s.Meta.ResolveVolume(ctx, volume)
	}
	if err != nil {
		return err
	}
	var d differences
	if slices.Contains(state.VolumesOf(vm), volume) {
		d.disk(vm, volume, r.Role, r.Transport, r.Bus)
	}
	if len(d) > 0 {
		return d.err("this disk of VM " + name)
	}
	return s.observe(ctx, Object{"guest", name}, func() error { return s.AddDisk(ctx, r) })
}

// compareCopy compares the options that clones and restores share.
func (s VMService) compareCopy(ctx context.Context, d *differences, vm *pb.VM, hostname string, nics []*pb.NIC, noNICs bool) error {
	if d.nics(vm, nics, noNICs); hostname == "" || state.VolumeWithRole(vm, state.RoleSeed) == "" {
		return nil
	}
	return s.compareSeed(ctx, d, vm, seed.Seed{Hostname: hostname})
}

// eachClonedDisk calls take with the name of each data disk that a clone gets, and that of its parent.
func (s VMService) eachClonedDisk(ctx context.Context, r CloneVM, take func(name, parent string) error) error {
	original, err := s.Get(ctx, r.VM)
	if err != nil {
		return err
	}
	if r.Snapshot != "" {
		snap, err := s.SnapshotNamed(ctx, r.VM, r.Snapshot)
		if err != nil {
			return err
		}
		original = snap.Vm
	}
	names := volumeNamesFor(original, r.Name)
	for _, parent := range state.VolumesOf(original) {
		if err == nil && original.Roles[parent] == "" && !slices.Contains(r.Without, parent) {
			err = take(names[parent], parent)
		}
	}
	return err
}

func (s VMService) ensureClone(ctx context.Context, r CloneVM) (*pb.VM, error) {
	return s.ensureVM(ctx, r.Name, func(d *differences, vm *pb.VM) error {
		d.given("tenant", vm.GetNeeds().GetTenant(), r.Tenant)
		err := s.eachClonedDisk(ctx, r, func(name, parent string) error {
			d.disk(vm, name, "", "", "")
			disk, err := s.Meta.Volume(ctx, name)
			if err != nil {
				return err
			}
			return s.Volumes().compareOrigin(ctx, d, disk, parent, r.Snapshot)
		})
		return cmp.Or(err, s.compareCopy(ctx, d, vm, r.Hostname, r.nics, r.NoNICs))
	}, func() (*pb.VM, error) {
		vm, err := s.Clone(ctx, r)
		if err != nil {
			return nil, err
		}
		return vm, s.eachClonedDisk(ctx, r, func(name, parent string) error { return s.Volumes().recordOrigin(ctx, name, parent, r.Snapshot) })
	})
}

func (r RepoRef) ensureRestoredVM(ctx context.Context, req RestoreVM, restore func() (*pb.VM, error)) (*pb.VM, error) {
	if req.Salvage {
		return nil, errSalvageAgain
	}
	m, original, err := r.chooseManifest(ctx, &req)
	if err != nil {
		return nil, err
	}
	return r.VMs().ensureVM(ctx, req.Name, func(d *differences, vm *pb.VM) error {
		disk, err := r.Meta.Volume(ctx, vm.Volume)
		if err := cmp.Or(err, r.VMs().checkRestoredDisks(ctx, vm, original, m, req.Without)); err != nil {
			return err
		}
		d.fields("", vm, &pb.VM{Cpus: original.Cpus, MemoryBytes: original.MemoryBytes, Firmware: original.Firmware})
		d.restored(disk, req.RestoreBackup, 0)
		return r.VMs().compareCopy(ctx, d, vm, req.Hostname, req.NICs, req.NoNICs)
	}, restore)
}

func (s VMService) ensureSnapshot(ctx context.Context, r SnapshotVM) (*pb.VMSnapshot, error) {
	if r.Name == "" {
		return nil, errUnnamedSnapshot
	}
	what := "snapshot " + ids.SnapshotName(r.VM, r.Name)
	return ensure(s.Session, what, func() (*pb.VMSnapshot, error) {
		snap, err := s.vmSnapshot(ctx, r.VM, r.Name)
		var d differences
		d.compare("owner", snap.GetOwner(), r.Owner)
		return snap, cmp.Or(err, d.err(what))
	}, func() (*pb.VMSnapshot, error) { return s.Snapshot(ctx, r) })
}

// ensureRunning starts a VM unless its host reports that it runs.
func (s VMService) ensureRunning(ctx context.Context, r StartVM) error {
	r.IfNotRunning = false
	running := func() bool {
		vm, err := s.Get(ctx, r.VM)
		return err == nil && vm.Desired == "running" && cmp.Or(r.Host, vm.Host) == vm.Host && s.View(ctx, vm).State == "running"
	}
	if running() {
		s.noteUnchanged()
		s.Say("VM %s is already running", r.VM)
	} else if err := s.Start(ctx, r); status.Of(err) != status.Exists || !running() {
		return err
	}
	return nil
}
