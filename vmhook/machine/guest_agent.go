// This file implements the operations that use the guest agent.

package machine

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/internal/qga"
)

// A guest may run qemu-guest-agent, which reports its addresses, freezes its file systems for
// snapshots and sets its clock.

const (
	agentWait  = 2 * time.Second  // for a reply
	freezeWait = 5 * time.Second  // for the file systems to flush
	frozenMax  = 10 * time.Second // longest freeze, counted from the request
	thawEvery  = 200 * time.Millisecond

	clockWait  = time.Minute // for the agent of a guest that has just resumed
	clockEvery = 500 * time.Millisecond
	clockOff   = 20 * time.Millisecond // tolerated clock offset
	clockTries = 5
)

// hasAgent returns status.Unsupported if no agent is listening in the guest.
func (m *Machine) hasAgent(ctx context.Context) error {
	var list []struct {
		Label string `json:"label"`
		Open  bool   `json:"frontend-open"`
	}
	if err := m.do(ctx, "query-chardev", nil, &list); err != nil {
		return err
	}
	for _, c := range list {
		if c.Label == "agent" && c.Open {
			return nil
		}
	}
	return status.Errorf(status.Unsupported, "the guest of VM %s is not running an agent: install qemu-guest-agent in it", m.spec.Name)
}

// askAgent sends a command to the guest agent. Commands are serialised.
func (m *Machine) askAgent(ctx context.Context, command string, args, result any) error {
	ctx, cancel := context.WithTimeout(ctx, agentWait)
	defer cancel()
	if err := m.hasAgent(ctx); err != nil {
		return err
	}
	return m.tellAgent(ctx, command, args, result)
}

func (m *Machine) tellAgent(ctx context.Context, command string, args, result any) error {
	m.talking.Lock()
	defer m.talking.Unlock()
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", m.files.agent)
	if err != nil {
		return status.Errorf(status.Unavailable, "guest agent: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) }) // Do reports the timeout
	err = qga.Do(conn, rand.Uint32(), command, args, result)
	stop()
	return errors.Join(err, conn.Close())
}

// Ping checks that the guest agent answers.
func (m *Machine) Ping(ctx context.Context) error { return m.askAgent(ctx, "guest-ping", nil, nil) }

// Addresses returns the guest's IP addresses, except loopback and link-local ones.
func (m *Machine) Addresses(ctx context.Context) ([]string, error) {
	var cards []struct {
		IPs []struct {
			IP string `json:"ip-address"`
		} `json:"ip-addresses"`
	}
	if err := m.askAgent(ctx, "guest-network-get-interfaces", nil, &cards); err != nil {
		return nil, err
	}
	var out []string
	for _, c := range cards {
		for _, a := range c.IPs {
			if ip := net.ParseIP(a.IP); ip != nil && !ip.IsLoopback() && !ip.IsLinkLocalUnicast() && len(out) < addressesMax {
				out = append(out, ip.String())
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

// addressesMax limits the addresses shown, since containers in a guest can have thousands.
const addressesMax = 64

// Freeze flushes and freezes the guest's file systems until Thaw has been called as often as
// Freeze, or frozenMax has passed. The freeze is recorded first, so that a restarted host process
// thaws them.
func (m *Machine) Freeze(ctx context.Context) error {
	quick, cancel := context.WithTimeout(ctx, agentWait)
	defer cancel()
	if err := m.hasAgent(quick); err != nil {
		return err
	}
	if m.joinFreeze() {
		return nil
	}
	if state := m.Status().State; state == "paused" || state == "io-error" {
		return status.Errorf(status.Unsupported, "the agent of VM %s cannot answer while the guest's vCPUs are stopped", m.spec.Name)
	}
	if err := m.thawed(quick); err != nil { // wait for the previous thaw
		return err
	}
	m.freezing.Lock()
	defer m.freezing.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if m.frozen++; m.frozen > 1 { // a concurrent call froze them first
		return nil
	}
	if err := m.setFrozen(true); err != nil {
		m.frozen = 0
		return err
	}
	m.thaw = time.AfterFunc(frozenMax, m.thawNow)
	long, cancel := context.WithTimeout(ctx, freezeWait)
	defer cancel()
	if err := m.tellAgent(long, "guest-fsfreeze-freeze", nil, nil); err != nil {
		m.frozen = 0
		m.thaw.Stop()
		go m.thawNow() // the agent may have received the command anyway
		return err
	}
	return nil
}

// joinFreeze joins a freeze that is already in effect, and reports whether there is one.
func (m *Machine) joinFreeze() bool {
	m.freezing.Lock()
	defer m.freezing.Unlock()
	if m.frozen > 0 {
		m.frozen++
	}
	return m.frozen > 0
}

// thawed waits for a thaw in progress to complete.
func (m *Machine) thawed(ctx context.Context) error {
	for {
		m.mu.Lock()
		frozen := m.rec.Frozen
		m.mu.Unlock()
		if !frozen {
			return nil
		}
		if linux.Sleep(ctx, askEvery) != nil {
			return status.Errorf(status.Unavailable, "the file systems in the guest of VM %s are still frozen: its agent does not respond", m.spec.Name)
		}
	}
}

// Thaw ends a Freeze. It returns false if the file systems had already been thawed because the
// freeze timed out.
func (m *Machine) Thaw() (stood bool) {
	m.freezing.Lock()
	defer m.freezing.Unlock()
	if m.frozen == 0 {
		return false
	}
	if m.frozen--; m.frozen == 0 {
		m.thaw.Stop()
		go m.thawNow()
	}
	return true
}

// thawNow retries until the guest's file systems are thawed or the machine has exited. No caller
// waits for it while holding a lock, because the agent may have died.
func (m *Machine) thawNow() {
	m.freezing.Lock()
	m.frozen = 0
	m.freezing.Unlock()
	m.mu.Lock()
	frozen := m.rec.Frozen
	m.mu.Unlock()
	for frozen {
		ctx, cancel := context.WithTimeout(m.ctx, agentWait)
		err := m.tellAgent(ctx, "guest-fsfreeze-thaw", nil, nil)
		cancel()
		if err == nil || errors.Is(err, status.Invalid) || errors.Is(err, status.Unsupported) {
			if err := m.setFrozen(false); err != nil {
				m.note(err.Error())
			}
			return
		}
		if linux.Sleep(m.ctx, thawEvery) != nil {
			return // the machine has exited, or the next host process continues
		}
	}
}

// endFreeze thaws the file systems early. A migrating machine cannot be frozen again.
func (m *Machine) endFreeze(ctx context.Context) error {
	go m.thawNow()
	ctx, cancel := context.WithTimeout(ctx, freezeWait)
	defer cancel()
	return m.thawed(ctx)
}

func (m *Machine) setFrozen(on bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rec.Frozen = on
	return m.rec.save(m.files)
}

// clockKeeper sets the guest's clock each time its vCPUs resume after a pause.
func (m *Machine) clockKeeper() {
	for {
		select {
		case <-m.late:
		case <-m.ctx.Done():
			return
		}
		ctx, cancel := context.WithTimeout(m.ctx, clockWait)
		for tries := 0; tries < clockTries && ctx.Err() == nil; {
			off, err := m.setClock(ctx)
			if err == nil && off.Abs() <= clockOff {
				break
			}
			if errors.Is(err, status.Unsupported) && !m.spec.hasChannel() {
				break
			}
			if err == nil {
				tries++
				continue
			}
			if linux.Sleep(ctx, clockEvery) != nil {
				break
			}
		}
		cancel()
	}
}

func (s *Spec) hasChannel() bool { return s.Layout.Version > 0 }

// setClock compares the guest's clock with the host's and corrects it if needed. It returns the
// offset before the correction.
func (m *Machine) setClock(ctx context.Context) (off time.Duration, err error) {
	var ns int64
	asked := time.Now()
	if err := m.askAgent(ctx, "guest-get-time", nil, &ns); err != nil {
		return 0, err
	}
	took := time.Since(asked)
	if off = time.Unix(0, ns).Sub(asked.Add(took / 2)); off.Abs() <= clockOff {
		return off, nil
	}
	// The command takes about half a round trip to reach the guest. An error may concern only the
	// hardware clock, which the agent also sets; the next comparison shows whether it worked.
	err = m.askAgent(ctx, "guest-set-time", object{"time": time.Now().Add(took / 2).UnixNano()}, nil)
	if errors.Is(err, status.Invalid) {
		err = nil
	}
	return off, err
}

// noteResumed signals that the guest's vCPUs have resumed after a pause.
func (m *Machine) noteResumed() {
	select {
	case m.late <- struct{}{}:
	default:
	}
}

// pciDevice is a device in QEMU's query-pci reply, with the devices behind it.
type pciDevice struct {
	Bus    int    `json:"bus"`
	Slot   int    `json:"slot"`
	QDev   string `json:"qdev_id"`
	Bridge struct {
		Devices []pciDevice `json:"devices"`
	} `json:"pci_bridge"`
}

// find looks for a device by its name.
func (d pciDevice) find(name string) *pciDevice {
	if d.QDev == name {
		return &d
	}
	for _, below := range d.Bridge.Devices {
		if found := below.find(name); found != nil {
			return found
		}
	}
	return nil
}

// unmounted returns an error if the guest agent reports a file system mounted from the disk. The
// guest would release the disk regardless.
func (m *Machine) unmounted(ctx context.Context, d Disk) error {
	var systems []struct {
		At    string `json:"mountpoint"`
		Disks []struct {
			PCI struct {
				Bus  int `json:"bus"`
				Slot int `json:"slot"`
			} `json:"pci-controller"`
		} `json:"disk"`
	}
	if err := m.hasAgent(ctx); errors.Is(err, status.Unsupported) {
		return nil // the user has had to confirm it
	}
	if err := m.askAgent(ctx, "guest-get-fsinfo", nil, &systems); err != nil {
		return status.Errorf(status.Held, "the guest agent of VM %s does not say whether disk %s is mounted (%v): retry, or unmount it, stop the agent and add --force",
			m.spec.Name, d.Name, err)
	}
	var buses []struct {
		Devices []pciDevice `json:"devices"`
	}
	if err := m.do(ctx, "query-pci", nil, &buses); err != nil {
		return err
	}
	for _, b := range buses {
		for _, top := range b.Devices {
			is := top.find(qdevOf(d.Slot))
			for _, s := range systems {
				for _, on := range s.Disks {
					if is != nil && on.PCI.Bus == is.Bus && on.PCI.Slot == is.Slot {
						return status.Errorf(status.Held, "disk %s is mounted at %s in the guest of VM %s: unmount it there first", d.Name, s.At, m.spec.Name)
					}
				}
			}
		}
	}
	return nil
}

// onlineCPUs brings hot-plugged vCPUs online, which many guests do not do automatically. Without an
// agent this is left to the guest.
func (m *Machine) onlineCPUs(ctx context.Context, n int) {
	ctx, cancel := context.WithTimeout(ctx, agentWait)
	defer cancel()
	type cpu struct {
		ID     int  `json:"logical-id"`
		Online bool `json:"online"`
	}
	for ctx.Err() == nil {
		var cpus, idle []cpu
		if m.askAgent(ctx, "guest-get-vcpus", nil, &cpus) != nil {
			return
		}
		for _, c := range cpus {
			if !c.Online {
				idle = append(idle, cpu{c.ID, true})
			}
		}
		if len(idle) > 0 && m.askAgent(ctx, "guest-set-vcpus", object{"vcpus": idle}, nil) != nil || len(cpus) >= n && len(idle) == 0 {
			return
		}
		_ = linux.Sleep(ctx, thawEvery) // the guest may not have detected them yet
	}
}
