// Package machines has the parts from which the rigs build a computer. A [Machine] has a system disk and
// data disks, a [Config] is a configuration file, and a [Process] is a child process. [Wait] polls a
// condition, and explains a timeout with the last error and the logs.
//
// The package leaves cairn's daemons to chaos/cluster.
package machines

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// Hardware describes a machine's disks.
type Hardware struct {
	// SystemBytes is the size of an ext4 file system for the daemons' state, which needs root,
	// losetup and mkfs.ext4. With 0, the state is in an ordinary directory.
	SystemBytes int64
	Disks       []DiskSpec
}

// A Machine is a directory that stands in for one computer. Only lib is on the system disk, so
// filling that disk affects neither the stores nor the logs.
//
//	etc/      /etc/cairn: configuration and keys
//	lib/      /var/lib/cairn: the daemons' state
//	disks/    the contents of the disks
type Machine struct {
	Dir    string
	System *Disk   // mounted at StateDir; nil if Hardware.SystemBytes is 0
	Disks  []*Disk // the data disks
}

// NewMachine creates a machine in dir. Close it before you remove the directory.
func NewMachine(dir string, hw Hardware) (*Machine, error) {
	m := &Machine{Dir: dir}
	for _, sub := range []string{"etc", "lib", "disks"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o755); err != nil {
			return nil, err
		}
	}
	if hw.SystemBytes > 0 {
		if err := m.mountSystemDisk(hw.SystemBytes); err != nil {
			return nil, fmt.Errorf("cannot create the system disk of %s: %w", dir, err)
		}
	}
	for _, spec := range hw.Disks {
		if _, err := m.AddDisk(spec); err != nil {
			return nil, errors.Join(err, m.Close())
		}
	}
	return m, nil
}

func (m *Machine) mountSystemDisk(sizeBytes int64) error {
	d, err := NewDisk(filepath.Join(m.Dir, "disks", "system"), DiskSpec{SizeBytes: sizeBytes, Loop: true})
	if err != nil {
		return err
	}
	// No blocks are reserved for root, so the disk is full for all daemons at once.
	if _, err = Run(context.Background(), "mkfs.ext4", "-q", "-b", "4096", "-m", "0", d.Path); err == nil {
		err = syscall.Mount(d.Path, m.StateDir(), "ext4", 0, "")
	}
	if err != nil {
		return errors.Join(err, d.Close())
	}
	m.System = d
	return nil
}

// AddDisk adds a data disk, without changing the host's configuration.
func (m *Machine) AddDisk(spec DiskSpec) (*Disk, error) {
	d, err := NewDisk(filepath.Join(m.Dir, "disks", fmt.Sprint("disk-", len(m.Disks)+1)), spec)
	if err == nil {
		m.Disks = append(m.Disks, d)
	}
	return d, err
}

// StateDir returns the directory that stands in for /var/lib/cairn.
func (m *Machine) StateDir() string { return filepath.Join(m.Dir, "lib") }

// ConfigFile returns the configuration file for a kind of daemon.
func (m *Machine) ConfigFile(kind string) string {
	if kind == "guard" {
		kind = "host"
	}
	return filepath.Join(m.Dir, "etc", kind+".toml")
}

// Configure writes the configuration of kind "meta" or "host" from a text for a real machine, such
// as a sample. The standard directories become the machine's, and its data disks, if it has any,
// replace the host's stores.
func (m *Machine) Configure(kind, text string) error {
	text = strings.NewReplacer("/etc/cairn", filepath.Join(m.Dir, "etc"), "/var/lib/cairn", m.StateDir()).Replace(text)
	if err := os.WriteFile(m.ConfigFile(kind), []byte(text), 0o600); err != nil || kind != "host" || len(m.Disks) == 0 {
		return err
	}
	var stores []map[string]any
	for _, d := range m.Disks {
		stores = append(stores, d.Store())
	}
	return EditConfig(m.ConfigFile(kind), func(c Config) { c["store"] = stores })
}

// Install copies the directory that `cairn config new` wrote for this machine, and adapts the
// configuration files as Configure does.
func (m *Machine) Install(from string) error {
	files, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, f := range files {
		text, err := os.ReadFile(filepath.Join(from, f.Name()))
		if err != nil {
			return err
		}
		if kind, isConfig := strings.CutSuffix(f.Name(), ".toml"); isConfig {
			err = m.Configure(kind, string(text))
		} else {
			err = os.WriteFile(filepath.Join(m.Dir, "etc", f.Name()), text, 0o600)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Close releases the machine's disks, which disappear once its daemons have ended. The files remain.
func (m *Machine) Close() (err error) {
	if m.System != nil {
		err = errors.Join(syscall.Unmount(m.StateDir(), syscall.MNT_DETACH), m.System.Close())
		m.System = nil
	}
	for _, d := range m.Disks {
		err = errors.Join(err, d.Close())
	}
	return err
}
