// This file finds the subjects that a policy selects.

package policy

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
)

// Key identifies a subject among a policy's records.
func Key(s *pb.PolicySubject) string {
	switch {
	case s.GetStandby() != "":
		return "standby:" + s.Standby
	case s.GetMetadata():
		return "metadata"
	case s.GetVm() != "":
		return fmt.Sprintf("vm:%s:%d", s.Vm, s.VmCreatedUnixNs)
	}
	return fmt.Sprintf("volume:%016x", s.GetVolumeId())
}

// Subject is something that a policy can protect.
type Subject struct {
	ID      *pb.PolicySubject
	Name    string
	Tenant  string
	Volumes []*pb.Volume // those that a snapshot covers
}

// String names the subject in a message.
func (s Subject) String() string {
	switch {
	case s.ID.Standby == Scan:
		return "repository " + s.Name
	case s.ID.Metadata:
		return "the metadata"
	case s.ID.Vm != "":
		return "VM " + s.Name
	}
	return "volume " + s.Name
}

// VolumeIDs returns the ids of the subject's volumes.
func (s Subject) VolumeIDs() (out []uint64) {
	for _, v := range s.Volumes {
		out = append(out, v.Id)
	}
	return out
}

// Metadata returns the subject that stands for the cluster's metadata.
func Metadata() Subject { return Subject{ID: &pb.PolicySubject{Metadata: true}, Name: "metadata"} }

// OfVolume returns a single volume as a subject.
func OfVolume(v *pb.Volume) Subject {
	return Subject{&pb.PolicySubject{VolumeId: v.Id}, v.Name, v.Tenant, []*pb.Volume{v}}
}

// OfVM returns a VM as a subject.
func OfVM(vm *pb.VM, volumes []*pb.Volume) Subject {
	return Subject{&pb.PolicySubject{Vm: vm.Name, VmCreatedUnixNs: vm.CreatedUnixNs}, vm.Name, vm.GetNeeds().GetTenant(), volumes}
}

// Inventory is what policies select from. It has no deleted objects, and none that a task is still
// creating.
type Inventory struct {
	VMs     []Subject
	Volumes []*pb.Volume
}

// HoldsUserData reports whether a volume needs protection of its own. Images and unfinished imports can
// be made again, and auxiliary volumes are protected with their VM.
func HoldsUserData(v *pb.Volume) bool {
	_, auxiliary := v.Tags["cairn.seed"]
	return !auxiliary && (wasAttached(v) || !isImage(v) && !isPartial(v))
}

// wasAttached reports whether a guest or a client may have written to a volume.
func wasAttached(v *pb.Volume) bool { return v.WriterHost != "" }

func isImage(v *pb.Volume) bool {
	_, tagged := v.Tags["cairn.image"]
	return tagged && slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool { return l.Name == "image" })
}

var partialName = lazy.Regexp(`\.part\d?$`)

// isPartial reports whether an import or a restore is filling a volume. Unfinished alone does not tell:
// it is also set if a user creates a volume with a tag named part-of.
func isPartial(v *pb.Volume) bool { return v.Unfinished && partialName().MatchString(v.Name) }

func matchesByRule(s *pb.PolicySelector) bool {
	return s.GetAll() || len(s.GetTags()) > 0 || s.GetTenant() != ""
}

// matches reports whether a volume is selected by the rule, as opposed to its name. No tag hides a
// volume that has been in use.
func matches(s *pb.PolicySelector, v *pb.Volume) bool {
	for name, want := range s.Tags {
		if value, has := v.Tags[name]; !has || value != want {
			return false
		}
	}
	return matchesByRule(s) && (s.Tenant == "" || v.Tenant == s.Tenant) && (wasAttached(v) || HoldsUserData(v)) && !slices.Contains(s.Without, v.Name)
}

// Select returns a policy's subjects, and the names in it that select nothing. A rule that matches a
// disk selects the whole VM, because the disk alone would not bring the VM back. A volume of a
// selected VM is not protected a second time.
func Select(p *pb.ProtectionPolicy, inv Inventory) (subjects []Subject, missing []*pb.MissingName) {
	s := p.Selector
	if s.Metadata {
		subjects = append(subjects, Metadata())
	}
	theirs := func(tenant string) bool { return p.Tenant == "" || tenant == p.Tenant }
	vms, volumes, without := setOf(s.Vms), setOf(s.Volumes), setOf(s.Without) // names that are not found yet
	covered := map[uint64]bool{}
	for _, vm := range inv.VMs {
		byRule := slices.ContainsFunc(vm.Volumes, func(v *pb.Volume) bool { return theirs(v.Tenant) && matches(s, v) })
		if !theirs(vm.Tenant) || !vms[vm.Name] && !byRule {
			continue
		}
		delete(vms, vm.Name)
		subjects = append(subjects, vm)
		for _, v := range vm.Volumes {
			covered[v.Id] = true
		}
	}
	for _, v := range inv.Volumes {
		if theirs(v.Tenant) {
			delete(without, v.Name)
		}
		if !theirs(v.Tenant) || !volumes[v.Name] && !matches(s, v) {
			continue
		}
		if delete(volumes, v.Name); !covered[v.Id] {
			subjects = append(subjects, OfVolume(v))
		}
	}
	for _, name := range s.Vms {
		if vms[name] {
			missing = append(missing, &pb.MissingName{Policy: p.Name, Name: name, Vm: true})
		}
	}
	for _, name := range slices.Concat(s.Volumes, s.Without) {
		if volumes[name] || without[name] {
			missing = append(missing, &pb.MissingName{Policy: p.Name, Name: name})
		}
	}
	return subjects, missing
}

func setOf(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}
