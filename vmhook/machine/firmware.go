// This file configures a machine's firmware and display.

package machine

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// UEFI has two parts, both accessed as flash memory. The code comes from the host. The variables,
// such as the boot order, are in a small volume that belongs to the VM and so follows it.

// MemoryOfUEFI is the size of the UEFI variable store in bytes.
const MemoryOfUEFI = platform.VarsBytes

// findUEFI returns this host's files for a firmware kind. Tests replace it.
var findUEFI = platform.System{}.FindFirmware

// BlankUEFI returns the initial variable store of a firmware kind.
func BlankUEFI(kind string) ([]byte, error) {
	flash, err := findUEFI(kind)
	if err != nil {
		return nil, err
	}
	b, err := os.ReadFile(flash.Vars)
	if err != nil {
		return nil, status.Errorf(status.IO, "UEFI: %w", err)
	}
	return b, nil
}

// firmwareArgs configures the flash memory of a UEFI machine. The BIOS of a machine without a
// display is told to use the serial console, as UEFI does anyway, so that boot failures are visible
// there.
func (s *Spec) firmwareArgs() ([]string, error) {
	if s.Firmware == "" {
		if s.Kernel == "" && s.Display == "" {
			return []string{"-machine", "graphics=off"}, nil
		}
		return nil, nil
	}
	flash, err := findUEFI(s.Firmware)
	if err != nil {
		return nil, err
	}
	for _, d := range s.Disks {
		if d.Kind == Firmware {
			args, err := partArgs([]part{{"-blockdev", object{"driver": "file", "node-name": "uefi", "filename": flash.Code, "read-only": true}}})
			if s.Firmware == SecureUEFI { // only the firmware itself may write its keys
				args = append(args, "-machine", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on")
			}
			return append(args, "-machine", fmt.Sprintf("pflash0=uefi,pflash1=%s", rawNode(d.Slot, 0))), err
		}
	}
	return nil, status.Errorf(status.Invalid, "VM %s has no volume for its UEFI variables", s.Name)
}

// screenArgs adds the seed's controller, the display, the input devices and the VNC server.
func (s *Spec) screenArgs(f files) (args []string) {
	l := s.Layout
	scsi, screen := ",id=scsi", ",id=screen"
	if l.fixed() {
		// QEMU sizes a ROM after its file, which a later version may enlarge, and a migration
		// fails if the sizes differ.
		scsi, screen = scsi+",num_queues=1", screen+",romsize=131072"
	} else if l.Queues > 0 {
		scsi += fmt.Sprintf(",num_queues=%d", l.Queues)
	}
	for _, d := range s.Disks {
		if d.Kind == Seed {
			args = l.rootDevice("virtio-scsi-pci", scsi)
			break
		}
	}
	switch {
	case s.Display == VNC:
		return slices.Concat(args, []string{"-vnc", "unix:" + chardevPath(f.screen)}, l.rootDevice("VGA", screen),
			l.rootDevice("qemu-xhci", ",id=usb"), []string{"-device", "usb-tablet,bus=usb.0"})
	case l.Version > 2 && s.Kernel == "":
		// The display is not exposed, but without one GRUB as configured in Debian's cloud images
		// resets the machine in a loop.
		return append(args, l.rootDevice("VGA", screen)...)
	}
	return args
}

// Screen connects a viewer to the machine's display. The socket is in a directory that QEMU can
// write to, so symlinks and other file types are rejected.
func (m *Machine) Screen(ctx context.Context) (net.Conn, error) {
	if m.spec.Display == "" {
		return nil, status.Errorf(status.Conflict, "VM %s was started without a display", m.spec.Name)
	}
	fd, err := unix.Open(m.files.screen, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "display of VM %s: %w", m.spec.Name, err)
	}
	defer func() { _ = unix.Close(fd) }() // an O_PATH descriptor has nothing to flush
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return nil, status.Errorf(status.Permission, "the display of VM %s is not a socket", m.spec.Name)
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "display of VM %s: %w", m.spec.Name, err)
	}
	return conn, nil
}
