// This file sets up the host side of a machine's NICs: taps on bridges, and NAT.

package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/gate"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/internal/nic"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// Network lists the networks that this host offers to NICs.
type Network struct {
	Gate    *gate.Gate // nil: no bridged NICs
	Bridges []string
	User    bool // NAT is allowed too
}

// allow returns an error if this host does not offer the NIC's network.
func (n *Network) allow(card *pb.NIC) error {
	switch {
	case machine.Relayed(card) && !n.User:
		return status.Errorf(status.Permission, "NIC %s: this host does not allow NAT interfaces (user_nics in its configuration)", card.Name)
	case machine.Relayed(card):
		return nil
	case n.Gate == nil || !slices.Contains(n.Bridges, card.Bridge):
		return status.Errorf(status.Permission, "NIC %s: this host has no bridge %s for VMs (bridges in its configuration)", card.Name, card.Bridge)
	}
	return nil
}

const (
	grantWait = 5 * time.Second // for a fencing agent that has just started
	grantPoll = 50 * time.Millisecond
)

// granted waits for the host's lease, so that no machine starts without a network. It fails if the
// fencing agent is not running or gets no lease.
func (n *Network) granted(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, grantWait)
	defer cancel()
	for {
		end, err := n.Gate.End()
		if err != nil || end > linux.SinceBoot() {
			return err
		}
		if linux.Sleep(ctx, grantPoll) != nil {
			return status.Errorf(status.Unavailable, "this host's VMs are disconnected from their networks because its fencing agent has no lease: check "+
				"that `cairn guard run` is running and can reach the metadata nodes")
		}
	}
}

// startWith starts a machine with its NICs. The NICs of a migration target stay disconnected until
// it lands.
func (a *Agent) startWith(ctx context.Context, e *vm, cards []*pb.NIC, spec machine.Spec) (*machine.Machine, error) {
	defer func() { // QEMU has its own descriptors
		for _, n := range spec.NICs {
			if err := n.Close(); err != nil {
				a.cfg.Log.Warn("cannot close a NIC's file descriptor", "vm", e.name, "err", err)
			}
		}
	}()
	for _, card := range cards {
		n, err := a.card(ctx, e, card, &spec)
		if err != nil {
			return nil, err
		}
		spec.NICs = append(spec.NICs, n)
	}
	if !spec.Incoming {
		if err := a.join(e, cards); err != nil {
			return nil, err
		}
	}
	if err := a.connect(e, spec, spec.Disks...); err != nil {
		return nil, err
	}
	return machine.Start(ctx, spec)
}

func closeAll(files ...*os.File) (err error) {
	for _, f := range files {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

// card creates the host side of a NIC.
func (a *Agent) card(ctx context.Context, e *vm, card *pb.NIC, spec *machine.Spec) (n machine.NIC, err error) {
	if n.Card = card; machine.Pulled(card) {
		return n, nil
	}
	if err := a.network.Load().allow(card); err != nil {
		return n, err
	}
	if !machine.Relayed(card) {
		if err := a.network.Load().granted(ctx); err != nil {
			return n, err
		}
		return a.openTap(e.name, card, spec.Layout.NICQueues(card))
	}
	guest, far, err := machine.Socket()
	if err != nil {
		return n, err
	}
	n.Host, n.Second = guest, far
	r, err := a.relay(e, card, spec.Cage, far)
	if err == nil {
		err = r.Ready(ctx, guest)
	}
	if err != nil {
		err = errors.Join(err, closeAll(guest, far))
		n.Host, n.Second = nil, nil
	}
	return n, err
}

// openTap creates the tap of a bridged NIC, and opens the files of its queues.
func (a *Agent) openTap(vm string, card *pb.NIC, queues int) (n machine.NIC, err error) {
	n.Card = card
	if err := nic.Fits(card); err != nil { // a migration target joins its bridge only when it is too late to refuse
		return n, err
	}
	if n.Host, err = nic.Tap(a.network.Load().Gate, a.tap(vm, card), vm, card, queues > 1); err != nil {
		return n, err
	}
	n.Second = nic.VHost()
	for range queues - 1 {
		queue, err := nic.Queue(a.tap(vm, card))
		if n.More = append(n.More, queue); err == nil && n.Second != nil {
			vhost := nic.VHost()
			if n.More = append(n.More, vhost); vhost == nil {
				err = status.Errorf(status.IO, "NIC %s of VM %s: cannot open /dev/vhost-net for each of its %d queues", card.Name, vm, queues)
			}
		}
		if err != nil {
			return machine.NIC{Card: card}, errors.Join(err, n.Close())
		}
	}
	return n, nil
}

// relay starts the NAT relay for the guest's packets on a socket, which the caller still owns.
func (a *Agent) relay(e *vm, card *pb.NIC, cage *machine.Cage, far *os.File) (*machine.Relay, error) {
	program, err := platform.System{QEMU: a.cfg.QEMU}.FindQEMU()
	if err != nil {
		return nil, status.Errorf(status.NotFound, "QEMU: %w", err)
	}
	own, err := machine.Again(far)
	if err != nil {
		return nil, err
	}
	r, err := machine.StartRelay(machine.RelayConfig{Program: program, Card: card, Socket: own, Cage: cage})
	if err == nil {
		e.helpers[card.Name] = append(e.helpers[card.Name], r)
	}
	return r, err
}

// restartNICHelpers restarts the NAT relays and DHCP responders of an adopted machine. Taps and
// their firewalls need no process.
func (a *Agent) restartNICHelpers(e *vm) (err error) {
	for _, card := range e.m.Cards() {
		if !machine.Relayed(card) {
			if !e.m.Arriving() {
				err = errors.Join(err, a.serveDHCP(e, card))
			}
			continue
		}
		far, ferr := e.m.Far(card.Name)
		if ferr == nil {
			_, ferr = a.relay(e, card, e.m.Spec().Cage, far)
			ferr = errors.Join(ferr, far.Close())
		}
		err = errors.Join(err, ferr)
	}
	return err
}

// closeNICHelpers stops the helpers of all of a machine's NICs.
func (e *vm) closeNICHelpers() (err error) {
	for card := range e.helpers {
		err = errors.Join(err, e.closeHelpersOf(card))
	}
	return err
}

func (e *vm) closeHelpersOf(card string) (err error) {
	for _, h := range e.helpers[card] {
		err = errors.Join(err, h.Close())
	}
	delete(e.helpers, card)
	return err
}

// tap returns the name of a NIC's tap device.
func (a *Agent) tap(vm string, card *pb.NIC) string {
	dir, err := filepath.Abs(a.cfg.Dir)
	if err != nil {
		dir = a.cfg.Dir
	}
	return nic.TapName(dir, vm, card.Name)
}

// join connects a machine's taps to their bridges.
func (a *Agent) join(e *vm, cards []*pb.NIC) (err error) {
	for _, card := range cards {
		if machine.Relayed(card) {
			continue
		}
		jerr := nic.Join(a.tap(e.name, card), card)
		if jerr == nil {
			jerr = a.serveDHCP(e, card)
		}
		err = errors.Join(err, jerr)
	}
	return err
}

// serveDHCP starts the DHCP responder of a NIC.
func (a *Agent) serveDHCP(e *vm, card *pb.NIC) error {
	h, err := nic.Answer(a.tap(e.name, card), card)
	if h != nil {
		e.helpers[card.Name] = append(e.helpers[card.Name], h)
	}
	return err
}

// announce tells the network that a machine is now on this host. Otherwise the network learns it
// only from the guest's next packet.
func (a *Agent) announce(ctx context.Context, e *vm) {
	if len(e.m.Cards()) == 0 {
		return
	}
	if err := e.m.Announce(ctx); err != nil {
		a.cfg.Log.Warn("cannot announce a migrated VM to its network", "vm", e.name, "err", err)
	}
}

// NICs returns the traffic counters of a machine's NICs.
func (a *Agent) NICs(ctx context.Context, name string) ([]*pb.NICState, error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil, err
	}
	var out []*pb.NICState
	for _, card := range e.m.Cards() {
		s := &pb.NICState{Nic: card}
		if !machine.Relayed(card) {
			var serr error
			s, serr = nic.Stat(a.tap(name, card), card)
			err = errors.Join(err, serr)
		}
		out = append(out, s)
	}
	return out, err
}

// PlugNIC hot-plugs a NIC into a running machine, or changes an existing one.
func (a *Agent) PlugNIC(ctx context.Context, name string, card *pb.NIC) error {
	e, err := a.find(ctx, name)
	if err == nil {
		err = a.network.Load().allow(card)
	}
	if err != nil {
		return err
	}
	if machine.Relayed(card) {
		return status.Errorf(status.Unsupported, "cannot hot-plug a NAT interface into VM %s: stop it first", name)
	}
	if slices.ContainsFunc(e.m.Cards(), func(c *pb.NIC) bool { return c.Name == card.Name }) {
		return a.changeNIC(e, card)
	}
	n, err := a.openTap(name, card, e.m.Spec().Layout.NICQueues(card))
	if err != nil {
		return err
	}
	e.attaching.Lock()
	defer e.attaching.Unlock()
	if e.detached {
		err = status.Errorf(status.NotFound, "VM %s has exited", name)
	} else if err = a.join(e, []*pb.NIC{card}); err == nil {
		err = e.m.PlugNIC(ctx, n)
	}
	return errors.Join(err, n.Close()) // QEMU has its own descriptors
}

// changeNIC applies the settings of a NIC that the host enforces, without the guest's help.
func (a *Agent) changeNIC(e *vm, card *pb.NIC) error {
	e.attaching.Lock()
	defer e.attaching.Unlock()
	if e.detached {
		return status.Errorf(status.NotFound, "VM %s has exited", e.name)
	}
	now, err := e.m.Rule(card)
	if err == nil {
		err = nic.Rule(a.network.Load().Gate, a.tap(e.name, now), now)
	}
	if err != nil {
		return err
	}
	return errors.Join(e.closeHelpersOf(card.Name), a.join(e, []*pb.NIC{now}), nic.Fits(card))
}

// UnplugNIC hot-unplugs a NIC from a running machine. The guest must release it.
func (a *Agent) UnplugNIC(ctx context.Context, name, card string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	if err := e.m.UnplugNIC(ctx, card); err != nil {
		return err
	}
	e.attaching.Lock()
	defer e.attaching.Unlock()
	return e.closeHelpersOf(card)
}
