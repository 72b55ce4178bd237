// This file has what the commands share that change a VM together with its volumes, and AssembleVM.

package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// AuxiliaryTag marks a VM's auxiliary volumes: the cloud-init seed, the UEFI variables, the TPM state
// and the CD-ROM. Its value is the VM's name, and the volume is deleted with that VM.
const AuxiliaryTag = "cairn.seed"

// The special roles of a VM's volumes (pb.VM.roles).
const (
	RoleCDROM    = "cdrom"
	RoleSeed     = "seed"
	RoleFirmware = "firmware"
	RoleTPM      = "tpm"
)

// retiredKeepSeconds is how long an auxiliary volume that a VM has given up can be undeleted.
const retiredKeepSeconds = 24 * 3600

// maxAssembled bounds the steps of one AssembleVM.
const maxAssembled = 256

// atomically collects the writes of f, and keeps them only if it succeeds.
func (a *apply) atomically(f func(a *apply) error) error {
	changes, inner := NewOverlay(a.kv), *a
	inner.kv = changes
	if err := f(&inner); err != nil {
		return err
	}
	return changes.Changes(func(k, val []byte) error {
		if val == nil {
			a.kv.Delete(k)
		} else {
			a.kv.Set(k, val)
		}
		return nil
	})
}

// assemblySteps returns the commands that an AssembleVM runs after it has retired volumes.
func assemblySteps(op *pb.AssembleVM) (steps []*pb.Command) {
	for _, c := range op.Clones {
		steps = append(steps, &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: c}})
	}
	for _, c := range op.Creates {
		steps = append(steps, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: c}})
	}
	for _, u := range op.Updates {
		steps = append(steps, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: u}})
	}
	return append(steps, &pb.Command{Op: &pb.Command_PutVm{PutVm: op.Put}})
}

func checkAssembly(op *pb.AssembleVM) error {
	if vm := op.GetPut().GetVm(); vm == nil || op.Put.Create && vm.Desired != "stopped" || len(op.Sources) > len(op.Clones) || len(op.Retire)+len(op.Clones)+len(op.Creates)+len(op.Updates) > maxAssembled {
		return status.Errorf(status.Invalid, "a VM is assembled as a stopped VM, in at most %d steps", maxAssembled)
	}
	return nil
}

func (a *apply) assembleVM(op *pb.AssembleVM) (res *pb.Result, err error) {
	if err := checkAssembly(op); err != nil {
		return nil, err
	}
	var retired []*pb.Volume
	switch old := VMByName(a.kv, op.Put.Vm.Name); {
	case old != nil && op.Put.Create: // say this first, and not that one of its volumes exists
		return a.putVM(op.Put)
	case old != nil:
		if err := cmp.Or(checkStopped(old), checkStopped(op.Put.Vm)); err != nil && !changesOnlyDiscs(old, op) {
			return nil, err
		}
		retired = a.retireReplaced(old, op.Retire)
	}
	for i, c := range op.Sources {
		if v := VolumeByName(a.kv, op.Clones[i].Volume); v == nil || v.Id != c.VolumeId || !hasSnapshotAt(v, op.Clones[i].Snapshot, c.Layer) {
			return nil, status.Errorf(status.Conflict, "snapshot %s was deleted while VM %s was cloned from it", op.Clones[i].Snapshot, op.Put.Vm.Name)
		}
	}
	for _, step := range assemblySteps(op) {
		if res, err = a.do(step); err != nil {
			return nil, err
		}
	}
	for _, name := range VolumesOf(res.Vm) {
		if _, err := a.find(name); err != nil {
			return nil, err
		}
	}
	res.Volumes = retired
	return res, nil
}

func checkStopped(vm *pb.VM) error {
	if vm.Desired != "stopped" {
		return reason.Errorf(&pb.Reason{Code: pb.Reason_VM_NOT_STOPPED},
			status.Held, "VM %s is %s: stop it first with `cairn vm stop %[1]s`", vm.Name, vm.Desired)
	}
	return nil
}

// IsNotStopped reports whether a command was refused because its VM is not stopped.
func IsNotStopped(err error) bool {
	return reason.Is(err, pb.Reason_VM_NOT_STOPPED)
}

// checkSeed refuses to start a VM whose guest would take another VM's name and addresses.
func checkSeed(vm *pb.VM) error {
	if vm.StaleSeed != nil && !vm.StaleSeed.NicsOnly && vm.Desired != "stopped" {
		return status.Errorf(status.Held, "the cloud-init seed of VM %s does not match the VM yet: `cairn vm start %[1]s` of this release renews it", vm.Name)
	}
	return nil
}

// VolumesOf returns the names of a VM's volumes, in the order of its disks.
func VolumesOf(vm *pb.VM) []string {
	return slices.DeleteFunc(append([]string{vm.GetVolume()}, vm.GetDisks()...), func(name string) bool { return name == "" })
}

// VolumeWithRole returns the name of the VM's first volume with a role, or "".
func VolumeWithRole(vm *pb.VM, role string) string {
	for _, name := range vm.GetDisks() {
		if vm.Roles[name] == role {
			return name
		}
	}
	return ""
}

// vmsUsing returns the VMs that have a volume as a disk. v may be nil.
func vmsUsing(kv KV, v *pb.Volume) []*pb.VM {
	if v == nil || v.DeletedUnixNs > 0 {
		return nil
	}
	return slices.DeleteFunc(VMs(kv), func(vm *pb.VM) bool {
		names := VolumesOf(vm)
		return !slices.Contains(names, v.Name) && !slices.Contains(names, idName(v.Id)) // older versions stored id:N as it was typed
	})
}

// CheckWithout returns an error unless each name in without is one of the volumes.
func CheckWithout(volumes []*pb.VMVolume, without []string) error {
	var names []string
	for _, m := range volumes {
		names = append(names, m.Name)
	}
	for _, name := range without {
		if !slices.Contains(names, name) {
			return status.Errorf(status.Invalid, "cannot leave out %.64q: the VM's volumes were %s", name, listed(names))
		}
	}
	return nil
}

// RenameVolumes replaces the names of a VM's volumes, and removes those whose new name is "".
func RenameVolumes(vm *pb.VM, names map[string]string) error {
	roles, transports := map[string]string{}, vm.Transports
	for _, was := range VolumesOf(vm) {
		role := vm.Roles[was]
		switch {
		case names[was] == "" && (was == vm.Volume || role == RoleFirmware):
			return status.Errorf(status.Invalid, "VM %s cannot do without volume %s, which is its first disk or holds its UEFI variables", vm.Name, was)
		case names[was] != "" && role != "":
			roles[names[was]] = role
		}
	}
	renamed := func(list []string) (out []string) {
		for _, was := range list {
			if names[was] != "" || isBootDevice(was) {
				out = append(out, cmp.Or(names[was], was))
			}
		}
		return out
	}
	vm.Volume, vm.Disks, vm.Boot, vm.Roles = names[vm.Volume], renamed(vm.Disks), renamed(vm.Boot), roles
	renameSATA(vm, names)
	renameSlots(vm.Hardware, names)
	vm.Transports = nil
	for was, transport := range transports {
		if names[was] != "" {
			SetTransport(vm, names[was], transport)
		}
	}
	return nil
}

// KeepAddresses prepares a stored definition so that PutVM gives its NICs exactly the addresses that
// they had.
func KeepAddresses(vm *pb.VM) {
	for _, n := range vm.Nics {
		if len(n.Addrs) == 0 && n.Bridge != UserMode {
			n.Addrs = []string{NoAddress}
		}
	}
}

// ForgetAddresses prepares a stored definition so that PutVM gives its NICs new MACs, and new IP
// addresses where a network assigns them. The VM's seed is marked as stale.
func ForgetAddresses(vm *pb.VM) {
	for _, n := range vm.Nics {
		if n.Mac, n.Addrs, n.ExtraMacs, n.OwnGateways, n.OwnDns = "", nil, nil, nil, nil; n.Network == "" && n.Bridge != UserMode {
			n.Addrs = []string{NoAddress}
		}
	}
	if VolumeWithRole(vm, RoleSeed) != "" {
		vm.StaleSeed = &pb.SeedChange{Hostname: vm.StaleSeed.GetHostname()}
	}
}

// reinstate stores a definition that a snapshot or a deleted VM has kept. names maps the names of
// its volumes to their present ones, as for RenameVolumes.
func (a *apply) reinstate(op *pb.PutVM, names map[string]string, newAddresses bool) (*pb.Result, error) {
	if err := RenameVolumes(op.Vm, names); err != nil {
		return nil, err
	}
	if KeepAddresses(op.Vm); newAddresses {
		ForgetAddresses(op.Vm)
	}
	res, err := a.putVM(op)
	if errors.Is(err, status.Exists) {
		err = fmt.Errorf("%w: free it, or add --new-addresses", err)
	}
	return res, err
}

// retire deletes those of the named volumes that are auxiliary volumes of a VM, although the VM
// still lists them. It returns them, and leaves any that is attached or has clones.
func (a *apply) retire(vm *pb.VM, names []string, keepSeconds int64) (deleted []*pb.Volume) {
	if row := a.kv.Get(key(tVM, vm.Name)); row != nil {
		a.kv.Delete(key(tVM, vm.Name))
		defer a.kv.Set(key(tVM, vm.Name), row)
	}
	for _, name := range names {
		if VolumeByName(a.kv, name).GetTags()[AuxiliaryTag] != vm.Name {
			continue
		}
		if res, err := a.deleteVolume(&pb.DeleteVolume{Volume: name, KeepSeconds: keepSeconds}); err == nil {
			deleted = append(deleted, res.Volume)
		}
	}
	return deleted
}

// retireReplaced is retire for a VM that stays.
func (a *apply) retireReplaced(vm *pb.VM, names []string) (deleted []*pb.Volume) {
	if len(names) == 0 {
		return nil
	}
	snapshots := VMSnapshots(a.kv, vm)
	for _, name := range names {
		deleted = append(deleted, a.retire(vm, []string{name}, RetiredKeepSeconds(snapshots, VolumeByName(a.kv, name).GetId()))...)
	}
	return deleted
}

// RetiredKeepSeconds returns how long an auxiliary volume is kept after it has left a VM with these
// snapshots: for as long as possible if a user's snapshot needs it. No snapshot needs a disc.
func RetiredKeepSeconds(snapshots []*pb.VMSnapshot, volume uint64) int64 {
	for _, snap := range snapshots {
		for _, m := range snap.Volumes {
			if m.VolumeId == volume && snap.Owner == "" && !m.Missing && snap.Vm.Roles[m.Name] != RoleCDROM {
				return maxKeepNs / 1e9
			}
		}
	}
	return retiredKeepSeconds
}

// beingPurged reports whether a volume was deleted and can no longer be undeleted.
func (a *apply) beingPurged(v *pb.Volume) bool { return v.DeletedUnixNs > 0 && v.PurgeUnixNs <= a.now }

// takeBack prepares a volume for its return to a VM, and returns its name. A deleted volume is
// undeleted under the name want, with its id appended if that name is taken.
func (a *apply) takeBack(v *pb.Volume, vm, want string) (string, error) {
	if v.DeletedUnixNs > 0 {
		if suffix := fmt.Sprintf("-%d", v.Id); len(want) > maxNameBytes || a.kv.Get(key(tName, want)) != nil {
			want = want[:min(len(want), maxNameBytes-len(suffix))] + suffix
		}
		res, err := a.undeleteVolume(&pb.UndeleteVolume{Volume: idName(v.Id), Name: want})
		if err != nil {
			return "", err
		}
		v = res.Volume
	}
	if of, auxiliary := v.Tags[AuxiliaryTag]; auxiliary && of != vm {
		v.Tags[AuxiliaryTag] = vm
		put(a.kv, key(tVolume, v.Id), v)
	}
	return v.Name, nil
}
