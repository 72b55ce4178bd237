// This file maintains the QMP connection and tracks the machine's state from QEMU's events.

package machine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

const (
	redialAfter  = 100 * time.Millisecond // between attempts to connect to the monitor
	greetTimeout = 3 * time.Second        // for one attempt
	queryTimeout = 3 * time.Second        // for a query that QEMU normally answers at once
)

// monitor maintains a connection to QEMU's monitor and turns its events into state. It runs until
// m.ctx ends.
func (m *Machine) monitor() {
	for ; m.ctx.Err() == nil; linux.Sleep(m.ctx, redialAfter) {
		c, err := m.dialMonitor(m.ctx)
		if err == nil {
			err = m.follow(c)
		}
		if err != nil && m.ctx.Err() == nil {
			m.note(err.Error())
		}
	}
}

func (m *Machine) dialMonitor(ctx context.Context) (*qmp.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, greetTimeout)
	defer cancel()
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", m.files.monitor)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "QEMU's monitor: %w", err)
	}
	return qmp.New(ctx, conn)
}

// follow handles one connection until it closes.
func (m *Machine) follow(c *qmp.Client) error {
	m.setClient(c)
	err := c.Err()
	again := time.NewTicker(queryTimeout)
	defer again.Stop()
	m.poll()
	for err == nil {
		select {
		case e, ok := <-c.Events():
			if !ok {
				err = c.Err()
				break
			}
			if err = m.event(e); slices.Contains([]string{"STOP", "RESUME", "SUSPEND", "WAKEUP"}, e.Name) {
				m.poll()
			}
		case <-again.C:
			m.trimLogs()
			m.poll()
			again.Reset(queryTimeout) // after a blocked query, events come before the next one
		case <-m.ctx.Done():
			err = m.ctx.Err()
		}
	}
	// Process the events that arrived just before the close, such as SHUTDOWN.
	cerr := c.Close()
	for e := range c.Events() {
		if eerr := m.event(e); eerr != nil {
			err = errors.Join(err, eerr)
		}
	}
	m.setClient(nil)
	return errors.Join(err, cerr)
}

func (m *Machine) setClient(c *qmp.Client) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.client = c; c != nil {
		m.version = c.Version()
	}
	m.wake()
}

// wake wakes the goroutines that wait for a connection or a state change. The caller must hold
// m.mu.
func (m *Machine) wake() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// poll calls refresh and only records a failure. A QEMU that is blocked on a dead server replies
// late, and follow polls it again.
func (m *Machine) poll() {
	if err := m.refresh(m.ctx); err != nil && m.ctx.Err() == nil {
		m.note(err.Error())
	}
}

// event handles one event of QEMU.
func (m *Machine) event(e qmp.Event) error {
	if why := recoveries[e.Name]; why != "" {
		m.mu.Lock()
		m.recovery, m.recoveredAt = why, e.At()
		m.mu.Unlock()
	}
	switch e.Name {
	case "STOP":
		// The vCPUs have stopped. The next query returns the reason once QEMU has drained its
		// disks, but a requested pause need not wait for that.
		m.mu.Lock()
		m.stopped = e.At()
		m.mu.Unlock()
		if m.Paused() {
			m.setState("paused")
		}
	case "MIGRATION", "DEVICE_DELETED": // waiters query the details themselves
		m.mu.Lock()
		m.wake()
		m.mu.Unlock()
	case "BLOCK_IO_ERROR", "SHUTDOWN":
		var d struct {
			Reason string `json:"reason"`
		}
		if err := json.Unmarshal(e.Data, &d); err != nil {
			return status.Errorf(status.Unsupported, "QEMU's event %s: %w", e.Name, err)
		}
		if e.Name == "SHUTDOWN" {
			m.mu.Lock()
			m.shutdown = cmp.Or(shutdowns[d.Reason], "QEMU ended: "+d.Reason)
			m.mu.Unlock()
			break
		}
		m.note(fmt.Sprintf("a disk returned an error (%s); the guest is paused until the disk is back", d.Reason))
	}
	return nil
}

// The results of Exit for orderly exits.
const (
	PoweredOff = "the guest powered off"
	Quit       = "QEMU was told to quit"
	Signalled  = "QEMU was ended by a signal" // a signal that QEMU could handle
)

// shutdowns maps QEMU's ShutdownCause to a description.
var shutdowns = map[string]string{
	"guest-shutdown": PoweredOff,
	"guest-panic":    panicked,
	"host-qmp-quit":  Quit,
	"host-signal":    Signalled,
}

// refresh queries QEMU's state and passes it to setState.
func (m *Machine) refresh(ctx context.Context) error {
	m.asking.Lock()
	defer m.asking.Unlock()
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	m.mu.Lock()
	m.unanswered = cmp.Or(m.unanswered, time.Now())
	m.mu.Unlock()
	var s struct {
		Status string `json:"status"`
	}
	if err := m.do(ctx, "query-status", nil, &s); err != nil {
		return err
	}
	m.setState(s.Status)
	return nil
}

// setState stores QEMU's state and wakes the healer if the state needs it.
func (m *Machine) setState(state string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if state == "io-error" && m.state != "io-error" {
		m.ioErrors++
	}
	switch m.state {
	case state, "unreachable", "running", "prelaunch", "shutdown":
	default:
		if state == "running" {
			m.noteResumed()
		}
	}
	m.state, m.unanswered = state, time.Time{}
	m.wake()
	if state != "io-error" {
		m.trouble = ""
	}
	if state == "io-error" || state == "shutdown" {
		m.wakeHealer()
	}
}

// do executes a command on the monitor, waiting for a connection if there is
// none at the moment.
func (m *Machine) do(ctx context.Context, command string, args, result any) error {
	return m.withMonitor(ctx, func(c *qmp.Client) error { return c.Do(ctx, command, args, result) })
}

// withMonitor waits for the monitor connection and calls ask once.
func (m *Machine) withMonitor(ctx context.Context, ask func(*qmp.Client) error) error {
	for {
		if exit := m.Exit(); exit != "" {
			return status.Errorf(status.Unavailable, "VM %s has exited: %s", m.spec.Name, exit)
		}
		m.mu.Lock()
		c, changed := m.client, m.changed
		m.mu.Unlock()
		if c != nil {
			return ask(c)
		}
		select {
		case <-changed:
		case <-m.proc.done:
		case <-m.ctx.Done():
			if m.Exit() != "" {
				continue // report the exit instead
			}
			return status.Errorf(status.Shutdown, "VM %s is no longer managed by this process", m.spec.Name)
		case <-ctx.Done():
			return status.Errorf(status.Timeout, "VM %s: QEMU's monitor cannot be reached: %w", m.spec.Name, ctx.Err())
		}
	}
}

// note records a problem for Status.
func (m *Machine) note(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.trouble = text
}
