// This file gives a machine vhost-user-blk disks, whose requests do not pass through QEMU.

package machine

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

// QEMU listens on a socket for each such disk, and the machine's owner connects a back end to it
// (nbd/vhost). QEMU waits for that while it creates the device, so the back end must be trying to
// connect before Start or Plug. If QEMU were the client, it would retry only once a second after a
// restart of the host process.
//
// The back end reads the guest's memory, which must therefore be shared from the machine's start.

const (
	queuesMax    = 16
	queueEntries = 256 // as in QEMU's own virtio-blk device
)

// VhostSocket returns the socket of a machine's vhost-user-blk disk. It is named for the disk and not
// for its slot, so that the back end of an unplugged disk can never reach the slot's next disk.
func VhostSocket(dir, name, disk string) string {
	sum := sha256.Sum256([]byte(disk))
	return filepath.Join(dir, name, fmt.Sprintf("%x.vhost", sum[:6]))
}

func (s *Spec) vhostSocket(d Disk) string { return VhostSocket(s.Dir, s.Name, d.Name) }

func (s *Spec) vhostDisks() []Disk {
	return slices.DeleteFunc(slices.Clone(s.Disks), func(d Disk) bool { return !d.VhostUser })
}

// checkVhostDisk rejects a vhost-user-blk disk that the machine cannot have.
func (s *Spec) checkVhostDisk(d Disk) error {
	switch {
	case d.Kind != Plain:
		return status.Errorf(status.Invalid, "VM %s: volume %s is its %s and cannot use vhost-user-blk", s.Name, d.Name, d.Kind)
	case s.Layout.VhostQueues == 0:
		return status.Errorf(status.Unsupported, "VM %s was started without a vhost-user-blk disk, so its memory is not shared: it gets disk %s at its next start", s.Name, d.Name)
	}
	return s.checkSocket(s.vhostSocket(d))
}

// sharedMemoryArgs backs the guest's memory with a memfd, which QEMU seals against shrinking.
func (s *Spec) sharedMemoryArgs(accel Accel) []string {
	if s.Layout.VhostQueues == 0 {
		return nil
	}
	return []string{"-object", fmt.Sprintf("memory-backend-memfd,id=memory,share=on,size=%d", ramBytes(s.MemoryBytes, accel)), "-machine", "memory-backend=memory"}
}

// SharedBytes returns the most memory that the machine shares with its back ends, with any accelerator.
func (s *Spec) SharedBytes() uint64 { return ramBytes(s.MemoryBytes, Accel{Name: "tcg"}) }

func chardevOf(disk int) string { return fmt.Sprintf("disk%d-vhost", disk) }

// vhostDevice describes the guest's device. The back end supplies its serial number.
func (s *Spec) vhostDevice(d Disk) object {
	return object{"driver": "vhost-user-blk-pci", "id": qdevOf(d.Slot), "bus": portOf(d.Slot), "chardev": chardevOf(d.Slot),
		"num-queues": s.Layout.VhostQueues, "queue-size": queueEntries}
}

// vhostFD returns the descriptor of the socket of a disk that the machine starts with. They follow
// all others.
func (s *Spec) vhostFD(d Disk) int {
	fd := s.tpmFD() + slices.IndexFunc(s.vhostDisks(), func(x Disk) bool { return x.Slot == d.Slot })
	if s.hasTPM() {
		fd++
	}
	return fd
}

// vhostArgs returns the socket and the device of disk i.
func (s *Spec) vhostArgs(i int, d Disk) ([]string, error) {
	device := s.vhostDevice(d)
	if s.Kernel == "" {
		device["bootindex"] = s.bootIndex(i)
	}
	args, err := partArgs([]part{{"-device", device}})
	return append([]string{"-chardev", socketChardev(chardevOf(d.Slot), s.vhostFD(d))}, args...), err
}

// listenVhost creates a disk's socket for QEMU.
func (s *Spec) listenVhost(d Disk) (*os.File, error) {
	l, err := listen(s.vhostSocket(d))
	if err != nil {
		return nil, err
	}
	file, err := l.File()
	return file, errors.Join(err, l.Close())
}

// plugVhost passes a disk's socket to QEMU and adds its device. The caller must hold m.ops.
func (m *Machine) plugVhost(ctx context.Context, d Disk) error {
	id := chardevOf(d.Slot)
	if _, err := m.dropChardev(ctx, d); err != nil { // left by an interrupted attempt
		return err
	}
	file, err := m.spec.listenVhost(d)
	if err != nil {
		return err
	}
	err = m.withMonitor(ctx, func(c *qmp.Client) error { return c.DoWith(ctx, file, "getfd", object{"fdname": id}) })
	if err = errors.Join(err, file.Close()); err != nil {
		return err
	}
	socket := object{"addr": object{"type": "fd", "data": object{"str": id}}, "server": true, "wait": false}
	if err := m.do(ctx, "chardev-add", object{"id": id, "backend": object{"type": "socket", "data": socket}}, nil); err != nil {
		return err
	}
	// The caller cannot cancel this: QEMU would wait forever for a back end that has gone.
	if err := m.do(m.ctx, "device_add", m.spec.vhostDevice(d), nil); err != nil {
		_, derr := m.dropChardev(ctx, d)
		return errors.Join(err, derr)
	}
	return nil
}

// dropChardev removes a disk's socket. It returns false if a device still uses it, which can be so
// for a moment after the device was unplugged.
func (m *Machine) dropChardev(ctx context.Context, d Disk) (gone bool, err error) {
	id := chardevOf(d.Slot)
	if err := m.do(ctx, "chardev-remove", object{"id": id}, nil); err != nil && !errors.Is(err, status.Invalid) {
		return false, err // status.Invalid means that it is in use or does not exist
	}
	if has, err := m.hasChild(ctx, "/chardevs", id); has || err != nil {
		return false, err
	}
	if err := os.Remove(m.spec.vhostSocket(d)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return false, status.Errorf(status.IO, "socket of a VM: %w", err)
	}
	return true, nil
}

// hasChild reports whether an object of QEMU has a child of that name.
func (m *Machine) hasChild(ctx context.Context, path, name string) (bool, error) {
	type child struct{ Name string }
	var children []child
	err := m.do(ctx, "qom-list", object{"path": path}, &children)
	return slices.Contains(children, child{name}), err
}

// RestartDevices pauses a running guest and resumes it at once, which makes QEMU configure its
// vhost-user-blk back ends again. It does nothing while the guest is not meant to run, because QEMU
// configures them when it resumes. After an error it must be called again.
func (m *Machine) RestartDevices(ctx context.Context) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	ctx, cancel := context.WithTimeout(ctx, replaceTimeout)
	defer cancel()
	if err := m.refresh(ctx); err != nil {
		return err
	}
	m.mu.Lock()
	due := (m.state == "running" || m.state == "paused" && m.rec.Restarting) && !m.rec.Paused && !m.rec.Incoming && !m.migrating
	m.mu.Unlock()
	if due {
		if err := m.setRestarting(true); err != nil {
			return err
		}
		if err := m.do(ctx, "stop", nil, nil); err != nil {
			return err
		}
		if err := m.resumeWithRetry(ctx); err != nil {
			return err
		}
	}
	return m.setRestarting(false)
}

func (m *Machine) setRestarting(on bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.rec.Restarting == on {
		return nil
	}
	m.rec.Restarting = on
	return m.rec.save(m.files)
}

// Restarting reports whether RestartDevices was interrupted, and must be called again.
func (m *Machine) Restarting() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rec.Restarting
}
