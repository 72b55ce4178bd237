package manual_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/docs/samples"
)

// Every service reports when it is ready, and stops only after what depends on it.
func TestSystemdUnitsAreOrderedBeforeTheirUsers(t *testing.T) {
	for unit, settings := range map[string]string{
		"meta":    "Slice=cairn.slice OOMScoreAdjust=-900 ExecStart=--user NoNewPrivileges=yes SystemCallFilter=@system-service SystemCallFilter=landlock_restrict_self",
		"guard":   "Slice=cairn.slice",
		"libvirt": "After=cairn-host.service Before=libvirt-guests.service",
		"device":  "Wants=remote-fs-pre.target Before=remote-fs-pre.target Before=kubelet.service Before=containerd.service",
		"host": "Slice=cairn.slice After=cairn-meta.service After=cairn-guard.service Wants=remote-fs-pre.target Before=remote-fs-pre.target " +
			"Before=cairn-device.service Before=pve-storage.target Before=pve-guests.service Before=libvirt-guests.service",
	} {
		text, err := samples.Files.ReadFile("cairn-" + unit + ".service")
		if err != nil {
			t.Fatal(err)
		}
		for setting := range strings.FieldsSeq("Type=notify " + settings) {
			key, value, _ := strings.Cut(setting, "=")
			if !regexp.MustCompile("(?m)^" + key + "=(.* )?" + value + "( |$)").Match(text) {
				t.Errorf("cairn-%s.service lacks %s", unit, setting)
			}
		}
	}
}

// The socket unit has the path and name that the sample host expects, and systemd restarts both
// daemons without limit.
func TestSystemdUnitsMatchSampleHost(t *testing.T) {
	read := func(name string) string {
		b, err := samples.Files.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	file := filepath.Join(t.TempDir(), "host.toml")
	if err := os.WriteFile(file, []byte(read("host.toml")), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.LoadHost(file)
	if err != nil {
		t.Fatal(err)
	}
	unit := read("cairn-host.socket")
	for _, line := range []string{"ListenStream=" + c.NBD, "FileDescriptorName=" + config.NbdSocketName} {
		if !strings.Contains(unit, line+"\n") {
			t.Errorf("cairn-host.socket has no line %q", line)
		}
	}
	for _, name := range []string{"cairn-host.service", "cairn-meta.service"} {
		lines := []string{"StartLimitIntervalSec=0", "Restart=always"}
		if name == "cairn-host.service" {
			lines = append(lines, "KillMode=process", "OOMPolicy=continue") // guests survive the exit of any process
		}
		for _, line := range lines {
			if !strings.Contains(read(name), line+"\n") {
				t.Errorf("%s has no line %q", name, line)
			}
		}
	}
}
