// This file answers a guest's DHCP requests on its tap.

package nic

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/gate"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/internal/dhcp"
)

// Answers is a running DHCP responder for one NIC.
type Answers struct {
	socket *os.File
	done   chan struct{}
}

// dhcpConfig returns the DHCP configuration of a NIC, or nil if cairn has assigned it no IPv4
// address, in which case the guest's requests go to the network.
func dhcpConfig(card *pb.NIC) *dhcp.Card {
	for _, text := range card.Addrs {
		p, err := netip.ParsePrefix(text)
		if err != nil || !p.Addr().Is4() {
			continue
		}
		c := &dhcp.Card{Addr: p}
		c.MAC, _ = net.ParseMAC(card.Mac)                                // already validated for the tap's firewall
		c.BootServer, c.BootFile, _ = state.ParseBootFile(card.BootFile) // validated by the metadata, if there is one
		for _, gw := range card.Gateways {
			if a, err := netip.ParseAddr(gw); err == nil && a.Is4() {
				c.Gateway = a
			}
		}
		for _, d := range card.Dns {
			if a, err := netip.ParseAddr(d); err == nil {
				c.DNS = append(c.DNS, a)
			}
		}
		return c
	}
	return nil
}

// requestFilter is a socket filter that accepts UDP to port 67 in IPv4 packets without options.
var requestFilter = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: 12},
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, Jf: 5, K: unix.ETH_P_IP},
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: 14 + 9},
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, Jf: 3, K: unix.IPPROTO_UDP},
	{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: 14 + 20 + 2},
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, Jf: 1, K: 67},
	{Code: unix.BPF_RET | unix.BPF_K, K: 0xffff},
	{Code: unix.BPF_RET | unix.BPF_K, K: 0},
}

// Answer starts a DHCP responder on a NIC's tap. It returns nil if the NIC has no IPv4 address.
func Answer(tap string, card *pb.NIC) (*Answers, error) {
	c := dhcpConfig(card)
	if c == nil {
		return nil, nil
	}
	l, err := netlink.LinkByName(tap)
	if err != nil {
		return nil, status.Errorf(status.NotFound, "tap %s: %w", tap, err)
	}
	if mtu := cmp.Or(int(card.Mtu), l.Attrs().MTU); mtu != 1500 { // the tap has its bridge's
		c.MTU = uint16(min(mtu, 0xffff))
	}
	s, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0) // receives nothing until it is bound
	if err != nil {
		return nil, status.Errorf(status.IO, "tap %s: %w", tap, err)
	}
	err = errors.Join(
		unix.SetsockoptSockFprog(s, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(requestFilter)), Filter: &requestFilter[0]}),
		unix.SetsockoptInt(s, unix.SOL_SOCKET, unix.SO_MARK, gate.Mark),
		unix.Bind(s, &unix.SockaddrLinklayer{Protocol: unix.ETH_P_ALL << 8, Ifindex: l.Attrs().Index}))
	a := &Answers{os.NewFile(uintptr(s), "DHCP on "+tap), make(chan struct{})}
	if err != nil {
		return nil, status.Errorf(status.IO, "tap %s: %w", tap, errors.Join(err, a.socket.Close()))
	}
	go a.run(c)
	return a, nil
}

func (a *Answers) run(c *dhcp.Card) {
	defer close(a.done)
	frame := make([]byte, 2048)
	for {
		n, err := a.socket.Read(frame)
		if errors.Is(err, unix.ENETDOWN) {
			continue // reported only once
		}
		if err != nil {
			return // closed
		}
		if answer := dhcp.Answer(frame[:n], c); answer != nil {
			_, _ = a.socket.Write(answer) // the guest repeats its request if the reply is lost
		}
	}
}

// Close stops the responder.
func (a *Answers) Close() error {
	err := a.socket.Close()
	<-a.done
	return err
}
