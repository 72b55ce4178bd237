// Package hub connects processes on one machine through a virtual network that fails on demand.
//
// Each node gets a network namespace with a virtual NIC. A user-space switch between the NICs
// drops, delays, cuts and resets traffic as instructed. The package needs only TUN devices and nft
// from the kernel, and everything disappears with the process. For tests with real routing, see
// chaos/rig/netlab.
package hub

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	card    = "hub"
	cardMTU = 65520

	// bufferMost limits how long a packet is queued on a rate-limited path.
	bufferMost = 200 * time.Millisecond

	// queueMax limits the delayed packets on one path. Further packets are dropped, as in any
	// switch.
	queueMax = 1024
)

// Way describes the faults on the path from one node to another. The zero Way is a healthy path.
type Way struct {
	Cut      bool
	Lost     float64       // share of packets dropped, 0 to 1
	Late     time.Duration // added latency
	Rate     int64         // bytes per second; 0 means unlimited
	MaxBytes int           // larger packets are dropped; 0 means no limit
	Reset    bool          // TCP connections are reset
}

// Node is one endpoint of the network.
type Node struct {
	Name string

	listens []netip.AddrPort // guarded by Hub.changing
	addr    netip.Addr
	thread  *linux.Thread
	ns      netns.NsHandle
	card    int // TUN descriptor, or -1
}

// Hub is a running network.
type Hub struct {
	wg   sync.WaitGroup
	open context.Context // cancelled when the hub closes
	shut context.CancelFunc
	bell int // eventfd that is signalled when the hub closes

	changing sync.Mutex // serializes Add and Route

	mu    sync.Mutex // guards the fields below
	nodes []*Node    // only appended to
	ways  map[[2]string][]*change
	pipe  map[[2]string]*pipe
	rng   *rand.Rand
}

// Available returns why this machine cannot have a hub, or the machines that it connects.
func Available() error {
	for _, program := range []string{machines.NftProgram(), "nsenter", "unshare"} {
		if _, err := exec.LookPath(program); err != nil {
			return status.Errorf(status.Unsupported, "faults of networks, disks and power need the program %s: install it", program)
		}
	}
	if err := unix.Access("/dev/net/tun", unix.R_OK|unix.W_OK); err != nil {
		return status.Errorf(status.Unsupported, "faults of networks, disks and power need /dev/net/tun: %w", err)
	}
	return nil
}

// New creates a network with the named nodes.
func New(names []string, seed uint64) (*Hub, error) {
	bell, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("cannot create the network: %w", err)
	}
	open, shut := context.WithCancel(context.Background())
	h := &Hub{open: open, shut: shut, bell: bell, ways: map[[2]string][]*change{}, pipe: map[[2]string]*pipe{}, rng: rand.New(rand.NewPCG(seed, 11))}
	for _, name := range names {
		if err := h.Add(name); err != nil {
			return nil, errors.Join(err, h.Close())
		}
	}
	return h, nil
}

// maxNodes is the number of addresses in the hub's subnet.
const maxNodes = 254

// Add connects another node, unless the network has it already.
func (h *Hub) Add(name string) error {
	h.changing.Lock()
	defer h.changing.Unlock()
	nodes := h.all()
	if h.named(name) != nil {
		return nil
	} else if len(nodes) == maxNodes {
		return status.Errorf(status.Invalid, "cannot connect %s: the network has at most %d nodes", name, maxNodes)
	}
	n, err := newNode(name, netip.AddrFrom4([4]byte{10, 77, 0, byte(len(nodes) + 1)}))
	if err != nil {
		return fmt.Errorf("cannot create the network of %s: %w", name, err)
	}
	h.mu.Lock()
	h.nodes = append(h.nodes, n)
	h.mu.Unlock()
	h.wg.Go(func() { h.serve(n) })
	return nil
}

func (h *Hub) all() []*Node {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.nodes
}

// named returns nil for an unknown name.
func (h *Hub) named(name string) *Node {
	for _, n := range h.all() {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Self names the node of this process and its children. Its network namespace is changed
// permanently, so only a process with a private namespace (see chaos/rig/cell) may be a node.
const Self = "here"

func newNode(name string, addr netip.Addr) (n *Node, err error) {
	n = &Node{Name: name, addr: addr, card: -1}
	enter := func() (err error) { n.ns, err = netns.New(); return err }
	if name == Self {
		enter = func() (err error) { n.ns, err = netns.Get(); return err }
	}
	if n.thread, err = linux.NewThread(enter); err != nil {
		return nil, err
	}
	if err := n.thread.Do(n.plug); err != nil {
		return nil, errors.Join(err, n.close())
	}
	return n, nil
}

// plug creates the node's NIC. It must run on the node's thread.
func (n *Node) plug() error {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return status.Errorf(status.Permission, "cannot create a virtual NIC: open /dev/net/tun: %w", err)
	}
	req, err := unix.NewIfreq(card)
	if err == nil {
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, req)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("cannot create a virtual NIC: %w", err), unix.Close(fd))
	}
	n.card = fd
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer nl.Close()
	lo, err := nl.LinkByName("lo")
	if err != nil {
		return err
	}
	k, err := nl.LinkByName(card)
	if err != nil {
		return err
	}
	addr, err := netlink.ParseAddr(n.addr.String() + "/24")
	if err != nil {
		return err
	}
	if err := errors.Join(nl.LinkSetUp(lo), nl.LinkSetMTU(k, cardMTU), nl.AddrAdd(k, addr), nl.LinkSetUp(k)); err != nil {
		return err
	}
	// Let connections to loopback addresses leave through the NIC and arrive at another node.
	for _, dev := range []string{"all", card} {
		if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+dev+"/route_localnet", []byte("1"), 0); err != nil {
			return err
		}
	}
	return nil
}

// Route sets the loopback addresses on which some nodes listen. Afterwards a connection to one of them
// reaches its node from every node. Existing connections stay.
func (h *Hub) Route(listens map[string][]netip.AddrPort) error {
	h.changing.Lock()
	defer h.changing.Unlock()
	nodes := h.all()
	for _, n := range nodes {
		if addrs, ok := listens[n.Name]; ok {
			n.listens = addrs
		}
	}
	for _, n := range nodes {
		if err := n.thread.Do(func() error { return machines.Nft(n.rules(nodes)) }); err != nil {
			return fmt.Errorf("cannot set up the network of %s: %w", n.Name, err)
		}
	}
	return nil
}

// rules translate a loopback address to that of its node's NIC, and back on arrival.
func (n *Node) rules(nodes []*Node) string {
	var out, come strings.Builder
	for _, owner := range nodes {
		for _, a := range owner.listens {
			if owner == n {
				fmt.Fprintf(&come, "  iifname %q tcp dport %d dnat to %s\n", card, a.Port(), a.Addr())
			} else if !slices.Contains(n.listens, a) {
				fmt.Fprintf(&out, "  ip daddr %s tcp dport %d dnat to %s\n", a.Addr(), a.Port(), owner.addr)
			}
		}
	}
	return fmt.Sprintf(`table ip hub
flush table ip hub
table ip hub {
 chain out {
  type nat hook output priority -100;
%s }
 chain come {
  type nat hook prerouting priority -100;
%s }
 chain leave {
  type nat hook postrouting priority 100;
  oifname %q ip saddr 127.0.0.0/8 masquerade
 }
}
`, &out, &come, card)
}

// Namespace returns the path of a node's network namespace for nsenter(1) and setns(2). It is valid
// while this process runs.
func (h *Hub) Namespace(name string) string {
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(h.named(name).ns))
}

// In runs f on a node's thread. Sockets and processes created there belong to the node.
func (h *Hub) In(name string, f func() error) error {
	n := h.named(name)
	if n == nil {
		return status.Errorf(status.NotFound, "the network has no node %q", name)
	}
	return n.thread.Do(f)
}

// Names lists all nodes.
func (h *Hub) Names() (out []string) {
	for _, n := range h.all() {
		out = append(out, n.Name)
	}
	return out
}

// change is one fault on a path. Several may be active at once.
type change struct{ f func(*Way) }

// Change alters the path from one node to another until undo is called.
func (h *Hub) Change(from, to string, f func(*Way)) (undo func()) {
	key, c := [2]string{from, to}, &change{f}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ways[key] = append(h.ways[key], c)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.ways[key] = slices.DeleteFunc(slices.Clone(h.ways[key]), func(o *change) bool { return o == c })
	}
}

// way returns the current state of a path. The caller holds mu.
func (h *Hub) way(key [2]string) (w Way) {
	for _, c := range h.ways[key] {
		c.f(&w)
	}
	return w
}

// Close takes the network down.
func (h *Hub) Close() error {
	h.shut()
	_, err := unix.Write(h.bell, []byte{1, 0, 0, 0, 0, 0, 0, 0})
	errs := []error{err}
	h.wg.Wait()
	for _, p := range h.pipe {
		close(p.queue)
		<-p.done
	}
	for _, n := range h.nodes {
		errs = append(errs, n.close())
	}
	return errors.Join(append(errs, unix.Close(h.bell))...)
}

func (n *Node) close() error {
	var errs []error
	if n.card >= 0 {
		errs = append(errs, unix.Close(n.card))
	}
	n.thread.Close()
	return errors.Join(append(errs, n.ns.Close())...)
}

// pipe queues the delayed packets of one path.
type pipe struct {
	queue chan late
	free  time.Time // when a rate-limited path can take the next packet
	done  chan struct{}
}

type late struct {
	due    time.Time
	packet []byte
	to     *Node
}

// pass delivers the packets in order.
func (p *pipe) pass(open context.Context) {
	defer close(p.done)
	for l := range p.queue {
		_ = linux.Sleep(open, time.Until(l.due))
		l.to.give(l.packet)
	}
}

// give hands a packet to the node's kernel. A closed or full NIC drops it.
func (n *Node) give(packet []byte) { _, _ = unix.Write(n.card, packet) }
