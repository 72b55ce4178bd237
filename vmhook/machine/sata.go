// This file configures the disks and CD-ROM drives on the chipset's SATA controller, and exchanges discs.

package machine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sataPorts = 6
	// sataSlot is the slot of the device on port 0. It is above the slots of the virtio disks.
	sataSlot = 60
	// sataReconnectSec replaces reconnectSec for a SATA disk. Unlike with virtio, guests give up on
	// a request, typically after 30 s, so the guest must be paused before that.
	sataReconnectSec = 10
)

// Drive is a CD-ROM drive. Its disc, if it has one, is the disk in the same slot.
type Drive struct {
	Port int `json:"port"`
	Slot int `json:"slot"` // set by Start
}

// placeSATA assigns the slots of the SATA devices.
func (s *Spec) placeSATA() {
	s.Guest.Drives = slices.Clone(s.Guest.Drives)
	for i, drive := range s.Guest.Drives {
		s.Guest.Drives[i].Slot = sataSlot + drive.Port
	}
	for i, d := range s.Disks {
		if d.SATA {
			s.Disks[i].Slot = sataSlot + d.Port
		}
	}
	s.addImplicitDrives()
}

// addImplicitDrives describes the drives of older versions, which took a disc's port from its slot.
func (s *Spec) addImplicitDrives() {
	for i, d := range s.Disks {
		if d.Kind == CDROM && !d.SATA {
			s.Disks[i].SATA, s.Disks[i].Port = true, d.Slot%sataPorts
			s.Guest.Drives = append(s.Guest.Drives, Drive{Port: d.Slot % sataPorts, Slot: d.Slot})
		}
	}
}

// checkSATA rejects devices that do not fit the controller.
func (s *Spec) checkSATA() error {
	var ports []int
	for _, drive := range s.Guest.Drives {
		ports = append(ports, drive.Port)
	}
	for _, d := range s.Disks {
		switch {
		case !d.SATA:
		case d.Kind == Plain && !d.VhostUser:
			ports = append(ports, d.Port)
		case d.Kind != CDROM || !slices.ContainsFunc(s.Guest.Drives, func(drive Drive) bool { return drive.Port == d.Port }):
			return status.Errorf(status.Invalid, "VM %s: volume %s cannot be on SATA port %d", s.Name, d.Name, d.Port)
		}
	}
	for i, port := range ports {
		if port < 0 || port >= sataPorts || slices.Contains(ports[:i], port) {
			return status.Errorf(status.Invalid, "VM %s: SATA port %d does not exist or has two devices", s.Name, port)
		}
	}
	return nil
}

func sataBus(port int) string { return fmt.Sprintf("ide.%d", port) }

// nodes describes the two block nodes of a disk in a generation; see nbdBlockdev for openSec.
func (d Disk) nodes(gen int, at server, openSec int) (nbd, raw object) {
	nbd, raw = nbdBlockdev(nbdNode(d.Slot, gen), at, openSec), rawBlockdev(rawNode(d.Slot, gen), nbdNode(d.Slot, gen))
	switch {
	case d.Kind == CDROM || d.Kind == Seed:
		nbd["read-only"], raw["read-only"] = true, true
	case d.SATA:
		nbd["reconnect-delay"] = sataReconnectSec
	}
	return nbd, raw
}

// driveEntry returns the entry of a boot order that stands for drive number n.
func driveEntry(n int) string { return state.BootDevice + state.DriveName(n) }

// driveParts returns the CD-ROM drives. Unless the boot order says otherwise, they come after all disks.
func (s *Spec) driveParts() (parts []part) {
	for n, drive := range s.Guest.Drives {
		device := object{"driver": "ide-cd", "id": qdevOf(drive.Slot), "bus": sataBus(drive.Port)}
		names := []string{driveEntry(n)}
		for _, d := range s.Disks {
			if d.Slot == drive.Slot {
				device["drive"], names = rawNode(d.Slot, 0), append(names, d.Name)
			}
		}
		if s.Kernel == "" {
			device["bootindex"] = len(s.Boot) + disksMax + n
			if at := slices.IndexFunc(s.Boot, func(entry string) bool { return slices.Contains(names, entry) }); at >= 0 {
				device["bootindex"] = at
			}
		}
		parts = append(parts, part{"-device", device})
	}
	return parts
}

// Insert puts a disc into the empty drive number n of a running machine, and closes its tray. As in
// Plug, the record is written first. It returns status.Unsupported if there is no such drive.
func (m *Machine) Insert(ctx context.Context, n int, d Disk) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if n < 0 || n >= len(m.spec.Guest.Drives) {
		return status.Errorf(status.Unsupported, "VM %s gets a drive for disc %s at its next start", m.spec.Name, d.Name)
	}
	d.SATA, d.Port, d.Slot = true, m.spec.Guest.Drives[n].Port, m.spec.Guest.Drives[n].Slot
	if has, err := m.diskIn(d.Slot); err == nil && has.Name != d.Name {
		return status.Errorf(status.Held, "drive cdrom%d of VM %s still has disc %s: eject it first", n, m.spec.Name, has.Name)
	}
	at, err := parseURI(d.URI)
	if err == nil {
		err = m.noteDisk(d, true)
	}
	if err != nil {
		return err
	}
	nbd, raw := d.nodes(0, at, openSec)
	drive := object{"id": qdevOf(d.Slot)}
	if err = m.emptyDrive(ctx, d.Slot); err == nil { // of what an interrupted attempt has left
		err = m.doAll(ctx, request{"blockdev-add", nbd}, request{"blockdev-add", raw},
			request{"blockdev-insert-medium", object{"id": qdevOf(d.Slot), "node-name": rawNode(d.Slot, 0)}}, request{"blockdev-close-tray", drive})
	}
	if err == nil {
		return nil
	}
	undo, cancel := context.WithTimeout(m.ctx, replaceTimeout)
	defer cancel()
	return errors.Join(fmt.Errorf("VM %s: cannot insert disc %s: %w", m.spec.Name, d.Name, err), m.emptyDrive(undo, d.Slot), m.noteDisk(d, false))
}

// eject takes a disc out of its drive, even if the guest has locked the tray. It is idempotent.
func (m *Machine) eject(ctx context.Context, d Disk) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if has, err := m.diskIn(d.Slot); err != nil || has.Name != d.Name {
		return nil // a concurrent call has ejected it
	}
	err := m.emptyDrive(ctx, d.Slot)
	if err == nil {
		err = m.do(ctx, "blockdev-close-tray", object{"id": qdevOf(d.Slot)}, nil)
	}
	if err != nil {
		return fmt.Errorf("VM %s: cannot eject disc %s: %w", m.spec.Name, d.Name, err)
	}
	m.mu.Lock()
	if at := slices.Index(m.rec.Spec.Boot, d.Name); at >= 0 { // the drive keeps its place in the boot order
		m.rec.Spec.Boot = slices.Clone(m.rec.Spec.Boot)
		m.rec.Spec.Boot[at] = driveEntry(m.spec.driveIn(d.Slot))
	}
	m.mu.Unlock()
	return m.noteDisk(d, false)
}

// driveIn returns the number of the drive in a slot, or -1.
func (s *Spec) driveIn(slot int) int {
	return slices.IndexFunc(s.Guest.Drives, func(drive Drive) bool { return drive.Slot == slot })
}

// emptyDrive leaves a drive open and empty, and disconnects QEMU from the disc's volume.
func (m *Machine) emptyDrive(ctx context.Context, slot int) error {
	id := qdevOf(slot)
	if err := m.doAll(ctx, request{"blockdev-open-tray", object{"id": id, "force": true}}, request{"blockdev-remove-medium", object{"id": id}}); err != nil {
		return err
	}
	nodes, err := m.blockNodes(ctx)
	if err != nil {
		return err
	}
	return m.dropNodes(oldNodes(nodes, slot)...)
}

// request is a monitor command whose result is not needed.
type request struct {
	command string
	args    object
}

// doAll executes commands until one fails.
func (m *Machine) doAll(ctx context.Context, requests ...request) error {
	for _, r := range requests {
		if err := m.do(ctx, r.command, r.args, nil); err != nil {
			return err
		}
	}
	return nil
}
