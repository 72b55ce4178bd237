// This file connects two network namespaces through TUN devices and a relay.

package testbed

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

const tunName = "delay"

// A Network has a near end, which is this process's namespace, and a far end. Only packets between the
// two are delayed. Without a delay, both ends are loopback.
type Network struct {
	far       *linux.Thread
	namespace netns.NsHandle
	relay     *relay // nil without a delay
	addresses byte   // handed out so far
}

func newNetwork(roundTrip time.Duration) (_ *Network, err error) {
	n, enter := &Network{}, netns.New
	if roundTrip == 0 {
		enter = netns.Get
	}
	if n.far, err = linux.NewThread(func() (err error) { n.namespace, err = enter(); return err }); err != nil {
		return nil, fmt.Errorf("cannot create a network namespace: %w", err)
	}
	if roundTrip == 0 {
		return n, nil
	}
	var ends [2]int
	if ends[0], err = openTUN(); err != nil {
		return nil, errors.Join(err, n.close())
	}
	if err := n.Far(func() (err error) { ends[1], err = openTUN(); return err }); err != nil {
		return nil, errors.Join(err, unix.Close(ends[0]), n.close())
	}
	n.relay = startRelay(ends, roundTrip/2)
	return n, nil
}

// openTUN creates the device in the calling thread's namespace.
func openTUN() (int, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, status.Errorf(status.Unsupported, "the benchmark needs /dev/net/tun: %w; try `modprobe tun`", err)
	}
	request, _ := unix.NewIfreq(tunName) // the name is short enough
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err == nil {
		tun := linkNamed(tunName)
		err = errors.Join(netlink.LinkSetMTU(tun, packetBytes), netlink.LinkSetUp(tun), netlink.LinkSetUp(linkNamed("lo")))
	}
	if err != nil {
		return 0, errors.Join(fmt.Errorf("cannot create a TUN device: %w", err), unix.Close(fd))
	}
	return fd, nil
}

func linkNamed(name string) netlink.Link {
	return &netlink.Device{Name: name}
}

// Near runs f at the near end.
func (n *Network) Near(f func() error) error { return f() }

// Far runs f at the far end, to which the sockets and processes that it creates belong.
func (n *Network) Far(f func() error) error { return n.far.Do(f) }

// FarNamespace returns a path with which other processes can enter the far end.
func (n *Network) FarNamespace() string {
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(n.namespace))
}

// NewAddress adds an IP address to an end, which is Near or Far.
func (n *Network) NewAddress(end func(func() error) error) (string, error) {
	if n.addresses == 254 {
		return "", status.Errorf(status.Invalid, "the benchmark's network is out of addresses; compare fewer programs")
	}
	if n.addresses++; n.relay == nil {
		return net.IPv4(127, 0, 1, n.addresses).String(), nil
	}
	ip := net.IPv4(198, 18, 0, n.addresses) // reserved for benchmarks
	return ip.String(), end(func() error {
		return netlink.AddrAdd(linkNamed(tunName), &netlink.Addr{IPNet: &net.IPNet{IP: ip, Mask: net.CIDRMask(24, 32)}})
	})
}

// MeasureRoundTrip returns the median time of a TCP handshake between the ends.
func (n *Network) MeasureRoundTrip() (_ time.Duration, err error) {
	if _, err := n.NewAddress(n.Near); err != nil {
		return 0, err
	}
	address, err := n.NewAddress(n.Far)
	if err != nil {
		return 0, err
	}
	var listener net.Listener
	if err := n.Far(func() (err error) { listener, err = net.Listen("tcp", address+":0"); return err }); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, listener.Close()) }()
	took := make([]time.Duration, 51) // they all fit in the listener's backlog
	for i := range took {
		began := time.Now()
		c, err := net.DialTimeout("tcp", listener.Addr().String(), time.Minute)
		if err != nil {
			return 0, err
		}
		took[i] = time.Since(began)
		if err := c.Close(); err != nil {
			return 0, err
		}
	}
	slices.Sort(took)
	return took[len(took)/2], nil
}

func (n *Network) close() (err error) {
	if n.relay != nil {
		err = n.relay.close()
	}
	n.far.Close()
	return errors.Join(err, n.namespace.Close())
}
