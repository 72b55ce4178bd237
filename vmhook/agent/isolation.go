// This file gives each machine its own user, sandbox and NBD socket.

package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/cage"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// Isolation configures the isolation of QEMU processes from the host and from each other.
type Isolation struct {
	Users cage.Users // each machine gets one of these if this process runs as root
	// Required refuses machines if QEMU cannot be isolated. Otherwise they run without isolation.
	Required bool
	// Serve serves a machine's current volumes, and no others, on its private socket until the
	// socket is closed. It must not block.
	Serve func(l net.Listener, has func(volume string) bool)
}

// Open returns why machines on this host are not isolated and what to do about it, or "" if they
// are isolated.
func (a *Agent) Open(ctx context.Context) string {
	if why := a.uncaged(); why != "" {
		return why
	}
	var old []string
	for _, e := range a.running() {
		if e.m.Spec().Cage == nil {
			old = append(old, e.name)
		}
	}
	if len(old) > 0 {
		return "an older version of cairn started " + strings.Join(old, ", ") + "; each is isolated after it is stopped and started, or migrated"
	}
	return ""
}

// Refuses reports whether this host starts no machine, because it must isolate them and cannot.
func (a *Agent) Refuses() bool { return a.mustIsolate() && a.uncaged() != "" }

// Unlimited returns why isolated machines have no memory and process limits here, or "".
func (a *Agent) Unlimited() string {
	a.uncaged()
	a.cageMu.Lock()
	defer a.cageMu.Unlock()
	return a.limitless
}

func (a *Agent) mustIsolate() bool { return a.cfg.Isolation != nil && a.cfg.Isolation.Required }

// uncaged returns why QEMU cannot run in a sandbox, or "". It tests this only once, as soon as a
// working QEMU is installed. If isolation is required, it leaves the test to requireCage.
func (a *Agent) uncaged() string {
	a.cageMu.Lock()
	defer a.cageMu.Unlock()
	if a.cageTried || a.cfg.Isolation == nil || a.mustIsolate() {
		return a.cageless
	}
	program, err := platform.System{QEMU: a.cfg.QEMU}.FindQEMU()
	if err != nil {
		return "" // nothing to isolate
	}
	a.cageless, a.limitless = a.tryCage(program)
	if a.cageless != "" && a.Platform(a.ctx).Problem != "" {
		a.cageless = ""
		return "" // it fails outside a sandbox too
	}
	a.cageTried = true
	if a.cageless != "" {
		a.cfg.Log.Warn("VMs are not isolated from this host", "why", a.cageless)
	}
	return a.cageless
}

// requireCage is a platform.Tracker.Check. The scheduler thus avoids a host that cannot isolate
// machines, and the test is repeated until it succeeds.
func (a *Agent) requireCage(program string) string {
	cageless, limitless := a.tryCage(program)
	a.cageMu.Lock()
	defer a.cageMu.Unlock()
	if a.cageless, a.limitless = cageless, limitless; cageless == "" {
		return ""
	}
	return fmt.Sprintf("QEMU cannot be isolated, and require_vm_isolation is not false: %.300s", cageless)
}

// tryCage returns why QEMU cannot run in a sandbox, or else why it gets no limits there.
func (a *Agent) tryCage(program string) (cageless, limitless string) {
	var err error
	uid := 0
	if os.Getuid() == 0 {
		uid, err = a.cfg.Isolation.Users.Free(a.cfg.Dir, func(int) bool { return false })
	}
	if err == nil {
		err = machine.TryCage(program, uid)
	}
	if err != nil {
		return err.Error(), ""
	}
	if err := machine.TryLimits(uid); err != nil {
		a.cfg.Log.Warn("VMs run without memory and process limits", "why", err)
		return "", err.Error()
	}
	return "", ""
}

// isolate gives a machine that is about to start its own user and a socket that serves only its
// disks.
func (a *Agent) isolate(e *vm, spec *machine.Spec) error {
	if a.cfg.Isolation == nil || !a.mustIsolate() && a.uncaged() != "" {
		return nil
	}
	c := &machine.Cage{}
	if os.Getuid() == 0 {
		if err := a.assignUser(e); err != nil {
			return err
		}
		c.UID = e.uid
	}
	path, err := machine.OpenDiskSocket(a.cfg.Dir, e.name, c)
	if err != nil {
		return err
	}
	for i := range spec.Disks {
		spec.Disks[i].URI = nbd.UnixURI(spec.Disks[i].Name, path)
	}
	spec.Cage = c
	a.serve(e, c.DiskSocket)
	return nil
}

// assignUser chooses a machine's user.
func (a *Agent) assignUser(e *vm) (err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	e.uid, err = a.cfg.Isolation.Users.Free(filepath.Join(a.cfg.Dir, e.name), func(uid int) bool {
		for _, other := range a.vms {
			if other.uid == uid {
				return true
			}
		}
		return false
	})
	if err != nil {
		return status.Errorf(status.TooBig, "VM %s: %w", e.name, err)
	}
	return nil
}

// serveAdopted serves an adopted machine's disks on the socket that it already uses.
func (a *Agent) serveAdopted(e *vm) error {
	c := e.m.Spec().Cage
	if c == nil {
		return nil // it uses the host's socket
	}
	if a.cfg.Isolation == nil {
		return status.Errorf(status.Unsupported, "VM %s has a private disk socket, which this host does not serve", e.name)
	}
	a.mu.Lock()
	e.uid = c.UID
	a.mu.Unlock()
	l, err := e.m.DiskSocket()
	if err == nil {
		a.serve(e, l)
	}
	return err
}

func (a *Agent) serve(e *vm, l net.Listener) {
	e.socket = l
	a.cfg.Isolation.Serve(l, e.volumes.has)
}

// shut closes the back ends, the NIC helpers and the disk socket of a machine that has exited or
// failed to start.
func (a *Agent) shut(e *vm) error {
	e.devices.close()
	err := e.closeNICHelpers()
	if e.socket == nil {
		return err
	}
	return errors.Join(err, e.socket.Close(), machine.RemoveDiskSocket(a.cfg.Dir, e.name))
}
