// This file gives access to a machine's console, display, logs and usage counters.

package agent

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// The parts of a machine that users can connect to.
const (
	Console = "console"
	Display = "display"
)

// Log calls machine.ReadLog for a machine of this host, even one that has exited.
func (a *Agent) Log(ctx context.Context, name string, l machine.Log, follow bool, take func(written time.Time, text []byte) error) error {
	return machine.ReadLog(ctx, a.cfg.Dir, name, l, follow, take)
}

// Inspect returns the command line and the state of a machine's QEMU; see machine.Inspect.
func (a *Agent) Inspect(ctx context.Context, name string) (command []string, says map[string]string, err error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	return e.m.Inspect(ctx)
}

// Reach connects the user who to a part of a machine. The caller must close the connection. QEMU
// serves one console client at a time and silently queues others, so Reach rejects a second one.
func (a *Agent) Reach(ctx context.Context, name, part, who string) (net.Conn, error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil, err
	}
	if part == Display {
		return e.m.Screen(ctx)
	}
	if part != Console {
		return nil, status.Errorf(status.Invalid, "VM %s has no %q to connect to", name, part)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if e.consoleUser != "" {
		return nil, status.Errorf(status.Held, "the console of VM %s is in use by %s and allows one user at a time; `cairn vm logs %s --follow` shows its output", name, e.consoleUser, name)
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", e.m.Console())
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "the console of VM %s: %w", name, err)
	}
	e.consoleUser = who
	return &consoleConn{Conn: conn, a: a, e: e}, nil
}

// consoleConn is a console connection. Closing it frees the console.
type consoleConn struct {
	net.Conn
	a *Agent
	e *vm
}

// Close implements net.Conn.
func (t *consoleConn) Close() error {
	t.a.mu.Lock()
	defer t.a.mu.Unlock()
	t.e.consoleUser = ""
	return t.Conn.Close()
}

// Past is the history that a migrating machine takes to the target host along with its memory and
// disks.
type Past struct {
	Said []byte        `json:"said"` // the end of its console log
	Used machine.Usage `json:"used"`
}

// PastOf returns as much of a machine's encoded Past as is available. A migration does not wait for
// the rest.
func (a *Agent) PastOf(ctx context.Context, name string) []byte {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil
	}
	p := Past{Said: e.m.Said()}
	if p.Used, err = a.usage(ctx, e); err != nil {
		a.cfg.Log.Warn("the usage counters of a migrating VM restart from zero", "vm", name, "err", err)
	}
	text, err := json.Marshal(p)
	if err != nil {
		return nil // cannot happen: Past is always encodable
	}
	return text
}

// HasPast stores the result of PastOf on the target host.
func (a *Agent) HasPast(ctx context.Context, name string, text []byte) error {
	if len(text) == 0 {
		return nil
	}
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	var p Past
	if err := json.Unmarshal(text, &p); err != nil {
		return status.Errorf(status.Invalid, "history of VM %s: %w", name, err)
	}
	return errors.Join(e.m.SaidBefore(p.Said), e.m.UsedBefore(p.Used))
}

// Used calls take with the status and usage of each machine. The usage of a machine that does not
// respond is incomplete.
func (a *Agent) Used(ctx context.Context, take func(machine.Status, machine.Usage)) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, e := range a.running() {
		wg.Go(func() {
			u, err := a.usage(ctx, e)
			if err != nil && u.MemoryBytes == 0 {
				return // the machine has just exited
			}
			mu.Lock()
			defer mu.Unlock()
			take(e.status(), u)
		})
	}
	wg.Wait()
}
