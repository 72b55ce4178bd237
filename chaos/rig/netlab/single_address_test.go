package netlab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/netplane/topology"
)

const jumbo = 9000

// newSwitchedWorld returns a cluster whose hosts have one address each, on the lab's bridge, and use jumbo
// frames. Each host has the given firewall rule.
func newSwitchedWorld(t *testing.T, rule string) *world {
	t.Helper()
	start := func(l *Lab, ctx context.Context, bin string) (*Cluster, error) {
		c, err := l.newCluster(bin)
		must(t, err)
		var peers []machines.Peer
		for h := 1; h <= 3; h++ {
			n := l.nodes[fmt.Sprintf("host-%d", h)]
			k, err := n.nl.LinkByName(lanLink)
			must(t, err)
			must(t, n.nl.LinkSetMTU(k, jumbo))
			must(t, n.nl.LinkSetGSOMaxSegs(k, 1)) // see Lab.Narrow
			must(t, n.nl.AddrAdd(k, &netlink.Addr{IPNet: &net.IPNet{IP: Stable(h).AsSlice(), Mask: net.CIDRMask(24, 32)}}))
			must(t, n.nft("table inet wall {\n chain in {\n type filter hook input priority 0;\n"+rule+"\n }\n}\n"))
			setPortMTU(t, l, h, jumbo)
			at := Stable(h).String() + ":"
			peers = append(peers, machines.Peer{ID: fmt.Sprintf("meta-%d", h), API: at + apiPort, Raft: at + raftPort})
		}
		for i, p := range peers {
			host := c.hostConfig(i + 1)
			delete(host, "network")
			host["data"], host["meta"] = Stable(i+1).String()+":"+dataPort, strings.Split(c.Meta(), ",")
			err = errors.Join(err, c.start(i+1, "meta", machines.MetaConfig("netlab", filepath.Join(l.cfg.Dir, p.ID), p, peers)), c.start(i+1, "host", host))
		}
		ctx, cancel := context.WithTimeout(ctx, startWait)
		defer cancel()
		if err == nil {
			err = c.Daemons("").Start(ctx)
		}
		if err != nil {
			err = errors.Join(err, c.Close())
		}
		return c, err
	}
	return newWorldBy(t, Config{Spines: 1, Hosts: 3, Protocol: topology.Static}, start, func(*testing.T, *Lab) {})
}

// setPortMTU sets the MTU of a host's port on the bridge.
func setPortMTU(t *testing.T, l *Lab, host, mtu int) {
	t.Helper()
	bridge := l.nodes[lanNode].nl
	port, err := bridge.LinkByName(fmt.Sprintf("h%d", host))
	must(t, err)
	must(t, bridge.LinkSetMTU(port, mtu))
}

// narrowUnderLoad lowers the MTU of the port of the volume's host. I/O must go on, and reach all replicas.
func (w *world) narrowUnderLoad() {
	w.t.Helper()
	w.during("narrow port", func() { setPortMTU(w.t, w.Lab, 1, 1500) })
	w.during("with small packets", func() {
		await(w.t, "three replicas in sync", func() bool { _, inSync := w.members(); return inSync == 3 })
	})
}

// When a switch port drops the hosts' jumbo frames, I/O continues, and status names the MTU until the repair.
func TestMTUMismatchWithOneAddress(t *testing.T) {
	w := newSwitchedWorld(t, "")
	healthy := func() bool {
		show := w.cairn("net", "show")
		return strings.HasPrefix(show, "the storage network is healthy") && strings.Contains(show, "≤ 9000 B") && !strings.Contains(show, "≤ 1500 B")
	}
	await(t, "a measured network", healthy)
	w.narrowUnderLoad()
	const want = "MTU mismatch between host-1 and host-2, host-3: packets of 1500 bytes pass, but those of 9000 bytes"
	await(t, "the mismatch is reported", func() bool {
		return strings.Contains(w.problems(), want) && strings.Contains(w.cairn("net", "show"), want)
	})
	w.AwaitFinding("network-mtu", func() { setPortMTU(t, w.Lab, 1, jumbo) })
	await(t, "jumbo frames again", healthy)
}

// Hosts that answer no probes, like those of older versions, raise no alarm and fall back all the same.
func TestMTUMismatchWithoutProbes(t *testing.T) {
	w := newSwitchedWorld(t, "udp dport "+dataPort+" drop")
	w.narrowUnderLoad()
	await(t, "no problems", func() bool { return w.problems() == "" })
	if show := w.cairn("net", "show"); !strings.HasPrefix(show, "no problem is known, but some paths are not measured") || strings.Contains(show, "dead") {
		t.Errorf("net show:\n%s", show)
	}
}

// When a link loses some packets, I/O continues, and status names the hosts until the repair.
func TestLongPacketLoss(t *testing.T) {
	testenv.Long(t)
	w := newSwitchedWorld(t, "")
	host := w.nodes["host-2"]
	w.during("lossy link", func() {
		must(t, host.nft("add rule inet wall in tcp dport "+dataPort+" numgen inc mod 20 0 drop\n"))
		await(t, "the loss is reported", func() bool { return strings.Contains(w.cairn("net", "show"), "packet loss between host-1 and host-2:") })
		w.AwaitFinding("network-loss", func() { must(t, host.nft("flush chain inet wall in\n")) })
	})
}
