// This file tells what kind of disk holds a store.

package drive

import (
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// The kinds of disks.
const (
	HDD       = "hdd"
	SSD       = "ssd"        // with a write cache that it reports as volatile
	DirectSSD = "ssd-direct" // without one
	Virtual   = "virtual"
	Memory    = "memory"
	Unknown   = "unknown"
)

// virtualNames begin the names of devices that do not show the hardware behind them.
var virtualNames = []string{"vd", "xvd", "loop", "nbd", "rbd", "zd", "drbd"}

// KindOf returns the kind of the disk at a path. It is Unknown if its drives differ.
func KindOf(path string) string {
	var fs unix.Statfs_t
	var st unix.Stat_t
	file := unix.Stat(path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG // the node of a device is in memory too
	if file && unix.Statfs(path, &fs) == nil && (fs.Type == unix.TMPFS_MAGIC || uint32(fs.Type) == unix.RAMFS_MAGIC) {
		return Memory
	}
	return commonKind("/sys/class/block", Under(path))
}

func commonKind(sysfs string, drives []Drive) string {
	var kinds []string
	for _, d := range drives {
		kinds = append(kinds, kindAt(filepath.Join(sysfs, filepath.Base(d.Device))))
	}
	if kinds = slices.Compact(kinds); len(kinds) != 1 {
		return Unknown
	}
	return kinds[0]
}

// kindAt returns the kind of the drive with a directory in sysfs.
func kindAt(dir string) string {
	named := func(prefix string) bool { return strings.HasPrefix(filepath.Base(dir), prefix) }
	switch rotational := attribute(dir, "queue/rotational", 0); {
	case named("ram"), named("zram"):
		return Memory
	case slices.ContainsFunc(virtualNames, named):
		return Virtual
	case rotational == "":
		return Unknown
	case rotational == "1":
		return HDD
	case attribute(dir, "queue/write_cache", 0) == "write through":
		return DirectSSD
	}
	return SSD
}
