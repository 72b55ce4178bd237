// This file creates the disks of a machine.

package machines

import (
	"context"
	"errors"
	"fmt"
	"os"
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
	if d.Path, err = Run(context.Background(), "losetup", "--find", "--show", file); err != nil {
		return nil, err
	}
	// Detaching an open device takes effect at its last close, so a killed test leaks no device.
	d.device, err = os.Open(d.Path)
	if _, detachErr := Run(context.Background(), "losetup", "--detach", d.Path); err != nil || detachErr != nil {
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
