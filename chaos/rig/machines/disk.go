// This file creates the disks of a machine.

package machines

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// DiskSpec describes a data disk.
type DiskSpec struct {
	SizeBytes int64
	Loop      bool // a loop device, which needs root and losetup, instead of a thin store file
}

// A Disk is a file or a loop device.
type Disk struct {
	DiskSpec
	Path    string // what a daemon opens
	Backing string // the file with the contents; equal to Path unless Loop is set

	device *os.File // keeps a loop device attached
}

// NewDisk creates a disk whose contents are in file. Without Loop, the host creates that file.
func NewDisk(file string, spec DiskSpec) (*Disk, error) {
	if !spec.Loop {
		return &Disk{DiskSpec: spec, Path: file, Backing: file}, nil
	}
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, spec.SizeBytes)); err != nil {
		return nil, err
	}
	return AttachLoop(file)
}

// AttachLoop makes a loop device of an existing file.
func AttachLoop(file string) (*Disk, error) {
	info, err := os.Stat(file)
	if err != nil {
		return nil, err
	}
	d := &Disk{SizeBytes: info.Size(), Loop: true, Backing: file}
	if d.Path, err = run("losetup", "--find", "--show", file); err != nil {
		return nil, err
	}
	// Detaching an open device takes effect at its last close, so a killed test leaks no device.
	d.device, err = os.Open(d.Path)
	if _, detachErr := run("losetup", "--detach", d.Path); err != nil || detachErr != nil {
		return nil, errors.Join(err, detachErr, d.Close())
	}
	return d, nil
}

// Store returns the disk's [[store]] table for a host's configuration.
func (d *Disk) Store() map[string]any {
	if d.Loop {
		return map[string]any{"path": d.Path}
	}
	return map[string]any{"path": d.Path, "size": fmt.Sprint(d.SizeBytes), "thin": true}
}

// Close releases a loop device. It disappears when no daemon has it open.
func (d *Disk) Close() error {
	device := d.device
	if d.device = nil; device == nil {
		return nil
	}
	return device.Close()
}

// CopyTree copies a file or a directory, and preserves its holes.
func CopyTree(ctx context.Context, from, to string) error {
	if out, err := exec.CommandContext(ctx, "cp", "--archive", "--sparse=always", from, to).CombinedOutput(); err != nil {
		return fmt.Errorf("cp %s %s: %w: %s", from, to, err, out)
	}
	return nil
}

// run runs a program and returns its trimmed standard output.
func run(program string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w: %s", cmd, err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(string(out)), nil
}
