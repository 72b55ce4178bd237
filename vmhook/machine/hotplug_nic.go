// This file hot-plugs NICs.

package machine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

const (
	unplugMax  = 10 * time.Second // for the guest to release a device
	unplugPoll = 20 * time.Millisecond
)

// Cards returns the guest's current NICs with their slots.
func (m *Machine) Cards() []*pb.NIC {
	return slices.DeleteFunc(m.Places(), func(n *pb.NIC) bool { return n.Slot == pulled })
}

// Places returns the Cards plus the placeholders of hot-unplugged NICs. A migration target must be
// started with all of them.
func (m *Machine) Places() (out []*pb.NIC) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.rec.Spec.NICs {
		out = append(out, n.Card)
	}
	return out
}

// place records a NIC's slot. The slot "-" removes the NIC without leaving a placeholder.
func (m *Machine) place(card *pb.NIC, slot string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	nics := slices.DeleteFunc(slices.Clone(m.rec.Spec.NICs), func(n NIC) bool { return n.Card.Name == card.Name })
	if slot != "-" {
		card = proto.Clone(card).(*pb.NIC)
		card.Slot = slot
		nics = append(nics, NIC{Card: card})
	}
	m.rec.Spec.NICs = nics
	return m.rec.save(m.files)
}

// freePort returns a free PCIe port, preferring want.
func (m *Machine) freePort(ctx context.Context, want string) (string, error) {
	if m.spec.Layout.fixed() {
		return want, nil
	}
	var buses []struct {
		Devices []struct {
			ID     string `json:"qdev_id"`
			Bridge *struct {
				Devices []struct{} `json:"devices"`
			} `json:"pci_bridge"`
		} `json:"devices"`
	}
	if err := m.do(ctx, "query-pci", nil, &buses); err != nil {
		return "", err
	}
	free := ""
	for _, b := range buses {
		for _, d := range b.Devices {
			if d.Bridge == nil || len(d.Bridge.Devices) > 0 {
				continue
			}
			if d.ID == want {
				return want, nil
			}
			if free == "" && strings.HasPrefix(d.ID, "spare") {
				free = d.ID
			}
		}
	}
	if free == "" {
		return "", status.Errorf(status.NoSpace, "VM %s has no free port for hot-plugging another device: stop it, add the device, and start it", m.spec.Name)
	}
	return free, nil
}

// PlugNIC hot-plugs a NIC that uses a tap.
func (m *Machine) PlugNIC(ctx context.Context, n NIC) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	if slices.ContainsFunc(m.Cards(), func(c *pb.NIC) bool { return c.Name == n.Card.Name }) {
		return status.Errorf(status.Exists, "VM %s already has NIC %s", m.spec.Name, n.Card.Name)
	}
	own := m.spec.Layout.nicPort(&n)
	port, err := m.freePort(ctx, own)
	if err != nil {
		return err
	}
	name := func(i int) string { return fmt.Sprintf("%s-%d", n.Card.Name, i) }
	for i, file := range n.files() {
		if err := m.withMonitor(ctx, func(c *qmp.Client) error { return c.DoWith(ctx, file, "getfd", object{"fdname": name(i)}) }); err != nil {
			return err
		}
	}
	if err := m.do(ctx, "netdev_add", n.netdev(name), nil); err != nil {
		return err
	}
	device := m.spec.adaptNIC(&n, n.device(m.spec.Layout))
	device["bus"] = port
	if err := m.do(ctx, "device_add", device, nil); err != nil {
		return errors.Join(err, m.do(ctx, "netdev_del", object{"id": n.Card.Name}, nil))
	}
	slot := port
	if port == own { // the port that it would get at the next start
		slot = ""
	}
	return m.place(n.Card, slot)
}

// Rule records the settings of an existing NIC that can change while the guest runs, and returns the NIC
// as it now is.
func (m *Machine) Rule(card *pb.NIC) (*pb.NIC, error) {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	at := slices.IndexFunc(m.rec.Spec.NICs, func(n NIC) bool { return n.Card.Name == card.Name })
	if at < 0 {
		return nil, status.Errorf(status.NotFound, "VM %s is running without NIC %s", m.spec.Name, card.Name)
	}
	now := proto.CloneOf(m.rec.Spec.NICs[at].Card)
	now.Allow, now.Trunks, now.ExtraMacs, now.BandwidthBytes = card.Allow, card.Trunks, card.ExtraMacs, card.BandwidthBytes
	now.Addrs, now.Gateways, now.Dns = card.Addrs, card.Gateways, card.Dns
	m.rec.Spec.NICs = slices.Clone(m.rec.Spec.NICs)
	m.rec.Spec.NICs[at].Card = now
	return now, m.rec.save(m.files)
}

// UnplugNIC hot-unplugs a NIC. The guest must release it.
func (m *Machine) UnplugNIC(ctx context.Context, name string) error {
	m.ops.Lock()
	defer m.ops.Unlock()
	if err := m.settled(); err != nil {
		return err
	}
	cards := m.Cards()
	at := slices.IndexFunc(cards, func(c *pb.NIC) bool { return c.Name == name })
	if at < 0 {
		return status.Errorf(status.NotFound, "VM %s is running without NIC %s", m.spec.Name, name)
	}
	if err := m.pull(ctx, nicDevice(name)); err != nil {
		return err
	}
	if err := m.do(ctx, "netdev_del", object{"id": name}, nil); err != nil {
		return err
	}
	if cards[at].Slot == "" { // its port remains
		return m.place(cards[at], pulled)
	}
	return m.place(cards[at], "-")
}

// pull removes a device from the guest and waits until the guest has released it.
func (m *Machine) pull(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, unplugMax)
	defer cancel()
	// An earlier request may still be pending, in which case QEMU refuses a second one.
	if err := m.do(ctx, "device_del", object{"id": id}, nil); err != nil && !strings.Contains(err.Error(), "already in the process of unplug") {
		return err
	}
	for {
		type device struct {
			Name string `json:"name"`
		}
		var there []device
		err := m.do(ctx, "qom-list", object{"path": "/machine/peripheral"}, &there)
		if err == nil && !slices.Contains(there, device{id}) {
			return nil
		}
		if err != nil && ctx.Err() == nil {
			return err
		}
		if linux.Sleep(ctx, unplugPoll) != nil {
			return status.Errorf(status.Held, "the guest of VM %s has not released device %s, so it was not removed; the guest may be booting or using it", m.spec.Name, id)
		}
	}
}
