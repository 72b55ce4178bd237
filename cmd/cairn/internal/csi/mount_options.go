// This file translates mount options, as mount(8) takes them, into the arguments of mount(2).

package csi

import (
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// mountOptions are the arguments of mount(2).
type mountOptions struct {
	flags uintptr
	data  []string // for the file system
}

func (o mountOptions) readOnly() bool { return o.flags&unix.MS_RDONLY != 0 }

const (
	atimeFlags = unix.MS_NOATIME | unix.MS_RELATIME | unix.MS_STRICTATIME
	ownerFlags = unix.MS_NOSUID | unix.MS_NODEV
)

// flagOptions are the options that the file system does not parse, with the flags that each clears
// and then sets.
var flagOptions = map[string]struct{ set, clear uintptr }{
	"ro": {set: unix.MS_RDONLY}, "rw": {clear: unix.MS_RDONLY},
	"nosuid": {set: unix.MS_NOSUID}, "suid": {clear: unix.MS_NOSUID},
	"nodev": {set: unix.MS_NODEV}, "dev": {clear: unix.MS_NODEV},
	"noexec": {set: unix.MS_NOEXEC}, "exec": {clear: unix.MS_NOEXEC},
	"sync": {set: unix.MS_SYNCHRONOUS}, "async": {clear: unix.MS_SYNCHRONOUS}, "dirsync": {set: unix.MS_DIRSYNC},
	"noatime": {unix.MS_NOATIME, atimeFlags}, "atime": {clear: unix.MS_NOATIME},
	"relatime": {unix.MS_RELATIME, atimeFlags}, "norelatime": {clear: unix.MS_RELATIME},
	"strictatime": {unix.MS_STRICTATIME, atimeFlags}, "nostrictatime": {clear: unix.MS_STRICTATIME},
	"nodiratime": {set: unix.MS_NODIRATIME}, "diratime": {clear: unix.MS_NODIRATIME},
	"lazytime": {set: unix.MS_LAZYTIME}, "nolazytime": {clear: unix.MS_LAZYTIME},
	"iversion": {set: unix.MS_I_VERSION}, "noiversion": {clear: unix.MS_I_VERSION},
	"silent": {set: unix.MS_SILENT}, "loud": {clear: unix.MS_SILENT},
	"nosymfollow": {set: unix.MS_NOSYMFOLLOW}, "symfollow": {clear: unix.MS_NOSYMFOLLOW},
	"user": {set: ownerFlags | unix.MS_NOEXEC}, "users": {set: ownerFlags | unix.MS_NOEXEC},
	"owner": {set: ownerFlags}, "group": {set: ownerFlags},
	"": {}, "defaults": {}, "auto": {}, "noauto": {}, "_netdev": {}, "nofail": {}, "nomand": {},
	"nouser": {}, "nousers": {}, "noowner": {}, "nogroup": {},
}

// Names of options, without their values.
var (
	commentOptions = strings.Fields("comment user helper uhelper X-mount.mkdir")
	contextOptions = strings.Fields("context fscontext defcontext rootcontext seclabel")
	// With these, mount(8) does something other than mounting the device's file system.
	refusedOptions = strings.Fields("bind rbind move remount loop offset sizelimit shared rshared slave rslave private rprivate unbindable runbindable")
)

// maxMountData is the length beyond which the kernel truncates the file system's options.
const maxMountData = 4000

// parseMountOptions parses comma-separated lists of options. Like mount(8), it drops security
// contexts on a machine without SELinux.
func parseMountOptions(lists []string, selinux bool) (o mountOptions, err error) {
	for _, list := range lists {
		if strings.Count(list, `"`)%2 != 0 {
			return o, status.Errorf(status.Invalid, "mount option %s has an unmatched quote: correct the PersistentVolume's mountOptions", list)
		}
		for _, option := range splitOptions(list) {
			name, _, _ := strings.Cut(option, "=")
			f, isFlag := flagOptions[option]
			switch {
			case isFlag:
				o.flags = o.flags&^f.clear | f.set
			case slices.Contains(commentOptions, name), slices.Contains(contextOptions, name) && !selinux:
			case slices.Contains(refusedOptions, name), strings.HasPrefix(name, "X-mount."):
				return o, status.Errorf(status.Invalid, "mount option %q is not supported: remove it from the PersistentVolume's mountOptions", option)
			case !strings.HasPrefix(strings.ToLower(name), "x-"):
				o.data = append(o.data, option)
			}
		}
	}
	if len(strings.Join(o.data, ",")) > maxMountData {
		return o, status.Errorf(status.Invalid, "the mount options are longer than %d bytes: shorten the PersistentVolume's mountOptions", maxMountData)
	}
	return o, nil
}

// splitOptions splits a list at the commas outside double quotes.
func splitOptions(list string) (options []string) {
	start, quoted := 0, false
	for i, c := range list + "," {
		if c == '"' {
			quoted = !quoted
		} else if c == ',' && !quoted {
			options = append(options, strings.TrimSpace(list[start:i]))
			start = i + 1
		}
	}
	return options
}

// hasSELinux reports whether SELinux is enabled and has a policy. Until it has one, every process
// has the context "kernel".
func hasSELinux() bool {
	kinds, _ := os.ReadFile("/proc/filesystems")       // without /proc, staging fails anyway
	label, _ := os.ReadFile("/proc/self/attr/current") // unreadable without a security module
	return strings.Contains(string(kinds), "selinuxfs") && !strings.HasPrefix(string(label), "kernel")
}

// rejected returns the first option that a file system rejects, or "" if the kernel does not tell.
func (o mountOptions) rejected(kind string) string {
	fd, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return ""
	}
	defer func() { _ = unix.Close(fd) }() // nothing was created
	for _, option := range o.data {
		if name, value, has := strings.Cut(option, "="); has {
			err = unix.FsconfigSetString(fd, name, strings.Trim(value, `"`))
		} else {
			err = unix.FsconfigSetFlag(fd, name)
		}
		if errors.Is(err, unix.EINVAL) {
			return option
		}
	}
	return ""
}
