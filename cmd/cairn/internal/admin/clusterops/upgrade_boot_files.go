// This file names the VMs that an upgraded host without boot_dirs does not start.

package clusterops

import (
	"context"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/vmhook/cage"
)

// warnOfBootFiles cannot refuse, because hosts do not report their boot directories.
func (u *upgrader) warnOfBootFiles(ctx context.Context) error {
	if u.Rollback {
		return nil
	}
	outside := func(file string) bool { return file != "" && !strings.HasPrefix(file, cage.DefaultBootDir+"/") }
	vms, err := vmops.VMs(u.Session).List(ctx)
	var names []string
	for _, vm := range vms {
		if vm.PublicBoot && (outside(vm.Kernel) || outside(vm.Initrd)) {
			names = append(names, vm.Name)
		}
	}
	if len(names) > 0 {
		u.Say("warning: an upgraded host without boot_dirs cannot start or receive these VMs, whose boot files are outside %s and were not chosen by an "+
			"administrator: %s; set boot_dirs in host.toml, or confirm the files with `cairn vm set VM --kernel FILE`", cage.DefaultBootDir, units.Some(names))
	}
	return err
}
