// This file finds UEFI firmware. Source of the descriptors' format and search order:
// docs/interop/firmware.json in QEMU.

package platform

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// The kinds of firmware besides the BIOS, which comes with QEMU.
const (
	UEFI       = "uefi"
	SecureUEFI = "uefi-secure" // Secure Boot with the keys that PCs ship with
)

// VarsBytes is the size of the variable store of a 4 MiB build. A VM's variables work only with a
// build of the size that created them, so other builds are not used.
const VarsBytes = 528 << 10

// Flash names the files of a UEFI build.
type Flash struct {
	Code string
	Vars string // the template of the variable store
}

// descriptorDirs lists the directories of firmware descriptors. A file in a later directory
// replaces the file of the same name in an earlier one.
var descriptorDirs = []string{"/usr/share/qemu/firmware", "/etc/qemu/firmware"}

// usualFlash lists the builds to try if no descriptor names a usable one.
var usualFlash = map[string][]Flash{
	UEFI: {
		{"/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd"},         // Debian, Ubuntu
		{"/usr/share/edk2/ovmf/OVMF_CODE.fd", "/usr/share/edk2/ovmf/OVMF_VARS.fd"},     // RHEL
		{"/usr/share/edk2/x64/OVMF_CODE.4m.fd", "/usr/share/edk2/x64/OVMF_VARS.4m.fd"}, // Arch
		{"/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd"},               // distributions that ship only that size
	},
	SecureUEFI: {
		{"/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"},
		{"/usr/share/edk2/ovmf/OVMF_CODE.secboot.fd", "/usr/share/edk2/ovmf/OVMF_VARS.secboot.fd"},
		{"/usr/share/OVMF/OVMF_CODE.secboot.fd", "/usr/share/OVMF/OVMF_VARS.secboot.fd"},
	},
}

// FindFirmware returns the files of a kind of firmware.
func (s System) FindFirmware(kind string) (Flash, error) {
	for _, f := range s.flashes(kind) {
		code, cerr := filepath.EvalSymlinks(f.Code) // a sandbox contains the file, but not the links to it
		if vars, err := os.Stat(f.Vars); cerr == nil && err == nil && vars.Size() == VarsBytes {
			return Flash{code, f.Vars}, nil
		}
	}
	return Flash{}, status.Errorf(status.NotFound, "this host has no firmware %q for VMs: install the package ovmf (Debian, Ubuntu) or edk2-ovmf (RHEL)", kind)
}

// flashes returns the builds of a kind that may be installed, in order of preference.
func (s System) flashes(kind string) (out []Flash) {
	for _, path := range s.descriptors() {
		var d descriptor
		// An empty file hides the descriptor of its name, and an invalid one must not hide the others.
		if text, err := os.ReadFile(path); err == nil && json.Unmarshal(text, &d) == nil && d.kind() == kind {
			out = append(out, Flash{d.Mapping.Executable.Filename, d.Mapping.Template.Filename})
		}
	}
	out = append(out, usualFlash[kind]...)
	for i, f := range out {
		out[i] = Flash{s.Root + f.Code, s.Root + f.Vars}
	}
	return out
}

// descriptors returns the paths of the descriptors, sorted by file name.
func (s System) descriptors() (paths []string) {
	byName := map[string]string{}
	for _, dir := range descriptorDirs {
		files, _ := os.ReadDir(s.Root + dir) // most hosts lack one of the directories
		for _, f := range files {
			if strings.HasSuffix(f.Name(), ".json") {
				byName[f.Name()] = filepath.Join(s.Root+dir, f.Name())
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		paths = append(paths, byName[name])
	}
	return paths
}

// descriptor is a file in which a distribution describes a firmware build.
type descriptor struct {
	Interfaces []string `json:"interface-types"`
	Mapping    struct {
		Device, Mode string
		Executable   flashFile
		Template     flashFile `json:"nvram-template"`
	}
	Targets  []target
	Features []string
}

type flashFile struct{ Filename, Format string }

type target struct {
	Architecture string
	Machines     []string // glob patterns
}

func (t target) isQ35() bool {
	return t.Architecture == "x86_64" && slices.ContainsFunc(t.Machines, func(m string) bool { return m == "*" || strings.HasPrefix(m, "pc-q35-") })
}

// kind returns the kind of firmware that a build can serve as, or "".
func (d *descriptor) kind() string {
	m := d.Mapping
	split := m.Device == "flash" && (m.Mode == "" || m.Mode == "split") && m.Executable.Format == "raw" && m.Template.Format == "raw"
	has := func(feature string) bool { return slices.Contains(d.Features, feature) }
	switch {
	case !split || !slices.Contains(d.Interfaces, "uefi") || !slices.ContainsFunc(d.Targets, target.isQ35):
		return ""
	case has("secure-boot") && has("enrolled-keys"):
		return SecureUEFI
	case has("enrolled-keys") || has("requires-smm"):
		return ""
	}
	return UEFI
}
