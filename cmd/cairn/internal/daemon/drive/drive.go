// Package drive lists block devices, finds the physical drives under a store, and reads their health
// with smartctl. It changes nothing, and what it cannot find out stays empty.
package drive

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/pb"
)

const (
	maxDrives = 24 // that are named for one store
	maxText   = 80 // bytes of a model or serial number
)

// Drive is a block device that is not made of others.
type Drive struct{ Device, Model, Serial string }

// Under returns the drives under a device, a file, or a file that is yet to be created. It looks
// through partitions, logical volumes and software RAID.
func Under(path string) []Drive {
	if device := DeviceOf(path); device != "" {
		return collect(nil, string(device))
	}
	return nil
}

// Device is the directory of a block device in sysfs.
type Device string

// DeviceOf returns the device at a path, or that of the path's file system. It returns "" if neither
// the path nor its directory exists.
func DeviceOf(path string) Device {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil && unix.Stat(filepath.Dir(path), &st) != nil {
		return ""
	}
	dev := st.Dev
	if st.Mode&unix.S_IFMT == unix.S_IFBLK {
		dev = st.Rdev
	}
	return Device(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(dev), unix.Minor(dev)))
}

// collect appends the drives under a block device, given by its directory in sysfs.
func collect(drives []Drive, link string) []Drive {
	dir, err := filepath.EvalSymlinks(link)
	if err != nil || len(drives) == maxDrives {
		return drives
	}
	if attribute(dir, "partition", 0) != "" {
		dir = filepath.Dir(dir)
	}
	parts, _ := os.ReadDir(filepath.Join(dir, "slaves")) // a plain drive has none
	for _, p := range parts {
		drives = collect(drives, filepath.Join(dir, "slaves", p.Name()))
	}
	d := Drive{Device: "/dev/" + filepath.Base(dir), Model: attribute(dir, "device/model", 0)}
	d.Serial = cmp.Or(attribute(dir, "device/serial", 0), // NVMe
		attribute(dir, "serial", 0),          // virtio
		attribute(dir, "device/vpd_pg80", 4)) // SCSI and SATA
	if len(parts) > 0 || slices.Contains(drives, d) {
		return drives
	}
	return append(drives, d)
}

// attribute returns the text of a sysfs file after a header, or "".
func attribute(dir, name string, header int) string {
	b, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil || len(b) < header {
		return ""
	}
	return printable(string(b[header:]), maxText)
}

// printable makes a drive's text safe for a terminal.
func printable(text string, limit int) string {
	text = strings.Join(strings.FieldsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }), " ")
	return text[:min(len(text), limit)]
}

// Describe returns the description of a disk that is made of drives.
func Describe(path string, drives []Drive) *pb.Disk {
	list := func(of func(Drive) string) string {
		var texts []string
		for _, d := range drives {
			if t := of(d); t != "" && !slices.Contains(texts, t) {
				texts = append(texts, t)
			}
		}
		return strings.Join(texts, ", ")
	}
	return &pb.Disk{Path: path, Model: list(func(d Drive) string { return d.Model }), Serial: list(func(d Drive) string { return d.Serial })}
}

// StablePath returns a name that survives a reboot for a device such as /dev/sdb. It returns any
// other path, and one without such a name, unchanged.
func StablePath(path string) string {
	return cmp.Or(stableNames(byID)[path], path)
}

const byID = "/dev/disk/by-id"

// stableNames returns, for each device, the first link in dir that leads to it.
func stableNames(dir string) map[string]string {
	names := map[string]string{}
	links, _ := os.ReadDir(dir) // missing without udev
	for _, l := range links {
		link := filepath.Join(dir, l.Name())
		// The name of a physical volume disappears when the disk is erased.
		if target, err := filepath.EvalSymlinks(link); err == nil && !strings.HasPrefix(l.Name(), "lvm-pv-") {
			names[target] = cmp.Or(names[target], link)
		}
	}
	return names
}
