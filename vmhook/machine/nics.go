// This file configures the NICs that a machine starts with.

package machine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The host side of a NIC is created by vmhook/internal/nic. QEMU receives it as an open file and has no
// access to the host's network.

// nicSlot is the PCI slot of nic0's port before layout version 4, in which only the NICs that a
// machine starts with have ports. A hot-plugged NIC then uses a spare port.
const (
	nicSlot    = 0x17
	nicChassis = 0x40 // above the chassis numbers of all disks
)

// pulled is the slot of a NIC that was hot-unplugged. Its port remains, so a migration target needs
// the port too.
const pulled = "pulled"

// NIC is one network interface of a machine.
type NIC struct {
	Card *pb.NIC  `json:"card"`
	Host *os.File `json:"-"` // a tap, or a socket with one frame per datagram; the caller closes it

	// Second is /dev/vhost-net for a tap, or nil if QEMU forwards the packets itself. For a socket
	// it is the other end, which QEMU keeps open for the next host process.
	Second *os.File `json:"-"`

	// More holds the Host and Second of each further queue of a tap; see Layout.NICQueues.
	More []*os.File `json:"-"`

	FD int `json:"fd"` // descriptor of Host in QEMU, followed by that of Second; set by Start
}

// files returns the files that QEMU receives for a NIC.
func (n *NIC) files() []*os.File {
	return slices.DeleteFunc(append([]*os.File{n.Host, n.Second}, n.More...), func(f *os.File) bool { return f == nil })
}

// Close closes this process's copies of the NIC's files.
func (n *NIC) Close() (err error) {
	for _, f := range n.files() {
		err = errors.Join(err, f.Close())
	}
	return err
}

// queues returns the number of the NIC's queue pairs.
func (n *NIC) queues() int {
	if n.Second != nil {
		return 1 + len(n.More)/2
	}
	return 1 + len(n.More)
}

// netdev describes the NIC's backend. name returns QEMU's name for the i-th of its files.
func (n *NIC) netdev(name func(i int) string) object {
	if Relayed(n.Card) {
		return object{"type": "socket", "id": n.Card.Name, "fd": name(0)}
	}
	var taps, vhosts []string
	for i := range n.files() {
		if n.Second != nil && i%2 == 1 {
			vhosts = append(vhosts, name(i))
		} else {
			taps = append(taps, name(i))
		}
	}
	fd := "fd"
	if len(taps) > 1 {
		fd = "fds"
	}
	o := object{"type": "tap", "id": n.Card.Name, fd: strings.Join(taps, ":")}
	if n.Second != nil {
		o["vhost"], o["vhost"+fd] = true, strings.Join(vhosts, ":")
	}
	return o
}

// Relayed reports whether a NIC uses NAT rather than a bridge.
func Relayed(card *pb.NIC) bool { return strings.HasPrefix(card.GetBridge(), ":") }

// device describes the guest's device.
func (n *NIC) device(l Layout) object {
	device := object{"driver": "virtio-net-pci", "id": nicDevice(n.Card.Name), "netdev": n.Card.Name, "mac": n.Card.Mac, "romfile": "", "bus": l.nicPort(n)}
	if n.Card.Mtu != 0 && n.Card.Model == "" {
		device["host_mtu"] = n.Card.Mtu
	}
	if q := n.queues(); q > 1 {
		device["mq"], device["vectors"] = true, 2*q+2 // two for each pair, the control queue, and configuration changes
	}
	return device
}

func nicDevice(name string) string { return name + "-card" }

// nicNumber returns 3 for "nic3", and -1 for an invalid name.
func nicNumber(name string) int {
	if len(name) == 4 && name[:3] == "nic" && name[3] >= '0' && name[3] <= '7' {
		return int(name[3] - '0')
	}
	return -1
}

// Pulled reports whether card is the placeholder of a hot-unplugged NIC.
func Pulled(card *pb.NIC) bool { return card.GetSlot() == pulled }

// checkNICs rejects NICs that QEMU would misinterpret.
func (s *Spec) checkNICs() error {
	seen := map[string]bool{}
	for _, n := range s.NICs {
		if name := n.Card.GetName(); nicNumber(name) < 0 || seen[name] || n.Host == nil && n.Card.Slot != pulled {
			return status.Errorf(status.Invalid, "VM %s: NIC %q has an invalid or duplicate name, or no host side", s.Name, name)
		}
		seen[n.Card.Name] = true
	}
	return nil
}

// numberNICs assigns the descriptor numbers of the NICs' files, which follow the sockets.
func (s *Spec) numberNICs() {
	fd := nicFD
	for i := range s.NICs {
		s.NICs[i].FD = fd
		fd += len(s.NICs[i].files())
	}
}

// nicArgs returns QEMU's options for the NICs.
func (s *Spec) nicArgs() (args []string, err error) {
	for _, n := range s.NICs {
		if at := nicNumber(n.Card.Name); !s.Layout.fixed() && (n.Card.Slot == "" || n.Card.Slot == pulled) {
			args = append(args, "-device", fmt.Sprintf("pcie-root-port,id=port-%s,addr=%x,chassis=%d", n.Card.Name, nicSlot+at, nicChassis+at))
		}
		if n.Card.Slot == pulled {
			continue
		}
		way := n.netdev(func(i int) string { return strconv.Itoa(n.FD + i) })
		text := fmt.Sprint(way["type"]) // -netdev accepts JSON only since QEMU 7.2
		for _, key := range []string{"id", "fd", "fds", "vhost", "vhostfd", "vhostfds"} {
			if value := way[key]; value == true {
				text += "," + key + "=on"
			} else if value != nil {
				text += fmt.Sprintf(",%s=%s", key, value)
			}
		}
		device, err := json.Marshal(s.adaptNIC(&n, n.device(s.Layout)))
		if err != nil {
			return nil, status.Errorf(status.Internal, "QEMU options of NIC %s: %w", n.Card.Name, err)
		}
		args = append(args, "-netdev", text, "-device", string(device))
	}
	return args, nil
}

// nicFiles returns the files of all NICs.
func (s *Spec) nicFiles() (out []*os.File) {
	for _, n := range s.NICs {
		out = append(out, n.files()...)
	}
	return out
}

// Far retrieves the relay's end of a NAT interface's socket from QEMU, which has kept it open.
func (m *Machine) Far(card string) (*os.File, error) {
	for _, n := range m.spec.NICs {
		if n.Card.Name == card && Relayed(n.Card) {
			return m.fileOf(n.FD + 1)
		}
	}
	return nil, status.Errorf(status.NotFound, "VM %s has no NAT interface %s", m.spec.Name, card)
}

// Announce makes the guest, or QEMU on its behalf, announce its new location to the network.
func (m *Machine) Announce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return m.do(ctx, "announce-self", object{"initial": 50, "max": 550, "rounds": 5, "step": 100}, nil)
}
