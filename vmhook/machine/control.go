// This file stops, pauses and resumes a machine, and resumes it automatically after a disk error.

package machine

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	buttonEvery  = 2 * time.Second  // a guest that is still booting misses the power button
	quitTimeout  = 3 * time.Second  // for QEMU to exit on its own
	killTimeout  = 10 * time.Second // for a killed QEMU to exit
	hangTimeout  = 3 * time.Second  // after this, a command is assumed to be blocked on a dead server
	retryEvery   = 200 * time.Millisecond
	healQuiet    = 10 * time.Second // healBackoff starts again after this long without an error
	probeTimeout = time.Second      // for checking that a disk's server is listening
)

// healBackoff spaces the attempts of the healer.
var healBackoff = retry.Backoff{First: 250 * time.Millisecond, Max: 4 * time.Second}

// Stop stops the machine and returns when QEMU has exited. Only force cuts the guest's power. Otherwise
// Stop asks the guest to power off, and leaves it running if ctx ends first: with status.Timeout at its deadline.
func (m *Machine) Stop(ctx context.Context, force bool) error {
	if force {
		return m.terminate()
	}
	if m.Paused() { // a paused guest cannot power off
		if err := m.Resume(ctx); err != nil && ctx.Err() == nil && m.Exit() == "" {
			return err
		}
	}
	for {
		press, done := context.WithTimeout(ctx, buttonEvery)
		_ = m.keepOff(press, false) // undo a pending Reboot; if this fails, the guest boots again and is asked again
		err := m.pressButton(press)
		done()
		if errors.Is(err, status.Shutdown) && ctx.Err() == nil {
			return err
		}
		select {
		case <-m.done:
			return nil
		case <-time.After(buttonEvery):
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return status.Errorf(status.Shutdown, "VM %s: stopping was cancelled; it may still power off", m.spec.Name)
			}
			return m.errStillOn()
		}
	}
}

func (m *Machine) errStillOn() error {
	return status.Errorf(status.Timeout, "the guest of VM %s has not shut down in time", m.spec.Name)
}

func (m *Machine) pressButton(ctx context.Context) error {
	return cmp.Or(m.wakeGuest(ctx), m.do(ctx, "system_powerdown", nil, nil))
}

// terminate tells QEMU to quit, and kills it if it does not.
func (m *Machine) terminate() error {
	m.mu.Lock()
	released := m.released
	m.stopping = !released
	m.mu.Unlock()
	if released && m.Exit() == "" {
		return status.Errorf(status.Shutdown, "VM %s is no longer managed by this process", m.spec.Name)
	}
	ctx, cancel := context.WithTimeout(context.Background(), quitTimeout)
	defer cancel()
	// The reply may be lost as QEMU exits; only the exit itself matters.
	qerr := m.do(ctx, "quit", nil, nil)
	select {
	case <-m.done:
		return nil
	case <-ctx.Done():
	}
	if err := m.proc.kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return status.Errorf(status.Internal, "VM %s: QEMU (pid %d) does not quit (%v) and cannot be killed: %w", m.spec.Name, m.proc.pid, qerr, err)
	}
	select {
	case <-m.done:
		return nil
	case <-time.After(killTimeout):
		return status.Errorf(status.Timeout, "VM %s: QEMU (pid %d) was killed but has not exited; it is blocked in the kernel", m.spec.Name, m.proc.pid)
	}
}

// Paused reports whether the guest is meant to be paused.
func (m *Machine) Paused() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rec.Paused
}

// setPaused persists whether the guest should be paused, so that a later host process knows it too.
func (m *Machine) setPaused(p bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rec.Paused = p
	return m.rec.save(m.files)
}

// Pause stops the guest's vCPUs, and guarantees nothing more. QEMU then waits for the requests in
// flight, which takes as long as their server does.
//
// Pause deliberately does not abort that wait with QEMU's yank command. An aborted request is
// resent on a new connection, and a server that was merely slow could still execute the original
// and overwrite newer data.
func (m *Machine) Pause(ctx context.Context) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if err := m.setPaused(true); err != nil {
		return err
	}
	probe, cancel := context.WithTimeout(ctx, queryTimeout)
	responsive := m.do(probe, "query-status", nil, nil) == nil
	cancel()
	quick, cancel := context.WithTimeout(ctx, hangTimeout)
	err := m.do(quick, "stop", nil, nil)
	cancel()
	if err == nil {
		return m.refresh(ctx)
	}
	if !errors.Is(err, status.Unknown) || ctx.Err() != nil {
		return err
	}
	// QEMU stops the vCPUs first, but sends its reply and even the STOP event only when the disks have
	// drained. So if it answered a moment ago, it is now blocked in this command, with the guest stopped.
	if responsive {
		m.setState("paused")
	}
	if m.Status().State != "paused" {
		return status.Errorf(status.Timeout, "VM %s does not pause until QEMU responds again: %w", m.spec.Name, err)
	}
	return nil
}

// Resume resumes a paused guest. QEMU refuses while an earlier request is still failing, so Resume
// retries until ctx ends.
func (m *Machine) Resume(ctx context.Context) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if err := m.setPaused(false); err != nil {
		return err
	}
	return m.resumeWithRetry(ctx)
}

// resumeWithRetry asks QEMU to resume the guest until it does. The caller must hold m.ops.
func (m *Machine) resumeWithRetry(ctx context.Context) error {
	for {
		err := m.resume(ctx, false)
		if err == nil || errors.Is(err, status.Shutdown) {
			return err
		}
		select {
		case <-time.After(retryEvery):
		case <-m.done:
			return status.Errorf(status.Unavailable, "VM %s has exited: %s", m.spec.Name, m.Exit())
		case <-ctx.Done():
			return status.Errorf(status.Unavailable, "cannot resume VM %s: %w", m.spec.Name, err)
		}
	}
}

// resume makes one attempt to resume the guest. With replace, it first gives every disk a new
// connection. The caller must hold m.ops.
func (m *Machine) resume(ctx context.Context, replace bool) error {
	if replace {
		for _, d := range m.disks() {
			if d.Kind != Plain || d.VhostUser {
				continue // the guest can do without it for a while, or its back end reconnects
			}
			if err := m.replaceNode(ctx, d.Slot, 0); err != nil && !errors.Is(err, status.NotFound) { // it has just been unplugged
				return err
			}
		}
	}
	if err := m.do(ctx, "cont", nil, nil); err != nil {
		return err
	}
	if err := m.refresh(ctx); err != nil {
		return err
	}
	return m.wakeGuest(ctx)
}

// healer resumes a guest that a disk error has paused, as soon as the servers of all its disks are
// back, and ends a migration that was given up. It runs until m.ctx ends.
func (m *Machine) healer() {
	attempt, last := 0, time.Time{}
	for {
		select {
		case <-m.heal:
		case <-m.ctx.Done():
			return
		}
		if time.Since(last) > healQuiet {
			attempt = 0
		}
		for m.needsHeal() {
			if linux.Sleep(m.ctx, healBackoff.After(attempt)) != nil {
				return
			}
			if err := m.healOnce(attempt); err != nil {
				m.note(err.Error())
			}
			attempt++
			last = time.Now()
		}
	}
}

func (m *Machine) wakeHealer() {
	select {
	case m.heal <- struct{}{}:
	default: // a wake-up is already pending
	}
}

func (m *Machine) needsHeal() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	stuck := (m.state == "io-error" || m.state == "shutdown") && !m.rec.Paused && !m.migrating
	return (stuck || m.aborting) && !m.rec.Incoming && !m.stopping && m.ctx.Err() == nil
}

// healOnce makes one recovery attempt. The first attempt relies on QEMU's own reconnect. Later
// attempts replace the NBD nodes, because a node that has given up never reconnects.
func (m *Machine) healOnce(attempt int) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if !m.needsHeal() {
		return nil
	}
	ctx, cancel := context.WithTimeout(m.ctx, replaceTimeout)
	defer cancel()
	if m.isAborting() {
		return m.goBack(ctx)
	}
	if m.runState() == "shutdown" { // see Reboot
		return m.reset(ctx)
	}
	for _, d := range m.disks() {
		if err := reachable(m.ctx, d); err != nil {
			return err
		}
	}
	return m.resume(ctx, attempt > 0)
}

// reachable returns an error unless a disk's server is listening.
func reachable(ctx context.Context, d Disk) error {
	s, err := parseURI(d.URI)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	network, addr := "unix", s.Path
	if s.Type != "unix" {
		network, addr = "tcp", net.JoinHostPort(s.Host, s.Port)
	}
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, network, addr)
	if err != nil {
		return status.Errorf(status.Unavailable, "the disk's server is unreachable: %w", err)
	}
	return conn.Close()
}
