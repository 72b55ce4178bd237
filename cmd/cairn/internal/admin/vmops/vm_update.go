// This file changes a VM's settings and disks.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// NonEmpty returns words without the empty strings.
func NonEmpty(words []string) []string {
	return slices.DeleteFunc(slices.Clone(words), func(w string) bool { return w == "" })
}

// SetVM describes changes to a VM. A nil field changes nothing.
type SetVM struct {
	request.Sets `kind:"guest"`

	VM      string  `json:"-" path:"name" doc:"name of the VM"`
	Display *string `json:"display,omitempty" flag:"display" enum:"vnc" doc:"display type: vnc, which \"cairn vm display\" shows, or an empty string for the serial console only"`
	VMSettings
	VMDevices
	SeedChange
	Crossing
}

// Check refuses what is wrong for every VM.
func (r SetVM) Check() error {
	if !request.AnyFlag(&r) && r.SeedChange == (SeedChange{}) {
		return status.Errorf(status.Invalid, "nothing to change: see `cairn vm set --help`")
	}
	return r.check(machine.Spec{Name: r.VM, Kernel: "unknown", Disks: make([]machine.Disk, 1)})
}

// Update changes a VM's devices, its seed and then its settings. These take effect immediately where possible.
func (s VMService) Update(ctx context.Context, r SetVM) error {
	if err := r.Check(); err != nil {
		return err
	}
	old, err := s.Get(ctx, r.VM)
	if err == nil {
		err = r.check(machine.Spec{Name: old.Name, Kernel: old.Kernel, Disks: make([]machine.Disk, 1)})
	}
	if err == nil {
		err = s.checkUpdate(ctx, old, r)
	}
	if err == nil && r.VMDevices != (VMDevices{}) {
		err = s.setDevices(ctx, r.VM, r.VMDevices)
	}
	if err == nil && r.SeedChange != (SeedChange{}) {
		err = s.setSeed(ctx, r.VM, r.SeedChange)
	}
	if err != nil || r.Display == nil && !request.AnyFlag(&r.VMSettings) {
		return err
	}
	return s.changeVM(ctx, r.VM, func(vm *pb.VM) error {
		vm.Display = admin.ValueOr(r.Display, vm.Display)
		if r.applyTo(vm); r.Boot == nil {
			return nil
		}
		defer s.warnOfNetworkBoot(vm)
		return markBootDevices(vm)
	})
}

// changeVM changes a VM's definition, retrying after concurrent changes, and then applies it to the
// running VM. It reports the changes that need a restart.
func (s VMService) changeVM(ctx context.Context, name string, change func(vm *pb.VM) error) error {
	var vm *pb.VM
	for n := 0; ; n++ {
		old, err := s.Get(ctx, name)
		if err != nil {
			return err
		}
		vm = proto.CloneOf(old)
		if err := cmp.Or(checkChangeable(old), change(vm), checkTimezone(vm)); err != nil {
			return err
		}
		err = s.Do(ctx, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: old.Revision}}})
		if err == nil {
			break
		}
		if !errors.Is(err, status.Conflict) || n == admin.MaxConflictRetries {
			return err
		}
	}
	return s.applyDefinition(ctx, vm)
}

// checkChangeable refuses a change during a live migration. The machine could not follow it, and the
// migration would start over.
func checkChangeable(vm *pb.VM) error {
	if !state.InMotion(vm) {
		return nil
	}
	return state.CheckNotMoving(vm)
}

// applyDefinition makes a running VM follow its stored definition as far as it can.
// It reports all that waits for a restart.
func (s VMService) applyDefinition(ctx context.Context, vm *pb.VM) error {
	later, err := s.changeMachine(ctx, vm)
	s.reportPending(vm.Name, later)
	return err
}

func (s VMService) reportPending(name string, later []string) {
	if len(later) > 0 {
		s.Say("VM %s must be stopped and started to get %s; a guest reboot is not enough", name, strings.Join(later, ", "))
	}
}

// changeMachine is applyDefinition, but returns what waits for a restart.
func (s VMService) changeMachine(ctx context.Context, vm *pb.VM) (later []string, err error) {
	name := vm.Name
	if vm.Host == "" {
		return nil, nil
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ChangeVM, &pb.VMRef{Vm: name})
	if status.Of(err) == status.NotFound { // it is starting or has just stopped; the next start uses the new definition
		return nil, nil
	}
	if err != nil {
		return nil, status.Errorf(status.Of(err), "the definition of VM %s has changed and applies at its next start, but the running VM could not be changed: %w",
			name, s.explainHeldDisk(ctx, vm, err))
	}
	return rep.Later, nil
}

// AddVMDisk describes a new disk of a VM.
type AddVMDisk struct {
	request.Creates `kind:"guest"`

	VM        string `json:"-" path:"name" doc:"name of the VM"`
	Volume    string `json:"volume" doc:"volume to add as a disk"`
	Role      string `json:"as,omitempty" flag:"as" enum:"tpm,firmware,seed,cdrom" doc:"role in which the volume replaces a stopped VM's own, and is deleted with the VM: tpm, firmware, seed or cdrom"`
	Transport string `json:"transport,omitempty" flag:"transport" enum:"nbd,vhost-user" doc:"transport of the disk: nbd or vhost-user (default: nbd)"`
	Bus       string `json:"bus,omitempty" flag:"bus" enum:"virtio,sata" doc:"bus of the disk: virtio, or sata if the VM is stopped (default: virtio)"`
	Crossing
}

// AddDisk adds a volume to a VM, and hot-plugs it if the VM is running. With a role, the volume
// becomes a device of a stopped VM instead. Without a transport and a bus, a new disk uses NBD and virtio.
func (s VMService) AddDisk(ctx context.Context, r AddVMDisk) error {
	if s.IfNotExists() {
		return s.ensureDisk(ctx, r)
	}
	name, volume, role, transport, bus := r.VM, r.Volume, r.Role, r.Transport, r.Bus
	if err := state.CheckTransport(cmp.Or(transport, state.TransportNBD)); err != nil {
		return err
	}
	if role != "" && transport == state.TransportVhostUser {
		return status.Errorf(status.Invalid, "only a disk can use vhost-user-blk, and not a VM's %s: leave out the transport", role)
	}
	if role != "" && bus != "" {
		return status.Errorf(status.Invalid, "only a disk has a choice of bus, and not a VM's %s: leave out the bus", role)
	}
	if err := s.checkAddition(ctx, name, r.Crossing, VMParts{volumes: []string{volume}}); err != nil {
		return err
	}
	if role != "" {
		return s.addDevice(ctx, name, volume, role)
	}
	volume, err := s.plainDiskName(ctx, volume)
	if err == nil && transport == state.TransportVhostUser {
		err = s.checkSharedMemory(ctx, name, volume)
	}
	if err != nil {
		return err
	}
	err = s.changeVM(ctx, name, func(vm *pb.VM) error {
		if vm.Volume != volume && !slices.Contains(vm.Disks, volume) {
			if bus == state.BusSATA && vm.Desired != "stopped" {
				return status.Errorf(status.Unsupported, "VM %s is %s, and SATA disks cannot be hot-plugged: stop it with `cairn vm stop %[1]s`, or add the disk with --bus virtio", name, vm.Desired)
			}
			vm.Disks = append(vm.Disks, volume)
		}
		return connectDisk(vm, volume, transport, bus)
	})
	if err == nil {
		s.warnOfSharedDisks(ctx, name, []string{volume})
	}
	return err
}

// checkSharedMemory refuses to hot-plug a vhost-user-blk disk into a VM that cannot take one.
func (s VMService) checkSharedMemory(ctx context.Context, name, volume string) error {
	vm, err := s.Get(ctx, name)
	if err != nil || vm.Host == "" {
		return err
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ShowVM, &pb.VMRef{Vm: name})
	if err != nil || rep.SharedMemory { // it is not running, or the change of the running VM reports the error
		return nil
	}
	return status.Errorf(status.Unsupported, "cannot hot-plug volume %s over vhost-user-blk: VM %s was started without such a disk, so its memory is not shared. "+
		"Stop the VM first, or add the disk over NBD", volume, name)
}

// SetVMDisk describes changes to a VM's disk.
type SetVMDisk struct {
	request.Sets `kind:"guest"`

	VM        string `json:"-" path:"name" doc:"name of the VM"`
	Volume    string `json:"-" path:"volume" doc:"volume of the disk"`
	Transport string `json:"transport,omitempty" flag:"transport" typical:"true" enum:"nbd,vhost-user" doc:"transport of the disk: nbd or vhost-user"`
	Bus       string `json:"bus,omitempty" flag:"bus" enum:"virtio,sata" doc:"bus of the disk: virtio or sata"`
}

// SetDisk sets the transport, the bus or both of one of a VM's disks. A running VM gets them at its
// next start.
func (s VMService) SetDisk(ctx context.Context, r SetVMDisk) error {
	name, volume, transport, bus := r.VM, r.Volume, r.Transport, r.Bus
	if transport+bus == "" {
		return status.Errorf(status.Invalid, "nothing to change: add --transport nbd, --transport vhost-user, --bus virtio or --bus sata")
	}
	if err := state.CheckTransport(transport); err != nil && transport != "" {
		return err
	}
	volume, err := s.Meta.ResolveVolume(ctx, volume)
	if err != nil {
		return err
	}
	return s.changeVM(ctx, name, func(vm *pb.VM) error {
		if !slices.Contains(state.VolumesOf(vm), volume) {
			return errNotADisk(name, volume)
		}
		return connectDisk(vm, volume, transport, bus)
	})
}

func errNotADisk(vm, volume string) error {
	return status.Errorf(status.NotFound, "volume %s is not a disk of VM %s: `cairn vm show %[2]s` lists its disks", volume, vm)
}

// diskName is the name of an existing volume, given by name or as id:N. A VM's definition
// must have the name: the checks that protect its disks compare names.
func (s VMService) diskName(ctx context.Context, volume string) (string, error) {
	name, err := s.Meta.ResolveVolume(ctx, volume)
	if err == nil {
		_, err = s.Meta.Volume(ctx, name)
	}
	return name, err
}

// plainDiskName is diskName for a disk that the guest writes to.
func (s VMService) plainDiskName(ctx context.Context, volume string) (string, error) {
	name, err := s.Meta.ResolveVolume(ctx, volume)
	if err != nil {
		return "", err
	}
	v, err := s.Meta.Volume(ctx, name)
	if _, image := v.GetTags()[volumeops.ImageTag]; image {
		err = status.Errorf(status.Invalid, "%s is an image, which a guest must not write to: use a clone from `cairn volume clone %[1]s@%s NAME`, "+
			"`cairn vm create --image %[1]s`, or `cairn vm cdrom insert VM %[1]s`", name, volumeops.ImageSnapshot)
	}
	return name, err
}

// RemoveVMDisk names a disk that leaves a VM.
type RemoveVMDisk struct {
	request.Removes `kind:"disk" part:"true"`

	VM     string `json:"-" path:"name" doc:"name of the VM"`
	Volume string `json:"-" path:"volume" doc:"volume to remove from the VM"`
	Force  bool   `json:"-" query:"force" flag:"force" doc:"remove it from a running guest that has no agent to confirm that it is unmounted"`
}

// RemoveDisk removes a volume from a VM. A running guest must release the disk first; if it does
// not, the VM keeps the disk. A TPM state that has been used becomes an ordinary volume.
func (s VMService) RemoveDisk(ctx context.Context, r RemoveVMDisk) error {
	name, volume := r.VM, r.Volume
	vm, err := s.Get(ctx, name)
	if err != nil {
		return err
	}
	if !slices.Contains(vm.Disks, volume) { // older versions stored id:N as it was typed
		if volume, err = s.Meta.ResolveVolume(ctx, volume); err != nil {
			return err
		}
	}
	if !slices.Contains(vm.Disks, volume) {
		if vm.Volume == volume {
			return status.Errorf(status.Invalid, "volume %s is the first disk of VM %s and cannot be removed", volume, name)
		}
		return errNotADisk(name, volume)
	}
	if machine.Kind(vm.Roles[volume]) == machine.Firmware {
		return status.Errorf(status.Invalid, "volume %s holds the UEFI variables of VM %s and cannot be removed", volume, name)
	}
	keep, err := s.keepRemoved(ctx, vm, volume)
	if err != nil {
		return err
	}
	tpm := ""
	if vm.Roles[volume] == state.RoleTPM {
		tpm, err = s.usedTPM(ctx, vm)
	} else if !r.Force {
		err = s.checkAgentAnswers(ctx, vm, volume)
	}
	if err != nil {
		return err
	}
	if vm.Host != "" {
		err := metaclient.TellHost(ctx, s.Meta, vm.Host, pb.HostControlClient.UnplugVM, &pb.UnplugVMRequest{Vm: name, Disk: volume})
		if err != nil && status.Of(err) != status.NotFound {
			return err
		}
	}
	if err := s.changeVM(ctx, name, func(vm *pb.VM) error {
		is := func(x string) bool { return x == volume }
		vm.Disks, vm.Boot = slices.DeleteFunc(vm.Disks, is), slices.DeleteFunc(vm.Boot, is)
		delete(vm.Roles, volume)
		delete(vm.Transports, volume)
		return nil
	}); err != nil {
		return err
	}
	if tpm != "" {
		return s.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: tpm, RemoveTags: []string{state.AuxiliaryTag}}}})
	}
	return s.removeOwn(ctx, vm, volume, keep)
}

// checkAgentAnswers refuses to hot-unplug a disk unless the host can ask the guest whether it is mounted.
func (s VMService) checkAgentAnswers(ctx context.Context, vm *pb.VM, volume string) error {
	onSATA := slices.ContainsFunc(vm.Sata, func(d *pb.SATADevice) bool { return d.Volume == volume })
	if vm.Host == "" || vm.Roles[volume] != "" || onSATA { // the guest does not write to it, or the host refuses
		return nil
	}
	_, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ExecVM, &pb.ExecVMRequest{Vm: vm.Name, Ping: true, TimeoutMs: admin.ShortWait.Milliseconds()})
	if err == nil || status.Of(err) == status.NotFound { // no machine runs
		return nil
	}
	return status.Errorf(status.Held, "cannot tell whether disk %s is mounted in VM %s, which would lose data (%s): unmount it in the guest and add --force, or stop the VM",
		volume, vm.Name, status.Plain(err))
}

// keepRemoved returns how long a volume is kept if its removal from a VM deletes it.
func (s VMService) keepRemoved(ctx context.Context, vm *pb.VM, volume string) (time.Duration, error) {
	if vm.Id == 0 { // it never had a snapshot
		return volumeops.DefaultKeep, nil
	}
	v, err := s.Meta.Volume(ctx, volume)
	if err != nil && status.Of(err) != status.NotFound {
		return 0, err
	}
	snapshots, err := s.SnapshotsOf(ctx, vm.Name)
	return time.Duration(state.RetiredKeepSeconds(snapshots, v.GetId())) * time.Second, err
}

func compareDisk(d *admin.Differences, vm *pb.VM, volume, role, transport, bus string) {
	if !slices.Contains(state.VolumesOf(vm), volume) {
		*d = append(*d, "disk "+volume+" is missing")
		return
	}
	on := state.BusVirtio
	if slices.ContainsFunc(vm.Sata, func(dev *pb.SATADevice) bool { return dev.Volume == volume }) {
		on = state.BusSATA
	}
	d.Compare("the role of "+volume, vm.Roles[volume], role)
	d.Given("the bus of "+volume, on, bus)
	d.Given("the transport of "+volume, cmp.Or(vm.Transports[volume], state.TransportNBD), transport)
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
	var d admin.Differences
	if slices.Contains(state.VolumesOf(vm), volume) {
		compareDisk(&d, vm, volume, r.Role, r.Transport, r.Bus)
	}
	if len(d) > 0 {
		return d.Err("this disk of VM " + name)
	}
	return s.Observe(ctx, admin.Object{Kind: "guest", Name: name}, func() error { return s.AddDisk(ctx, r) })
}

func init() { admin.ObjectKinds["disk"] = admin.ObjectKind{Read: readDisk} }

func readDisk(ctx context.Context, s *admin.Session, name string) (any, error) {
	name, volume, _ := strings.Cut(name, "/")
	vm, err := VMs(s).Get(ctx, name)
	if err == nil {
		volume, err = admin.LookedUp(s.Meta.ResolveVolume(ctx, volume))
	}
	return admin.FirstThat(append(vm.GetDisks(), vm.GetVolume()), err, func(disk string) bool { return disk == volume })
}
