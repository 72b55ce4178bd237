// This file hot-plugs disks and vCPUs.

package machine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// A disk is hot-plugged in these steps. The record is written first, so that a restarted host
// process knows what QEMU may have. The steps can be repeated after an interruption.
//
//	1 record the disk and its slot         machine.json
//	2 open the export                      blockdev-add  diskN-nbd0, diskN-raw0
//	3 add the guest's device               device_add    vdN, in port N
//
// For a vhost-user-blk disk, step 2 passes its socket to QEMU (getfd, chardev-add).
//
// To unplug a disk, the guest is asked to release it, which it may do late, or never if it hangs.
// The nodes are deleted next, and the record last.

// unplugEvery is the interval for checking whether a guest has released a disk.
const unplugEvery = 500 * time.Millisecond

// Plug hot-plugs a disk into a running guest. It is idempotent.
func (m *Machine) Plug(ctx context.Context, d Disk) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if m.spec.Layout.Version == 0 || d.Kind != Plain || d.SATA {
		return status.Errorf(status.Unsupported, "VM %s gets disk %s at its next start", m.spec.Name, d.Name)
	}
	server, err := parseURI(d.URI)
	if err != nil {
		return err
	}
	if d.VhostUser {
		if err := m.spec.checkVhostDisk(d); err != nil {
			return err
		}
	}
	if err := m.chooseSlot(&d); err != nil {
		return err
	}
	if has, err := m.plugged(ctx, d); has || err != nil {
		return err
	}
	if err := m.noteDisk(d, true); err != nil {
		return err
	}
	if d.VhostUser {
		err = m.plugVhost(ctx, d)
	} else {
		err = m.plugNBD(ctx, d, server)
	}
	if err == nil {
		return nil
	}
	err = fmt.Errorf("VM %s: cannot hot-plug disk %s: %w", m.spec.Name, d.Name, err)
	if d.VhostUser && m.ctx.Err() != nil {
		return err // QEMU may be waiting for the back end, which the next host process finds in the record
	}
	return errors.Join(err, m.noteDisk(d, false))
}

// Lacks reports whether QEMU lacks a disk or disc of the machine's record, as it does after an
// interrupted Plug or Insert. A disc whose tray the guest has opened is still there.
func (m *Machine) Lacks(ctx context.Context, d Disk) (bool, error) {
	m.ops.Lock()
	defer m.ops.Unlock()
	switch {
	case d.Kind == CDROM && m.spec.driveIn(d.Slot) >= 0:
		node, _, err := m.topNode(ctx, d.Slot)
		return err == nil && node == "", err
	case m.spec.Layout.Version == 0 || d.Kind != Plain || d.SATA:
		return false, nil
	}
	has, err := m.plugged(ctx, d)
	return err == nil && !has, err
}

// plugged reports whether QEMU has a disk's device.
func (m *Machine) plugged(ctx context.Context, d Disk) (bool, error) {
	if d.VhostUser {
		return m.hasChild(ctx, "/machine/peripheral", qdevOf(d.Slot))
	}
	_, err := m.SizeBytes(ctx, d.Slot)
	if errors.Is(err, status.NotFound) {
		return false, nil
	}
	return err == nil, err
}

// plugNBD performs steps 2 and 3. The caller must hold m.ops.
func (m *Machine) plugNBD(ctx context.Context, d Disk, server server) error {
	nodes, err := m.blockNodes(ctx)
	if err == nil {
		err = m.dropNodes(oldNodes(nodes, d.Slot)...) // left by an interrupted attempt
	}
	if err == nil {
		err = m.do(ctx, "blockdev-add", nbdBlockdev(nbdNode(d.Slot, 0), server, openSec), nil)
	}
	if err == nil {
		err = m.do(ctx, "blockdev-add", rawBlockdev(rawNode(d.Slot, 0), nbdNode(d.Slot, 0)), nil)
	}
	if err == nil {
		err = m.do(ctx, "device_add", d.device(m.spec.Layout), nil)
	}
	if err != nil {
		return errors.Join(err, m.dropNodes(rawNode(d.Slot, 0), nbdNode(d.Slot, 0)))
	}
	return nil
}

// chooseSlot assigns a disk its existing slot. Otherwise it needs the slot that its definition has,
// or any free one before layout version 4.
func (m *Machine) chooseSlot(d *Disk) error {
	taken := map[int]bool{}
	for _, has := range m.disks() {
		if has.Name == d.Name {
			d.Slot = has.Slot
			return nil
		}
		taken[has.Slot] = true
	}
	if m.spec.Layout.fixed() {
		if len(taken) >= disksMax {
			return status.Errorf(status.TooBig, "VM %s already has %d disks, which is the limit", m.spec.Name, disksMax)
		}
		if taken[d.Slot] {
			return status.Errorf(status.Unsupported, "VM %s gets disk %s at its next start, because its guest still has another disk at that address", m.spec.Name, d.Name)
		}
		return nil
	}
	for d.Slot = 0; taken[d.Slot] || m.spec.driveIn(d.Slot) >= 0; d.Slot++ {
	}
	if d.Slot >= m.spec.Layout.Ports {
		return status.Errorf(status.TooBig, "VM %s has no free port for hot-plugging a disk: all %d are in use", m.spec.Name, m.spec.Layout.Ports)
	}
	return nil
}

// noteDisk adds a disk to the machine's record or removes it.
func (m *Machine) noteDisk(d Disk, has bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	disks := slices.DeleteFunc(slices.Clone(m.rec.Spec.Disks), func(x Disk) bool { return x.Slot == d.Slot })
	if has {
		disks = append(disks, d)
	}
	m.rec.Spec.Disks = disks
	return m.rec.save(m.files)
}

// Unplug asks the guest to release a disk and removes the disk once it has. It returns
// status.Timeout if ctx ends first; the guest may still release the disk, and Unplug can be called
// again. A disc is ejected without asking.
func (m *Machine) Unplug(ctx context.Context, name string) error {
	i := slices.IndexFunc(m.disks(), func(d Disk) bool { return d.Name == name })
	if i < 0 {
		return nil
	}
	d := m.disks()[i]
	if d.Kind == CDROM {
		return m.eject(ctx, d)
	}
	if d.SATA {
		return status.Errorf(status.Unsupported, "disk %s of VM %s is a SATA disk, which cannot be hot-unplugged: stop the VM first", name, m.spec.Name)
	}
	if m.spec.Layout.Version == 0 || d.Kind != Plain {
		return status.Errorf(status.Unsupported, "VM %s cannot hot-unplug disk %s: stop it first", m.spec.Name, name)
	}
	if err := m.unmounted(ctx, d); err != nil {
		return err
	}
	for asked := (time.Time{}); ; {
		gone, err := m.unplug(ctx, d, time.Since(asked) > buttonEvery)
		if gone || err != nil && ctx.Err() == nil {
			return err
		}
		if time.Since(asked) > buttonEvery {
			asked = time.Now()
		}
		m.mu.Lock()
		changed := m.changed
		m.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(unplugEvery):
		case <-m.done:
			return nil
		case <-ctx.Done():
			return status.Errorf(status.Timeout, "the guest of VM %s has not released disk %s yet and keeps it until it does; stopping the VM removes the disk", m.spec.Name, name)
		}
	}
}

// unplug checks once whether the guest has released the disk, and repeats the request if ask is
// set.
func (m *Machine) unplug(ctx context.Context, d Disk, ask bool) (gone bool, err error) {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return false, err
	}
	if has, err := m.plugged(ctx, d); has {
		if ask { // QEMU refuses if an earlier request is still pending
			if err := m.do(ctx, "device_del", object{"id": qdevOf(d.Slot)}, nil); err != nil && !errors.Is(err, status.Invalid) && !errors.Is(err, status.NotFound) {
				return false, err
			}
		}
		return false, nil
	} else if err != nil {
		return false, err
	}
	if d.VhostUser {
		if gone, err := m.dropChardev(ctx, d); !gone {
			return false, err
		}
		return true, m.noteDisk(d, false)
	}
	nodes, err := m.blockNodes(ctx)
	if err != nil {
		return false, err
	}
	return true, errors.Join(m.dropNodes(oldNodes(nodes, d.Slot)...), m.noteDisk(d, false))
}

// AddCPUs hot-plugs vCPUs until the guest has n. It returns status.Unsupported if n is lower than
// the current number or exceeds the slots; such a change takes effect at the next start.
func (m *Machine) AddCPUs(ctx context.Context, n int) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	has := m.Spec().CPUs
	if n == has {
		return nil
	}
	if n < has || n > m.spec.Layout.CPUsMax {
		return status.Errorf(status.Unsupported, "VM %s has %d vCPUs and can have at most %d without a restart", m.spec.Name, has, max(has, m.spec.Layout.CPUsMax))
	}
	var places []struct {
		Type  string         `json:"type"`
		Props map[string]any `json:"props"`
		Taken string         `json:"qom-path"`
	}
	if err := m.do(ctx, "query-hotpluggable-cpus", nil, &places); err != nil {
		return err
	}
	slices.Reverse(places) // QEMU lists the last one first
	free := n - has
	for i, p := range places {
		if p.Taken != "" || free == 0 {
			continue
		}
		device := object{"driver": p.Type, "id": fmt.Sprintf("cpu%d", i)}
		maps.Copy(device, p.Props)
		if err := m.do(ctx, "device_add", device, nil); err != nil {
			return err
		}
		free--
		if err := m.noteCPUs(n - free); err != nil {
			return err
		}
	}
	m.onlineCPUs(ctx, n)
	_ = m.Confine() // a failure was already logged at the start
	return nil
}

func (m *Machine) noteCPUs(n int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rec.Spec.CPUs = n
	return m.rec.save(m.files)
}
