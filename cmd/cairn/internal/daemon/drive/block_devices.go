// This file reads what the kernel knows about the machine's block devices, without opening any.

package drive

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
)

// The states of a pb.BlockDevice.
const (
	free         = "free"
	holdsStore   = "store"
	mounted      = "mounted"
	partitioned  = "partitioned"
	hasSignature = "signature"
	inUse        = "in-use"
	unusable     = "unusable"
	unresponsive = "unresponsive"
)

// notADisk matches memory, optical and floppy drives, and the devices of cairn's own volumes.
var notADisk = lazy.Regexp(`^/dev/(z?ram|sr|fd|nbd|ublkb)\d`)

// blockDevice has no state as long as only its content can tell.
type blockDevice struct {
	*pb.BlockDevice
	number string // MAJOR:MINOR
	whole  string // of a partition, as /dev/sdb
}

// blockDevices returns the devices that have a medium. root is "/" except in tests.
func blockDevices(root string) (all []blockDevice, err error) {
	class := filepath.Join(root, "sys/class/block")
	entries, err := os.ReadDir(class)
	if err != nil {
		return nil, err
	}
	mounts, err := mountPoints(root)
	if err != nil {
		return nil, err
	}
	loops := map[string]string{} // by the path behind them
	for _, e := range entries {
		if behind := attribute(class, e.Name()+"/loop/backing_file", 0); behind != "" {
			loops[filepath.Join(root, behind)] = e.Name()
		}
	}
	stable := stableNames(filepath.Join(root, byID))
	for _, e := range entries {
		dir, err := filepath.EvalSymlinks(filepath.Join(class, e.Name()))
		if err != nil {
			continue // it has just been removed
		}
		sectors, _ := strconv.ParseUint(attribute(dir, "size", 0), 10, 64) // likewise
		drives := collect(nil, dir)
		if sectors == 0 || attribute(dir, "hidden", 0) == "1" || slices.ContainsFunc(drives, func(d Drive) bool { return notADisk().MatchString(d.Device) }) {
			continue
		}
		node := nodeOf(root, dir)
		d := blockDevice{number: attribute(dir, "dev", 0),
			BlockDevice: &pb.BlockDevice{Device: node, Disk: Describe(cmp.Or(stable[node], node), drives), SizeBytes: sectors * sectorBytes}}
		if attribute(dir, "partition", 0) != "" {
			d.whole = nodeOf(root, filepath.Dir(dir))
		}
		holders, _ := os.ReadDir(filepath.Join(dir, "holders")) // likewise
		switch where := cmp.Or(mounts[d.number], mounts[node]); {
		case where != "":
			d.State, d.Detail = mounted, where
		case loops[node] != "":
			d.State, d.Detail = inUse, "part of "+loops[node]
		case len(holders) > 0:
			d.State, d.Detail = inUse, "part of "+cmp.Or(attribute(class, holders[0].Name()+"/dm/name", 0), holders[0].Name())
		case attribute(dir, "ro", 0) == "1":
			d.State, d.Detail = unusable, "read-only"
		}
		all = append(all, d)
	}
	return all, nil
}

// nodeOf returns the path of the device with a directory in sysfs, where "!" stands for a slash.
func nodeOf(root, dir string) string {
	return filepath.Join(root, "dev", strings.ReplaceAll(filepath.Base(dir), "!", "/"))
}

// mountPoints says where devices are mounted, by number and by path. Btrfs and swap report only a path.
func mountPoints(root string) (map[string]string, error) {
	out := map[string]string{}
	addPath := func(path, where string) {
		if !strings.HasPrefix(path, "/dev/") { // any other may be on a file system that hangs
			return
		}
		if node, err := filepath.EvalSymlinks(filepath.Join(root, path)); err == nil {
			out[node] = cmp.Or(out[node], where)
		}
	}
	mounts, err := os.ReadFile(filepath.Join(root, "proc/self/mountinfo"))
	for line := range strings.Lines(string(mounts)) {
		f := strings.Fields(line)
		if dash := slices.Index(f, "-"); dash > 4 && dash+2 < len(f) {
			where := "at " + printable(strings.ReplaceAll(f[4], `\040`, " "), maxText)
			out[f[2]] = cmp.Or(out[f[2]], where)
			addPath(f[dash+2], where)
		}
	}
	swaps, _ := os.ReadFile(filepath.Join(root, "proc/swaps")) // missing in a kernel without swap
	for line := range strings.Lines(string(swaps)) {
		path, _, _ := strings.Cut(line, " ")
		addPath(path, "as swap")
	}
	return out, err
}

// signature returns udev's name for a device's content, such as ext4 or crypto_LUKS, or "".
func (d blockDevice) signature(root string) string {
	record, _ := os.ReadFile(filepath.Join(root, "run/udev/data", "b"+d.number)) // missing without udev
	for line := range strings.Lines(string(record)) {
		if name, found := strings.CutPrefix(line, "E:ID_FS_TYPE="); found {
			return printable(name, maxText)
		}
	}
	return ""
}

// relatePartitions keeps a device from looking available while it overlaps one that is not.
func relatePartitions(root string, all []blockDevice) {
	own, byNode := map[string]string{}, map[string]blockDevice{}
	for _, d := range all {
		own[d.Device], byNode[d.Device] = d.State, d
	}
	available := func(state string) bool { return state == free || state == hasSignature || state == partitioned }
	for _, part := range all {
		whole, found := byNode[part.whole]
		name := filepath.Base(part.Device)
		switch {
		case !found:
		case (!available(own[part.whole]) || whole.signature(root) != "") && available(part.State):
			part.State, part.Detail = inUse, "part of "+filepath.Base(part.whole)
		case !available(whole.State):
		case part.State == mounted:
			whole.State, whole.Detail = mounted, name+" "+part.Detail
		case available(part.State), part.State == unusable: // such as a boot partition that is too small
			whole.State, whole.Detail = partitioned, ""
		default:
			whole.State, whole.Detail = inUse, "see its partition "+name
		}
	}
}
