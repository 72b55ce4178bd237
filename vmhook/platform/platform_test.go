package platform

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// emptySystem returns a machine on which nothing is installed.
func emptySystem(t *testing.T) System {
	root, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", root+"/usr/bin")
	return System{Root: root, Arch: "amd64"}
}

// install writes a file as a package manager does, by renaming it into place.
func install(t *testing.T, s System, path, text string) {
	t.Helper()
	path = s.Root + path
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path+".new", []byte(text), 0o755), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
}

// fakeQEMU returns a script that answers a probe.
func fakeQEMU(major, minor int, machines ...string) string {
	return fmt.Sprintf(`#!/bin/sh
echo '{"QMP": {}}'
while read -r line; do case $line in
*query-version*) echo '{"return": {"qemu": {"major": %d, "minor": %d, "micro": 1}}}';;
*query-machines*) echo '{"return": [{"name": "%s"}]}';;
*query-cpu-definitions*) echo '{"return": [{"name": "max"}, {"name": "Old-v1"}, {"name": "Old", "alias-of": "Old-v1"}, {"name": "Narrow-v1"},
	{"name": "Best-v2"}, {"name": "Future-v1", "unavailable-features": ["amx"]}, {"name": "Future", "alias-of": "Future-v1"}]}';;
*Old-v1*) echo '{"return": {"model": {"props": {"lm": true, "avx": false, "vmx-a": true, "vmx-b": true}}}}';;
*Narrow-v1*) echo '{"return": {"model": {"props": {"lm": false, "sse": true}}}}';;
*expansion*) echo '{"return": {"model": {"props": {"lm": true, "avx": true, "vendor": "V", "family": 6, "model": 85}}}}';;
*quit*) echo '{"return": {}}'; exit;;
*) echo '{"event": "NOISE"}'; echo '{"return": {}}';;
esac; done
`, major, minor, strings.Join(machines, `"}, {"name": "`))
}

func tcg() string { return "tcg" }

func TestProbeLayouts(t *testing.T) {
	for _, c := range []struct {
		name, path, script string
		machines           []string
		problem            string
		retry              bool
	}{
		{name: "Debian", path: "/usr/bin/" + QEMU, script: fakeQEMU(10, 0, "pc-q35-7.2", "pc-i440fx-10.0", "pc-q35-10.0", "pc-q35-4.0", "pc-q35-4.0.1"),
			machines: []string{"pc-q35-10.0", "pc-q35-7.2", "pc-q35-4.0.1", "pc-q35-4.0"}},
		{name: "Ubuntu 24.04", path: "/usr/bin/" + QEMU, script: fakeQEMU(8, 2, "pc-q35-noble", "pc-q35-8.2", "pc-q35-jammy-hpb"), machines: []string{"pc-q35-8.2"}},
		{name: "RHEL", path: rhelQEMU, script: fakeQEMU(9, 1, "pc-q35-rhel9.6.0", "pc-i440fx-rhel7.6.0", "pc-q35-rhel10.0.0", "pc-q35-rhel8.6.0"),
			machines: []string{"pc-q35-rhel10.0.0", "pc-q35-rhel9.6.0", "pc-q35-rhel8.6.0"}},
		{name: "Ubuntu 22.04", path: "/usr/bin/" + QEMU, script: fakeQEMU(6, 2, "pc-q35-6.2"), problem: "QEMU 6.2.1 at ROOT/usr/bin/qemu-system-x86_64 is not supported: install version 7.0 or newer"},
		{name: "another architecture", path: rhelQEMU, script: fakeQEMU(9, 1, "virt-rhel9.6.0"), problem: "has no q35 machine type"},
		{name: "missing library", path: rhelQEMU, script: "#!/bin/sh\necho 'no libfdt.so' >&2; exit 127\n", problem: "does not work: no libfdt.so", retry: true},
		{name: "none", path: "/usr/bin/other", problem: "QEMU is not installed: install the package"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := emptySystem(t)
			install(t, s, c.path, c.script)
			p, retry := s.Probe(t.Context(), tcg)
			if problem := strings.ReplaceAll(p.Problem, s.Root, "ROOT"); (problem == "") != (c.problem == "") || !strings.Contains(problem, c.problem) || retry != c.retry {
				t.Fatalf("problem %q, retry %v; want %q, %v", problem, retry, c.problem, c.retry)
			}
			if c.problem == "" && (p.QemuPath != s.Root+c.path || !slices.Equal(p.MachineTypes, c.machines) ||
				!slices.Equal(p.CpuModels, []string{"Best-v2", "Old-v1", "Old"}) || !strings.HasPrefix(p.HostCpu, "V-6-85-")) {
				t.Errorf("got %v", p)
			}
		})
	}
}

func TestFindQEMU(t *testing.T) {
	s := emptySystem(t)
	install(t, s, "/usr/bin/"+QEMU, "")
	install(t, s, "/opt/qemu", "")
	if _, err := (System{Root: s.Root, Arch: "arm64"}).FindQEMU(); !errors.Is(err, status.Unsupported) || !strings.Contains(err.Error(), "arm64") {
		t.Errorf("on arm64: %v", err)
	}
	s.QEMU = s.Root + "/opt/qemu"
	if path, err := s.FindQEMU(); err != nil || path != s.QEMU {
		t.Errorf("with the setting: %s, %v", path, err)
	}
	s.QEMU += "-typo"
	if path, err := s.FindQEMU(); !errors.Is(err, status.NotFound) {
		t.Errorf("a wrong setting fell back to %q: %v", path, err)
	}
}

func TestProbeRealQEMU(t *testing.T) {
	if _, err := (System{}).FindQEMU(); err != nil {
		testenv.Missing(t, "%v", err)
	}
	p, _ := System{}.Probe(t.Context(), tcg)
	if p.Problem != "" || !slices.Contains(p.CpuModels, "Nehalem-v1") || slices.Index(p.CpuModels, "Nehalem-v1") > slices.Index(p.CpuModels, "core2duo-v1") || slices.Contains(p.CpuModels, "486-v1") {
		t.Fatalf("got %v", p)
	}
	cmd := exec.Command(p.QemuPath, "-nodefaults", "-display", "none", "-S", "-accel", "tcg", "-machine", p.MachineTypes[0], "-cpu", p.CpuModels[0]+",enforce", "-monitor", "stdio")
	cmd.Stdin = strings.NewReader("quit\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("QEMU refuses its newest machine type with its best CPU model: %v: %s", err, out)
	}
	t.Log(p)
}

// installFlash installs a build in a directory and, unless name is empty, its descriptor.
func installFlash(t *testing.T, s System, name, code, vars, format string, varsBytes int, features ...string) {
	install(t, s, code, "code")
	install(t, s, vars, string(make([]byte, varsBytes)))
	if name != "" {
		install(t, s, name, fmt.Sprintf(`{"interface-types": ["uefi"], "mapping": {"device": "flash", "executable": {"filename": %q, "format": %q},
			"nvram-template": {"filename": %q, "format": %[2]q}}, "targets": [{"architecture": "x86_64", "machines": ["pc-q35-*"]}], "features": ["%[4]s"]}`,
			code, format, vars, strings.Join(features, `", "`)))
	}
}

func TestFindFirmware(t *testing.T) {
	s := emptySystem(t)
	want := func(when, kind, code string) {
		t.Helper()
		f, err := s.FindFirmware(kind)
		if got := strings.TrimPrefix(f.Code, s.Root); got != code || errors.Is(err, status.NotFound) != (code == "") {
			t.Errorf("%s: %s is %q (%v), want %q", when, kind, got, err, code)
		}
	}
	const dir, rhel = "/usr/share/qemu/firmware/", "/usr/share/edk2/ovmf/"
	installFlash(t, s, dir+"10-qcow2.json", "/a/code", "/a/vars", "qcow2", VarsBytes)
	installFlash(t, s, dir+"11-small.json", "/b/code", "/b/vars", "raw", 128<<10)
	installFlash(t, s, dir+"12-no-keys.json", "/c/code", "/c/vars", "raw", VarsBytes, "secure-boot", "requires-smm")
	install(t, s, dir+"13-broken.json", "{")
	want("only unusable builds", UEFI, "")
	want("only unusable builds", SecureUEFI, "")

	installFlash(t, s, "", rhel+"OVMF_CODE.fd", rhel+"OVMF_VARS.fd", "raw", VarsBytes)
	want("RHEL's paths", UEFI, rhel+"OVMF_CODE.fd")

	installFlash(t, s, dir+"30-keys.json", "/d/code", "/d/vars", "raw", VarsBytes, "secure-boot", "requires-smm", "enrolled-keys")
	installFlash(t, s, dir+"50-plain.json", "/e/code", "/e/vars", "raw", VarsBytes)
	want("descriptors", SecureUEFI, "/d/code")
	want("descriptors", UEFI, "/e/code")

	install(t, s, "/etc/qemu/firmware/30-keys.json", "")
	installFlash(t, s, "/etc/qemu/firmware/40-own.json", "/f/code", "/f/vars", "raw", VarsBytes)
	want("an administrator's descriptors", SecureUEFI, "")
	want("an administrator's descriptors", UEFI, "/f/code")
}

func TestWatchFollowsPackages(t *testing.T) {
	s := emptySystem(t)
	ctx, cancel := context.WithCancel(t.Context())
	reports, done := make(chan *pb.HostPlatform), make(chan struct{})
	tracker := NewTracker(s, tcg)
	go func() {
		defer close(done)
		tracker.Watch(ctx, func(p *pb.HostPlatform) error {
			select {
			case reports <- p:
			case <-ctx.Done():
			}
			return nil
		})
	}()
	defer func() { cancel(); <-done }()
	until := func(holds func(p *pb.HostPlatform) bool) {
		for !holds(<-reports) {
		}
	}
	until(func(p *pb.HostPlatform) bool { return p.Problem != "" })
	install(t, s, rhelQEMU, fakeQEMU(7, 2, "pc-q35-7.2"))
	until(func(p *pb.HostPlatform) bool { return p.QemuVersion == "7.2.1" })
	install(t, s, rhelQEMU, fakeQEMU(10, 0, "pc-q35-10.0"))
	until(func(p *pb.HostPlatform) bool { return p.QemuVersion == "10.0.1" })
	installFlash(t, s, "/usr/share/qemu/firmware/50.json", "/fw/code", "/fw/vars", "raw", VarsBytes)
	until(func(p *pb.HostPlatform) bool { return slices.Equal(p.Firmware, []string{UEFI}) })
	install(t, s, "/usr/bin/"+SWTPM, "")
	until(func(p *pb.HostPlatform) bool { return p.Tpm })
	if first := tracker.Current(ctx); first != tracker.Current(ctx) {
		t.Error("QEMU was probed again although nothing has changed")
	}
	if err := os.Remove(s.Root + "/usr/bin/" + SWTPM); err != nil {
		t.Fatal(err)
	}
	until(func(p *pb.HostPlatform) bool { return !p.Tpm })
}
