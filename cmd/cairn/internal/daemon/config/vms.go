package config

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/vmhook/cage"
)

// VMs holds a host's settings for VM isolation and networking.
type VMs struct {
	QEMU         string   `toml:"qemu,omitempty"`          // path of QEMU's binary
	BootDirs     []string `toml:"boot_dirs,omitempty"`     // directories allowed for --kernel and --initrd
	VMUIDs       string   `toml:"vm_uids,omitempty"`       // uid range for QEMU, one uid for each VM
	VMUnfiltered bool     `toml:"vm_unfiltered,omitempty"` // allows QEMU to run without its seccomp filter
	Bridges      []string `toml:"bridges,omitempty"`       // bridges for VM NICs; requires a fencing agent
	UserNICs     bool     `toml:"user_nics,omitempty"`     // allows NAT NICs

	RequireVMIsolation *bool `toml:"require_vm_isolation,omitempty"` // see MustIsolate

	users cage.Users `toml:"-"`
}

// defaultUIDs is above the ranges of distributions, systemd, containers (subuid), SSSD and Samba,
// and below systemd's range for foreign files.
const defaultUIDs = "2100000000-2100065535"

// uidMax is the highest valid uid; the next value means "none" to the kernel.
const uidMax = 1<<32 - 2

// MustIsolate reports whether the host refuses VMs if it cannot isolate QEMU. Only an explicit false turns that off.
func (c *VMs) MustIsolate() bool { return c.RequireVMIsolation == nil || *c.RequireVMIsolation }

func (c *VMs) check() error {
	if c.QEMU != "" && !filepath.IsAbs(c.QEMU) {
		return fmt.Errorf("qemu = %q is not an absolute path", c.QEMU)
	}
	for _, dir := range c.BootDirs {
		if !filepath.IsAbs(dir) {
			return fmt.Errorf("boot_dirs: %q is not an absolute path", dir)
		}
	}
	for _, b := range c.Bridges {
		if err := state.CheckBridge(b); err != nil {
			return fmt.Errorf("bridges: %w", err)
		}
	}
	text := cmp.Or(c.VMUIDs, defaultUIDs)
	first, last, _ := strings.Cut(text, "-")
	from, ferr := strconv.ParseUint(first, 10, 32)
	to, terr := strconv.ParseUint(last, 10, 32)
	if ferr != nil || terr != nil || from == 0 || to < from || to > uidMax {
		return fmt.Errorf("vm_uids = %q is not a valid uid range such as %q", text, defaultUIDs)
	}
	c.users = cage.Users{First: int(from), Last: int(to)}
	return nil
}

// Users returns the uid range of this host's VMs.
func (c *VMs) Users() cage.Users { return c.users }
