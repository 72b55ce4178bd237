// This file asks KVM whether it has Hyper-V's interface, which a kernel can be built without.

package kvm

import "golang.org/x/sys/unix"

const kvmCheckExtension = 0xae03

// hypervCapabilities are KVM_CAP_HYPERV and its _VAPIC, _SPIN, _TIME, _SYNIC2, _VP_INDEX, _TLBFLUSH
// and _SEND_IPI.
var hypervCapabilities = []uintptr{44, 45, 46, 96, 148, 149, 155, 161}

// HasHyperV reports whether KVM offers the enlightenments that Linux has had since 4.20.
func HasHyperV() bool {
	fd, err := unix.Open(devKVM, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }() // nothing was written
	for _, capability := range hypervCapabilities {
		if has, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), kvmCheckExtension, capability); errno != 0 || has == 0 {
			return false
		}
	}
	return true
}
