// This file records whether an administrator chose the host files that a VM boots from. Hosts keep
// everybody else out of private directories.

package state

import "github.com/cairnstore/cairn/proto/pb"

// setPublicBoot sets vm.PublicBoot. A mark that vm has already, as from a snapshot, stays.
func (a *apply) setPublicBoot(old, vm *pb.VM) {
	switch {
	case FormatOf(a.kv) < 7:
	case vm.Kernel+vm.Initrd == "":
		vm.PublicBoot = false
	case vm.Kernel == old.GetKernel() && vm.Initrd == old.GetInitrd():
		vm.PublicBoot = old.GetPublicBoot() && (vm.PublicBoot || !a.byAdmin()) // an administrator may confirm them
	default:
		keepsFile := vm.Kernel == old.GetKernel() || vm.Initrd != "" && vm.Initrd == old.GetInitrd()
		vm.PublicBoot = vm.PublicBoot || !a.byAdmin() || keepsFile && old.GetPublicBoot()
	}
}

// byAdmin reports whether an administrator has sent the command, or has created the task that did.
func (a *apply) byAdmin() bool {
	if a.task == nil {
		return !a.notAdmin
	}
	return a.task.Creator == "" || a.onlyAdminWrites(a.task.Creator)
}
