// This file resets and reboots a guest without restarting QEMU.

package machine

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// A machine reboots inside its QEMU, so its disks stay attached and its process and sockets stay
// the same. Reboot tells QEMU to keep running when the guest powers off. The recovery loop
// (Machine.healer) then finds the state "shutdown" and resets the machine, even in a later host
// process.

// Reset hard-resets the guest, which loses its unwritten data. A paused guest is resumed.
func (m *Machine) Reset(ctx context.Context) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if err := m.setPaused(false); err != nil {
		return err
	}
	return m.reset(ctx)
}

// reset does the work of Reset. The caller must hold m.ops.
func (m *Machine) reset(ctx context.Context) error {
	if err := m.keepOff(ctx, false); err != nil && !errors.Is(err, status.Unsupported) { // QEMU before 6.0 does not support this, and so neither Reboot
		return err
	}
	if err := m.do(ctx, "system_reset", nil, nil); err != nil {
		return err
	}
	if err := m.resumeWithRetry(ctx); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.boots++
	m.shutdown = ""
	m.wake()
	return nil
}

// keepOff sets whether QEMU keeps running when its guest powers off.
func (m *Machine) keepOff(ctx context.Context, keep bool) error {
	how := "poweroff"
	if keep {
		how = "pause"
	}
	return m.do(ctx, "set-action", object{"shutdown": how}, nil)
}

// Reboot shuts the guest down and boots it again. If the guest has not shut down within grace, it
// returns status.Timeout; the guest still boots again if it shuts down later.
func (m *Machine) Reboot(ctx context.Context, grace time.Duration) error {
	if err := m.settled(); err != nil {
		return err
	}
	m.mu.Lock()
	before := m.boots
	m.mu.Unlock()
	if m.Paused() { // a paused guest cannot shut down
		if err := m.Resume(ctx); err != nil {
			return err
		}
	}
	if err := m.keepOff(ctx, true); err != nil {
		return err
	}
	for end := time.Now().Add(grace); time.Now().Before(end); {
		press, done := context.WithTimeout(ctx, buttonEvery)
		_ = m.pressButton(press) // repeated if the guest misses it
		again := m.bootsAfter(press, before)
		done()
		if again {
			return nil
		}
		if m.Exit() != "" || ctx.Err() != nil {
			return status.Errorf(status.Unavailable, "VM %s has not rebooted: %s", m.spec.Name, cmp.Or(m.Exit(), "waiting for it was cancelled"))
		}
	}
	return m.errStillOn()
}

// bootsAfter waits until the boot count exceeds boots, and returns false if ctx ends or QEMU exits
// first.
func (m *Machine) bootsAfter(ctx context.Context, boots int) bool {
	for {
		m.mu.Lock()
		now, changed := m.boots, m.changed
		m.mu.Unlock()
		if now > boots {
			return true
		}
		select {
		case <-changed:
		case <-m.done:
			return false
		case <-ctx.Done():
			return false
		}
	}
}
