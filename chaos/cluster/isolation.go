// This file gives each node a network, a boot ID and a clock of its own, on which faults can act.

package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Isolate runs the program again in private namespaces, which the kernel removes with everything in
// them when it ends. It returns only in that second process, so call it first in main or TestMain.
// The program then has no network beyond loopback, and can run one cluster with faults at a time.
// It needs root or unprivileged user namespaces.
func Isolate(ctx context.Context) error {
	in, code, err := cell.Enter(ctx)
	if !in && err == nil {
		os.Exit(code)
	}
	return err
}

// upIsolated is Up for a cluster whose nodes are connected by a hub.
func (c *Cluster) upIsolated(ctx context.Context) error {
	if err := os.RemoveAll(filepath.Join(c.run(), "wired")); err != nil {
		return err
	}
	for _, name := range c.cfg.nodeNames() {
		err := c.addMachine(name)
		for _, process := range []string{name, name + "-guard"} { // metadata nodes have no guard; the extra file is harmless
			err = errors.Join(err, os.WriteFile(filepath.Join(c.run(), process+".via"), fmt.Appendf(nil, viaText, ids.ShellWord(c.run()), name), 0o700))
		}
		if err != nil {
			return err
		}
	}
	starting, stop := context.WithCancel(ctx)
	defer stop()
	wired := make(chan error, 1)
	go func() { wired <- c.wire(starting) }()
	if err := c.runUp(ctx); err != nil {
		return err
	}
	return errors.Join(<-wired, lendKeys())
}

func (cfg Config) nodeNames() (out []string) {
	for i := range cmp.Or(cfg.Hosts, defaultNodes) {
		out = append(out, fmt.Sprintf("%s-%d", fault.KindHost, i+1))
	}
	for i := range cmp.Or(cfg.Metas, defaultNodes) {
		out = append(out, fmt.Sprintf("%s-%d", fault.KindMeta, i+1))
	}
	return out
}

// viaText is the wrapper script with which `cairn up` starts a node's process on its machine, with its build.
const viaText = `#!/bin/sh
run=%s name=%s
while [ ! -e "$run/wired" ]; do sleep 0.02; done
if [ -e "$run/$name.build" ]; then shift; set -- "$(cat "$run/$name.build")" "$@"; fi
. "$run/$name.machine"
`

// machineText is a script that executes its arguments as if on a node's own machine, with its own network,
// boot ID and clock.
const machineText = `node=%s net=%s
clock=
if [ -e "$node.clock" ]; then s=$(cat "$node.clock"); clock="--time --monotonic $s --boottime $s"; fi
exec nsenter --net="$net" unshare --mount $clock sh -c '` + bindBootID + `' "$node.boot" "$@"
`

// addMachine gives a node a network, a boot ID and the script that enters them, unless it has those.
func (c *Cluster) addMachine(name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Contains(c.hub.Names(), name) {
		return nil
	}
	if err := c.hub.Add(name); err != nil {
		return err
	}
	node := filepath.Join(c.run(), name)
	script := fmt.Appendf(nil, machineText, ids.ShellWord(node), c.hub.Namespace(name))
	c.closers = append(c.closers, func() error { return os.RemoveAll(node + ".machine") })
	return errors.Join(os.WriteFile(node+".machine", script, 0o600), c.newBoot(name))
}

// connect gives a node that `cairn up` does not run a machine, and routes its configured addresses there.
func (c *Cluster) connect(name string) error {
	n, err := c.configOf(name)
	if err != nil {
		return err
	}
	addrs, err := n.listens()
	if err = cmp.Or(err, c.addMachine(name)); err != nil {
		return err
	}
	return c.hub.Route(map[string][]netip.AddrPort{name: addrs})
}

// wire waits until the cluster has chosen its ports, and routes each port to its node.
func (c *Cluster) wire(ctx context.Context) error {
	var ports map[string][]netip.AddrPort
	err := Poll(ctx, 10*time.Millisecond, machines.Forever, "the nodes have ports", func() (ok bool, err error) {
		ports, ok, err = portsOf(filepath.Join(c.Dir(), "cluster.json"))
		return ok, err
	})
	if err != nil {
		return err
	}
	if err := c.hub.Route(ports); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(c.run(), "wired"), nil, 0o600)
}

// lendKeys lets this process's commands use the daemons' credentials, as they can on a single
// machine. Each daemon has a link to its key next to its socket in /run, named after its network
// namespace; lendKeys adds the same links for this namespace.
func lendKeys() error {
	own, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	own = strings.Trim(strings.TrimPrefix(own, "net:"), "[]")
	links, err := filepath.Glob(filepath.Join(keyring.RunDir(), "*.keys"))
	for _, l := range links {
		to, lerr := os.Readlink(l)
		_, addr, _ := strings.Cut(filepath.Base(l), "-")
		if errors.Is(lerr, os.ErrNotExist) { // its daemon has just stopped
			continue
		}
		if err = errors.Join(err, lerr); err != nil {
			return err
		}
		if serr := os.Symlink(to, filepath.Join(keyring.RunDir(), own+"-"+addr)); !errors.Is(serr, os.ErrExist) {
			err = serr
		}
	}
	return err
}

// portsOf reads each node's ports. It returns false until all nodes have theirs.
func portsOf(file string) (map[string][]netip.AddrPort, bool, error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	var nodes struct {
		Meta  []struct{ ID, API, Raft string }
		Hosts []struct{ Name, Data, Control, Guard string }
	}
	if err := json.Unmarshal(b, &nodes); err != nil {
		return nil, false, status.Errorf(status.Corrupt, "%s: %w", file, err)
	}
	out := map[string][]netip.AddrPort{}
	for _, m := range nodes.Meta {
		if out[m.ID], err = loopbackAddrs(file, m.API, m.Raft); err != nil {
			return nil, false, err
		}
	}
	for _, h := range nodes.Hosts {
		if h.Guard == "" {
			return nil, false, nil
		}
		if out[h.Name], err = loopbackAddrs(file, h.Data, h.Control, h.Guard); err != nil {
			return nil, false, err
		}
	}
	return out, len(nodes.Hosts) > 0, nil
}

func (c *Cluster) run() string { return filepath.Join(c.Dir(), "run") }
