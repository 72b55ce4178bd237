package machine

import (
	"context"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// UEFI consists of two parts: the code, which is the host's, and what it remembers, as the
// order in which to boot, which is a small volume of the VM's own and so goes where the VM
// goes. Both are read and written as flash memory.

// flash are the files of a UEFI; vars is the second part as it leaves the factory.
type flash struct{ code, vars string }

// uefi are where distributions have each kind, in its size of 4 MiB in all.
var uefi = map[string][]flash{
	UEFI: {
		{"/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd"},         // Debian, Ubuntu
		{"/usr/share/edk2/x64/OVMF_CODE.4m.fd", "/usr/share/edk2/x64/OVMF_VARS.4m.fd"}, // Arch
		{"/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd"},               // where that size is the only one
	},
	SecureUEFI: {
		{"/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"},
		{"/usr/share/OVMF/OVMF_CODE.secboot.fd", "/usr/share/OVMF/OVMF_VARS.secboot.fd"},
	},
}

// MemoryOfUEFI is the size of what UEFI remembers, in bytes.
const MemoryOfUEFI = 528 << 10

// findUEFI returns the files of this host's UEFI of a kind.
func findUEFI(kind string) (code, vars string, err error) {
	for _, f := range uefi[kind] {
		st, err := os.Stat(f.vars)
		if _, cerr := os.Stat(f.code); cerr == nil && err == nil && st.Size() == MemoryOfUEFI {
			return f.code, f.vars, nil
		}
	}
	return "", "", status.Errorf(status.NotFound, "this host has no firmware %q for VMs: apt-get install ovmf", kind)
}

// BlankUEFI is what a kind of UEFI remembers in a machine that has never run.
func BlankUEFI(kind string) ([]byte, error) {
	_, vars, err := findUEFI(kind)
	if err != nil {
		return nil, err
	}
	b, err := os.ReadFile(vars)
	if err != nil {
		return nil, status.Errorf(status.IO, "UEFI: %w", err)
	}
	return b, nil
}

// firmwareArgs are the flash memory of a machine with UEFI. The BIOS of a machine without a
// screen is told to speak on the serial console, as UEFI does anyway: a failed boot shows there.
func (s *Spec) firmwareArgs() ([]string, error) {
	if s.Firmware == "" {
		if s.Kernel == "" && s.Display == "" {
			return []string{"-machine", "graphics=off"}, nil
		}
		return nil, nil
	}
	code, _, err := findUEFI(s.Firmware)
	if err != nil {
		return nil, err
	}
	for _, d := range s.Disks {
		if d.Kind == Firmware {
			args, err := partArgs([]part{{"-blockdev", object{"driver": "file", "node-name": "uefi", "filename": code, "read-only": true}}})
			if s.Firmware == SecureUEFI { // only the firmware itself may write to its keys
				args = append(args, "-machine", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on")
			}
			return append(args, "-machine", fmt.Sprintf("pflash0=uefi,pflash1=%s", rawNode(d.Slot, 0))), err
		}
	}
	return nil, status.Errorf(status.Invalid, "VM %s has no volume for what UEFI remembers", s.Name)
}

// screenArgs are a screen, a keyboard and a pointer, and who shows them.
func (s *Spec) screenArgs(f files) (args []string) {
	for _, d := range s.Disks {
		if d.Kind == Seed {
			args = append(args, "-device", "virtio-scsi-pci,id=scsi")
			break
		}
	}
	switch {
	case s.Display == VNC:
		return append(args, "-vnc", "unix:"+chardevPath(f.screen), "-device", "VGA,id=screen", "-device", "qemu-xhci,id=usb", "-device", "usb-tablet,bus=usb.0")
	case s.Layout.Version > 2 && s.Kernel == "":
		// Nobody sees it. Without one, GRUB as Debian's cloud images set it up resets the
		// machine for ever.
		return append(args, "-device", "VGA,id=screen")
	}
	return args
}

// Screen connects a viewer to the machine's screen. The socket is in the folder that QEMU can
// write to: what is no socket of its own is not followed.
func (m *Machine) Screen(ctx context.Context) (net.Conn, error) {
	if m.spec.Display == "" {
		return nil, status.Errorf(status.Conflict, "VM %s was started without a screen", m.spec.Name)
	}
	fd, err := unix.Open(m.files.screen, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "the screen of VM %s: %w", m.spec.Name, err)
	}
	defer func() { _ = unix.Close(fd) }() // a path
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return nil, status.Errorf(status.Permission, "the screen of VM %s is no socket", m.spec.Name)
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "the screen of VM %s: %w", m.spec.Name, err)
	}
	return conn, nil
}
