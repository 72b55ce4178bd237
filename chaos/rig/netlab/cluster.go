// This file runs a cairn cluster in a lab, with each process in its host's network namespace.

package netlab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/BurntSushi/toml"
	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/status"
)

// Ports of the cluster in a lab, on every address of a host.
const (
	dataPort    = "7000"
	controlPort = "7001"
	apiPort     = "7002"
	raftPort    = "7003"
)

// Timeouts for starting and stopping a cluster's processes.
const (
	startWait = 40 * time.Second
	stopWait  = 20 * time.Second
)

// Cluster is a cairn cluster in a bare lab. Each of the first three hosts also runs a metadata node
// (only the first, if there are two hosts). Commands run in the first host's namespace.
type Cluster struct {
	*cluster.Cluster
	lab   *Lab
	metas int
}

// newCluster returns a cluster without processes.
func (l *Lab) newCluster(bin string) (_ *Cluster, err error) {
	c := &Cluster{lab: l, metas: 3}
	if l.cfg.Hosts < 3 {
		c.metas = 1
	}
	c.Cluster, err = cluster.New(cluster.Config{Bin: bin, Dir: l.cfg.Dir, Command: []string{"env", "CAIRN_META=" + c.Meta(), bin}, Via: l.starter("host-1")})
	return c, err
}

// Meta returns the metadata nodes' addresses, for --meta.
func (c *Cluster) Meta() string {
	var out []string
	for i := range c.metas {
		out = append(out, net.JoinHostPort(Stable(i+1).String(), apiPort))
	}
	return strings.Join(out, ",")
}

// NBD returns the socket of a host's NBD server.
func (c *Cluster) NBD(host int) string {
	return filepath.Join(c.lab.cfg.Dir, fmt.Sprintf("host-%d", host), "nbd.sock")
}

// all returns a port on every address of a host, the stable one first.
func (l *Lab) all(host, port string) string {
	addrs, _ := l.Topology.Planes(host)
	var out []string
	for _, a := range addrs {
		out = append(out, net.JoinHostPort(a.String(), port))
	}
	return strings.Join(out, ",")
}

// StartCluster runs a cairn cluster in a bare lab with the given binary, and
// returns when all of it is ready.
func (l *Lab) StartCluster(ctx context.Context, bin string) (c *Cluster, err error) {
	if !l.cfg.Bare {
		return nil, status.Errorf(status.Invalid, "a cluster configures its hosts' network itself, so the lab must be bare")
	}
	if c, err = l.newCluster(bin); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Close())
		}
	}()
	if err := writeTOML(filepath.Join(l.cfg.Dir, "network.toml"), l.Topology); err != nil {
		return c, err
	}
	for i := 1; i <= l.cfg.Hosts; i++ {
		if err := c.start(i, "host", c.hostConfig(i)); err != nil {
			return c, err
		}
	}
	if err := l.addressed(ctx); err != nil { // the metadata nodes listen on addresses that the hosts configure
		return c, err
	}
	for i := 1; i <= c.metas; i++ {
		if err := c.start(i, "meta", c.metaConfig(i)); err != nil {
			return c, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	return c, c.Daemons("").Start(ctx)
}

func (c *Cluster) hostConfig(i int) machines.Config {
	name := fmt.Sprintf("host-%d", i)
	var meta []string
	for m := range c.metas {
		meta = append(meta, c.lab.all(fmt.Sprintf("host-%d", m+1), apiPort))
	}
	dir := filepath.Join(c.lab.cfg.Dir, name)
	return machines.Config{"name": name, "dir": dir, "cluster": "netlab", "meta": meta, "data": ":" + dataPort,
		"control": net.JoinHostPort(Stable(i).String(), controlPort), "nbd": c.NBD(i),
		"store":   []map[string]any{{"path": filepath.Join(dir, "store"), "size": "1G"}},
		"network": map[string]any{"topology": filepath.Join(c.lab.cfg.Dir, "network.toml")}}
}

func (c *Cluster) metaConfig(i int) machines.Config {
	var peers []machines.Peer
	for m := 1; m <= c.metas; m++ {
		host := fmt.Sprintf("host-%d", m)
		peers = append(peers, machines.Peer{ID: fmt.Sprintf("meta-%d", m), API: c.lab.all(host, apiPort), Raft: c.lab.all(host, raftPort)})
	}
	return machines.MetaConfig("netlab", filepath.Join(c.lab.cfg.Dir, peers[i-1].ID), peers[i-1], peers)
}

func writeTOML(path string, v any) (err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return toml.NewEncoder(f).Encode(v)
}

// addressed waits until every host has its stable address.
func (l *Lab) addressed(ctx context.Context) error {
	return machines.Wait{Every: 20 * time.Millisecond, Timeout: startWait}.Retry(ctx, func() error {
		for i := 1; i <= l.cfg.Hosts; i++ {
			n := l.nodes[fmt.Sprintf("host-%d", i)]
			lo, err := n.nl.LinkByName("lo")
			if err != nil {
				return machines.Final(err)
			}
			addrs, err := n.nl.AddrList(lo, syscall.AF_INET)
			if err != nil {
				return machines.Final(err)
			}
			if !slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.String() == Stable(i).String() }) {
				return status.Errorf(status.Timeout, "host-%d did not configure its address; see %s", i, filepath.Join(l.cfg.Dir, n.name+".log"))
			}
		}
		return nil
	})
}

// start runs `cairn KIND run` in a host's namespace. The process dies with that node's thread, and
// therefore with the lab.
func (c *Cluster) start(host int, kind string, cfg machines.Config) error {
	name := fmt.Sprintf("%s-%d", kind, host)
	dir := filepath.Join(c.lab.cfg.Dir, name)
	d := c.Add(&cluster.Daemon{Name: name, Log: dir + ".log", Via: c.lab.starter(fmt.Sprintf("host-%d", host)), StopTimeout: stopWait})
	if err := errors.Join(os.MkdirAll(dir, 0o755), cfg.Write(d.Config)); err != nil {
		return err
	}
	return d.Start()
}

// starter returns a Starter for processes in a node's namespace.
func (l *Lab) starter(node string) cluster.Starter {
	return func(start func() error) error { return l.In(node, start) }
}
