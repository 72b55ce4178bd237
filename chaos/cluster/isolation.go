// This file gives each node a network, a boot ID and a clock of its own, on which faults can act.

package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/hub"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/netplane/keyring"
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
func (c *Cluster) upIsolated(ctx context.Context) (err error) {
	if err := c.followDiskRules(); err != nil {
		return err
	}
	if c.hub, err = hub.New(append(c.cfg.nodeNames(), hub.Self), c.cfg.Seed); err != nil {
		return err
	}
	if err := c.isolateNodes(); err != nil {
		return err
	}
	starting, stop := context.WithCancel(ctx)
	defer stop()
	wired := make(chan error, 1)
	go func() { wired <- c.wire(starting) }()
	if err := c.Up(ctx); err != nil {
		return err
	}
	if err := errors.Join(<-wired, c.lendKeys()); err != nil {
		return err
	}
	return c.setUpDisks(ctx)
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

// viaText is a wrapper script that starts a node's process as if on its own machine, with its own
// network, boot ID, clock and build. The supervisor passes the command as arguments.
const viaText = `#!/bin/sh
run=%s name=%s net=%s
while [ ! -e "$run/wired" ]; do sleep 0.02; done
if [ -e "$run/$name.build" ]; then shift; set -- "$(cat "$run/$name.build")" "$@"; fi
clock=
if [ -e "$run/$name.clock" ]; then s=$(cat "$run/$name.clock"); clock="--time --monotonic $s --boottime $s"; fi
exec nsenter --net="$net" unshare --mount $clock sh -c '` + bindBootID + `' "$run/$name.boot" "$@"
`

// isolateNodes writes the wrapper scripts and boot IDs that make each node appear to run on its
// own machine.
func (c *Cluster) isolateNodes() error {
	run := c.run()
	if err := os.Remove(filepath.Join(run, "wired")); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	var errs []error
	for _, name := range c.cfg.nodeNames() {
		text := fmt.Sprintf(viaText, run, name, c.hub.Namespace(name))
		for _, process := range []string{name, name + "-guard"} { // metadata nodes have no guard; the extra file is harmless
			errs = append(errs, os.WriteFile(filepath.Join(run, process+".via"), []byte(text), 0o700))
		}
		errs = append(errs, c.newBoot(name))
	}
	return errors.Join(errs...)
}

// wire waits until the cluster has chosen its ports, and routes each port to its node.
func (c *Cluster) wire(ctx context.Context) error {
	var ports map[string][]string
	err := Poll(ctx, 10*time.Millisecond, machines.Forever, "the nodes have ports", func() (ok bool, err error) {
		ports, ok, err = portsOf(filepath.Join(c.Dir(), "cluster.json"))
		return ok, err
	})
	if err != nil {
		return err
	}
	if err := c.hub.Join(ports); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(c.run(), "wired"), nil, 0o600)
}

// lendKeys lets this process's commands use the daemons' credentials, as they can on a single
// machine. Each daemon has a link to its key next to its socket in /run, named after its network
// namespace; lendKeys adds the same links for this namespace.
func (c *Cluster) lendKeys() error {
	own, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	own = strings.Trim(strings.TrimPrefix(own, "net:"), "[]")
	links, err := filepath.Glob(filepath.Join(keyring.RunDir(), "*.keys"))
	for _, l := range links {
		to, lerr := os.Readlink(l)
		_, addr, _ := strings.Cut(filepath.Base(l), "-")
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
func portsOf(file string) (map[string][]string, bool, error) {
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
	out := map[string][]string{}
	add := func(name string, addrs ...string) error {
		for _, a := range addrs {
			_, port, err := net.SplitHostPort(a)
			if err != nil {
				return err
			}
			out[name] = append(out[name], port)
		}
		return nil
	}
	for _, m := range nodes.Meta {
		if err := add(m.ID, m.API, m.Raft); err != nil {
			return nil, false, err
		}
	}
	for _, h := range nodes.Hosts {
		if h.Guard == "" {
			return nil, false, nil
		}
		if err := add(h.Name, h.Data, h.Control, h.Guard); err != nil {
			return nil, false, err
		}
	}
	return out, len(nodes.Hosts) > 0, nil
}

func (c *Cluster) run() string { return filepath.Join(c.Dir(), "run") }
