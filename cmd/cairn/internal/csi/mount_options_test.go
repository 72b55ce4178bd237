package csi

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

func TestMountOptions(t *testing.T) {
	const context = `context="system_u:object_r:container_file_t:s0:c1,ro,c2"`
	for _, c := range []struct {
		lists   string
		selinux bool
		flags   uintptr
		data    string
	}{
		{lists: "_netdev nofail,defaults,,noauto x-systemd.device-timeout=5 X-app.a comment=b X-mount.mkdir=0700"},
		{lists: "noatime,discard commit=5", flags: unix.MS_NOATIME, data: "discard commit=5"},
		{lists: "ro,noexec rw,exec"},
		{lists: "noatime strictatime,lazytime", flags: unix.MS_STRICTATIME | unix.MS_LAZYTIME},
		{lists: "users,exec", flags: unix.MS_NOSUID | unix.MS_NODEV},
		{lists: "nodev," + context + ",discard", selinux: true, flags: unix.MS_NODEV, data: context + " discard"},
		{lists: "nodev," + context + ",discard", flags: unix.MS_NODEV, data: "discard"},
		{lists: `x-note="a,ro,b"`},
	} {
		o, err := parseMountOptions(strings.Fields(c.lists), c.selinux)
		if err != nil || o.flags != c.flags || strings.Join(o.data, " ") != c.data {
			t.Errorf("%s: flags %#x, data %q, %v", c.lists, o.flags, o.data, err)
		}
	}
	for _, bad := range []string{"bind", "noatime,remount", "offset=4096", "X-mount.subdir=a", `context="a,b`, strings.Repeat("discard,", 600)} {
		if _, err := parseMountOptions([]string{bad}, true); status.Of(err) != status.Invalid {
			t.Errorf("%.40s: %v", bad, err)
		}
	}
}
