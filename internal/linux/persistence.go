// This file finds out whether data at a path would be where its owner expects it after a reboot.

package linux

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// mountTables are the files that say what should be mounted, and what is.
type mountTables struct{ fstab, units, mounted string }

var systemTables = mountTables{"/etc/fstab", "/etc/systemd/system/*.mount", "/proc/self/mounts"}

// CheckPersistent refuses a file or directory, which need not exist, that is in memory or below a mount point
// with nothing mounted on it. The error has the kind Conflict, and its text is a clause about "it".
//
// home is the directory of the daemon that asks, or "". If that is in memory too, the whole machine is a
// temporary one, and memory is accepted.
func CheckPersistent(path, home string) error {
	if err := CheckMounted(path); err != nil {
		return err
	}
	if InMemory(path) && (home == "" || !InMemory(home)) {
		return status.Errorf(status.Conflict, "it is on a file system in memory, so a reboot would destroy it")
	}
	return nil
}

// CheckMounted is the part of CheckPersistent that looks for missing mounts.
func CheckMounted(path string) error { return systemTables.checkMounted(path) }

// InMemory reports whether a path is on tmpfs or ramfs. A device's node is on one too, and does not count.
func InMemory(path string) bool {
	existing, _ := resolve(path)
	var on unix.Statfs_t
	if isDevice(existing) || unix.Statfs(existing, &on) != nil {
		return false
	}
	return uint32(on.Type) == unix.TMPFS_MAGIC || uint32(on.Type) == unix.RAMFS_MAGIC
}

func isDevice(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Mode()&fs.ModeDevice != 0
}

// resolve returns the longest part of a path that exists, and the whole path, both without symbolic links.
func resolve(path string) (existing, whole string) {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		return real, real
	}
	if filepath.Dir(path) == path {
		return path, path
	}
	existing, whole = resolve(filepath.Dir(path))
	return existing, filepath.Join(whole, filepath.Base(path))
}

func (t mountTables) checkMounted(path string) error {
	if _, path = resolve(path); isDevice(path) {
		return nil
	}
	wanted, err := t.wanted()
	if err != nil {
		return err
	}
	mounted, err := mountPoints(t.mounted)
	if err != nil {
		return err
	}
	for _, point := range wanted {
		if slices.Contains(mounted, point) { // first, because a look at an unrelated mount could hang
			continue
		}
		if _, point = resolve(point); below(path, point) && !slices.Contains(mounted, point) {
			return status.Errorf(status.Conflict, "it belongs on the file system of %s, which is not mounted", point)
		}
	}
	return nil
}

// below reports whether path is dir or inside it, unless dir is the root.
func below(path, dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }

// wanted returns the mount points that the machine is configured to have.
func (t mountTables) wanted() ([]string, error) {
	points, err := mountPoints(t.fstab)
	units, _ := filepath.Glob(t.units) // the pattern is valid
	for _, unit := range units {
		text, _ := os.ReadFile(unit) // one that cannot be read says nothing
		for line := range strings.Lines(string(text)) {
			if where, is := strings.CutPrefix(strings.TrimSpace(line), "Where=/"); is {
				points = append(points, filepath.Clean("/"+where))
			}
		}
	}
	return points, err
}

var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// mountPoints reads a file in the format of fstab(5).
func mountPoints(table string) (points []string, err error) {
	text, err := os.ReadFile(table)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot check that its file system is mounted: %w", err)
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 1 && f[0][0] != '#' && f[1][0] == '/' {
			points = append(points, filepath.Clean(mountEscapes.Replace(f[1])))
		}
	}
	return points, nil
}
