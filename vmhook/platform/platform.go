// Package platform finds the programs and firmware that a host runs VMs with, and asks QEMU what it
// supports.
//
// It knows the file layouts of Debian, Ubuntu, RHEL and Arch, and notices when a package manager
// changes them. It starts no VM (see vmhook/machine) and does not decide whether a VM fits a host
// (see state.Lacks).
package platform

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// The names of the programs.
const (
	QEMU  = "qemu-system-x86_64"
	SWTPM = "swtpm"
)

// rhelQEMU is where RHEL and its rebuilds install QEMU, outside PATH.
const rhelQEMU = "/usr/libexec/qemu-kvm"

// System is the software installed on a machine. The zero value is this machine.
type System struct {
	QEMU string // the configured binary; "": search for it
	Root string // prefix of the distributions' fixed paths, for tests
	Arch string // as in GOARCH; "": this machine's
}

// FindQEMU returns the path of QEMU's binary.
func (s System) FindQEMU() (string, error) {
	if arch := cmp.Or(s.Arch, runtime.GOARCH); arch != "amd64" && s.QEMU == "" {
		return "", status.Errorf(status.Unsupported, "cairn runs VMs only on x86-64 hosts, and this host is %s: it serves storage only", arch)
	}
	for _, name := range s.qemuNames() {
		if path, err := exec.LookPath(name); err == nil {
			return filepath.Abs(path)
		}
	}
	if s.QEMU != "" {
		return "", status.Errorf(status.NotFound, "QEMU is not installed at %s: correct the setting qemu in the host's configuration", s.QEMU)
	}
	return "", status.Errorf(status.NotFound, "QEMU is not installed: install the package qemu-system-x86 (Debian, Ubuntu) or qemu-kvm (RHEL), or set qemu in the host's configuration")
}

func (s System) qemuNames() []string {
	if s.QEMU != "" {
		return []string{s.QEMU}
	}
	return []string{QEMU, s.Root + rhelQEMU}
}

// FindTPM returns the path of swtpm.
func FindTPM() (string, error) {
	path, err := exec.LookPath(SWTPM)
	if err != nil {
		return "", status.Errorf(status.NotFound, "this host has no TPM for VMs: install the package swtpm")
	}
	return path, nil
}

// programPaths returns every path at which the programs are searched.
func (s System) programPaths() (paths []string) {
	for _, name := range append(s.qemuNames(), SWTPM) {
		if strings.Contains(name, "/") {
			paths = append(paths, name)
			continue
		}
		for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
			if filepath.IsAbs(dir) {
				paths = append(paths, filepath.Join(dir, name))
			}
		}
	}
	return paths
}

// fault is an error that is due to the host.
type fault struct{ error }

func (f fault) Unwrap() error { return f.error }

// Fault marks the failure of a VM's start as due to this host, so that another host may be tried.
func Fault(err error) error {
	if err == nil {
		return nil
	}
	return fault{err}
}

// IsFault reports whether err has been marked by Fault.
func IsFault(err error) bool { return errors.As(err, &fault{}) }
