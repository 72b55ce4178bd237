// Package cpuspec chooses a VM's CPU, which is a vendor, one of QEMU's models and flags, and compares it
// with what hosts report. It does not ask QEMU (see vmhook/platform).
//
// The metadata state depends on Default and CheckFlags, so a change of their results needs a new state version.
package cpuspec

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
)

// The vendors, as CPUID names them.
const (
	Intel = "GenuineIntel"
	AMD   = "AuthenticAMD"
	Hygon = "HygonGenuine"
)

// The accelerators.
const (
	KVM = "kvm"
	TCG = "tcg" // emulation
)

// flagsMax limits the flags of one VM.
const flagsMax = 128

// TSX lists the features that a host loses when a microcode or kernel update switches TSX off.
var TSX = []string{"hle", "rtm", "taa-no", "tsx-ctrl", "tsx-ldtrk"}

// mitigations are the controls against speculative execution attacks, and the statements that a CPU is
// not affected. QEMU's models lack most of them. PCID makes the mitigation of Meltdown affordable.
var mitigations = strings.Fields(`pcid spec-ctrl stibp ssbd md-clear flush-l1d intel-psfd ipred-ctrl rrsba-ctrl bhi-ctrl mcdt-no
	ibpb ibrs amd-stibp stibp-always-on amd-ssbd virt-ssbd amd-no-ssb amd-psfd auto-ibrs lfence-always-serializing
	sbpb ibpb-brtype srso-no srso-user-kernel-no verw-clear tsa-sq-no tsa-l1-no`)

// intelMitigations are those in the register ARCH_CAPABILITIES. KVM also emulates it on AMD, where guests
// do not expect it and newer versions of QEMU withdraw it. Without fb-clear, KVM switches off the
// clearing of fill buffers for the guest.
var intelMitigations = strings.Fields(`arch-capabilities rdctl-no ibrs-all skip-l1dfl-vmentry ssb-no mds-no pschange-mc-no
	sbdr-ssdp-no fbsdp-no psdp-no pbrsb-no bhi-no gds-no rfds-no its-no fb-clear rfds-clear`)

// A flag becomes part of QEMU's options, in which a comma would begin another option.
var flagText = lazy.Regexp(`^[+-][a-z0-9][a-z0-9._-]{0,39}$`)

// Vendor returns the vendor in a HostPlatform.host_cpu, or "".
func Vendor(hostCPU string) string {
	return hostCPU[:max(0, strings.IndexByte(hostCPU, '-'))]
}

// HasKVM reports whether a host can run VMs with KVM.
func HasKVM(p *pb.HostPlatform) bool { return p.GetAccelerator() == KVM && p.Problem == "" }

// Split separates the flags from a text such as EPYC,+ibpb,-xsaves.
func Split(text string) (model string, flags []string) {
	words := strings.Split(text, ",")
	return words[0], words[1:]
}

// CheckFlags refuses flags that are malformed or contradict each other.
func CheckFlags(flags []string) error {
	if len(flags) > flagsMax {
		return fmt.Errorf("%d CPU flags are too many: use at most %d", len(flags), flagsMax)
	}
	for _, f := range flags {
		if !flagText().MatchString(f) {
			return fmt.Errorf("%.40q is not a valid CPU flag: use +NAME to add a feature, and -NAME to remove one", f)
		}
		if f[0] == '+' && slices.Contains(flags, "-"+f[1:]) {
			return fmt.Errorf("the CPU feature %s is both added and removed: leave out one of the two", f[1:])
		}
	}
	return nil
}

// Default returns the best CPU of own's vendor that own and all hosts of that vendor can run under KVM, with
// a user's flags, which must have passed CheckFlags. If they cannot run a model of that vendor, as when they are
// VMs themselves, it has their best other one. If they have no model in common, it is the best for own alone.
// The model is "" if own has none.
func Default(own *pb.HostPlatform, hosts []*pb.HostPlatform, wanted []string) (model string, flags []string) {
	if !HasKVM(own) || own.CpuFlags == "" {
		return "", nil
	}
	alike := []*pb.HostPlatform{own}
	for _, p := range hosts {
		if HasKVM(p) && p.CpuFlags != "" && Vendor(p.HostCpu) == Vendor(own.HostCpu) {
			alike = append(alike, p)
		}
	}
	candidates := slices.DeleteFunc(slices.Clone(own.Cpus), func(m *pb.CPUModel) bool { return !m.Native })
	for _, name := range own.CpuModels {
		candidates = append(candidates, &pb.CPUModel{Name: name, Tsx: []string{"hle", "rtm"}})
	}
	for _, group := range [][]*pb.HostPlatform{alike, alike[:1]} {
		for _, m := range candidates {
			without := prefixed("-", m.Tsx)
			if !slices.ContainsFunc(group, func(p *pb.HostPlatform) bool { return lacksModel(p, m.Name, without) != "" }) {
				return m.Name, override(append(prefixed("+", commonMitigations(group)), without...), wanted)
			}
		}
	}
	return "", nil
}

func commonMitigations(hosts []*pb.HostPlatform) []string {
	names := slices.Clone(mitigations)
	if Vendor(hosts[0].HostCpu) == Intel {
		names = append(names, intelMitigations...)
	}
	return slices.DeleteFunc(names, func(name string) bool {
		return slices.ContainsFunc(hosts, func(p *pb.HostPlatform) bool { return !hasWord(p.CpuFlags, name) })
	})
}

func prefixed(sign string, names []string) (flags []string) {
	for _, name := range names {
		flags = append(flags, sign+name)
	}
	return flags
}

func override(flags, by []string) []string {
	return append(slices.DeleteFunc(flags, func(f string) bool {
		return slices.ContainsFunc(by, func(b string) bool { return b[1:] == f[1:] })
	}), by...)
}

// Lacks returns why a host cannot run a model with flags, as a phrase that follows the host's name, or "".
// The models "", "host" and "max" have whatever the host has.
func Lacks(p *pb.HostPlatform, model string, flags []string) string {
	if len(flags) > 0 && p.CpuFlags == "" {
		return "runs a version of cairn that ignores CPU flags: upgrade it"
	}
	if why := lacksModel(p, model, flags); why != "" {
		return why
	}
	for _, f := range flags {
		switch name := strings.TrimLeft(f, "+-"); {
		case hasWord(p.CpuFlags, name):
		case !hasWord(p.AbsentCpuFlags, name): // this also keeps out QEMU's other options
			return fmt.Sprintf("has QEMU %s, which knows no CPU feature %s", p.QemuVersion, name)
		case strings.HasPrefix(f, "+"):
			return "lacks the CPU feature " + name
		}
	}
	return ""
}

func lacksModel(p *pb.HostPlatform, model string, flags []string) string {
	if model == "" || model == "host" || model == "max" || slices.Contains(p.CpuModels, model) {
		return ""
	}
	why := fmt.Sprintf("cannot run CPU model %s with %s", model, p.Accelerator)
	i := slices.IndexFunc(p.Cpus, func(m *pb.CPUModel) bool { return m.Name == model })
	if i < 0 {
		return why
	}
	missing := slices.DeleteFunc(slices.Clone(p.Cpus[i].Missing), func(name string) bool { return slices.Contains(flags, "-"+name) })
	if len(missing) == 0 {
		return ""
	}
	return why + ": it lacks " + strings.Join(missing, ", ")
}

func hasWord(words, word string) bool {
	for w := range strings.FieldsSeq(words) {
		if w == word {
			return true
		}
	}
	return false
}
