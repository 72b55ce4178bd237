package storm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/hub"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// rig is the cluster under test, with the networks, disks and boot IDs that faults act on.
type rig struct {
	*cluster.Cluster
	other string   // the other build, for upgrades; "" if there is none
	hub   *hub.Hub // nil outside a cell, where only process faults are possible
	disks sick.Rules

	used   bool                        // new stores get old data
	system map[string]*sick.SystemDisk // by node; nil if no round breaks one

	remote *remoteCluster // nil if the run started the cluster itself
	prefix string         // of the run's volume names

	where volumeTracker

	meta *client.Client // for queries that have no command; nil for a remote cluster

	round  *play
	repair repairs
}

var (
	_ fault.Breaker   = (*rig)(nil)
	_ fault.Gatewayed = (*rig)(nil)
)

// startRig starts or restarts the cluster in a directory.
func startRig(ctx context.Context, cfg cluster.Config, metas int, other string, seed uint64) (r *rig, err error) {
	r = &rig{other: other, disks: sick.Rules{File: filepath.Join(cfg.Dir, "run", "disks")}}
	run := filepath.Join(cfg.Dir, "run")
	if err := os.MkdirAll(run, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the cluster's directory: %w", err)
	}
	cfg.Args = append(cfg.Args, "--meta-nodes", fmt.Sprint(metas))
	cfg.Builds = other != ""
	wired := make(chan error, 1)
	wired <- nil
	if cell.Inside() {
		cfg.Env = append(cfg.Env, r.disks.Env())
		if r.hub, err = hub.New(append(nodeNames(cfg.Hosts, metas), hub.Self), seed); err != nil {
			return nil, err
		}
		if err := r.isolateNodes(run, cfg.Hosts, metas); err != nil {
			return nil, errors.Join(err, r.hub.Close())
		}
		<-wired
		starting, stop := context.WithCancel(ctx)
		defer stop()
		go func() { wired <- r.wire(starting, cfg.Dir) }()
	}
	r.Cluster, err = cluster.Start(ctx, cfg)
	if err == nil {
		if err = errors.Join(<-wired, r.lendKeys(), r.dialMeta(ctx)); err != nil {
			err = errors.Join(err, r.Close())
		}
	}
	if err == nil {
		return r, nil
	}
	if r.hub != nil {
		err = errors.Join(err, r.hub.Close())
	}
	return nil, err
}

// dialMeta connects to the metadata service with the credentials of the user who started the run.
func (r *rig) dialMeta(ctx context.Context) error {
	addrs, err := r.MetaAddrs(ctx)
	if err != nil {
		return err
	}
	r.meta = client.New(client.Config{Who: "chaos", Addrs: addrs})
	return nil
}

func nodeNames(hosts, metas int) (out []string) {
	for i := range hosts {
		out = append(out, fmt.Sprintf("%s-%d", fault.KindHost, i+1))
	}
	for i := range metas {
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
exec nsenter --net="$net" unshare --mount $clock sh -c 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"' "$run/$name.boot" "$@"
`

// isolateNodes writes the wrapper scripts and boot IDs that make each node appear to run on its
// own machine.
func (r *rig) isolateNodes(run string, hosts, metas int) error {
	if err := os.Remove(filepath.Join(run, "wired")); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	var errs []error
	for _, name := range nodeNames(hosts, metas) {
		text := fmt.Sprintf(viaText, run, name, r.hub.Namespace(name))
		for _, process := range []string{name, name + "-guard"} { // metadata nodes have no guard; the extra file is harmless
			errs = append(errs, os.WriteFile(filepath.Join(run, process+".via"), []byte(text), 0o700))
		}
		errs = append(errs, newBoot(run, name))
	}
	return errors.Join(errs...)
}

// newBoot gives a node a new boot ID from its next start on.
func newBoot(run, name string) error {
	id, err := os.ReadFile("/proc/sys/kernel/random/uuid")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(run, name+".boot"), id, 0o600)
}

// wire waits until the cluster has chosen its ports, and routes each port to its node.
func (r *rig) wire(ctx context.Context, dir string) error {
	for {
		ports, ok, err := portsOf(filepath.Join(dir, "cluster.json"))
		if err != nil {
			return err
		}
		if ok {
			if err := r.hub.Join(ports); err != nil {
				return err
			}
			return os.WriteFile(filepath.Join(dir, "run", "wired"), nil, 0o600)
		}
		if err := linux.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

// lendKeys lets this process's commands use the daemons' credentials, as they can on a single
// machine. Each daemon has a link to its key next to its socket in /run, named after its network
// namespace; lendKeys adds the same links for this namespace.
func (r *rig) lendKeys() error {
	if r.hub == nil {
		return nil
	}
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
	var c struct {
		Meta  []struct{ ID, API, Raft string }
		Hosts []struct{ Name, Data, Control, Guard string }
	}
	if err := json.Unmarshal(b, &c); err != nil {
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
	for _, m := range c.Meta {
		if err := add(m.ID, m.API, m.Raft); err != nil {
			return nil, false, err
		}
	}
	for _, h := range c.Hosts {
		if h.Guard == "" {
			return nil, false, nil
		}
		if err := add(h.Name, h.Data, h.Control, h.Guard); err != nil {
			return nil, false, err
		}
	}
	return out, len(c.Hosts) > 0, nil
}

// close stops the cluster, and takes its network down.
func (r *rig) close() error {
	err := r.Close()
	for _, d := range r.system {
		err = errors.Join(err, d.Close())
	}
	if r.meta != nil {
		err = errors.Join(err, r.meta.Close())
	}
	if r.hub != nil {
		err = errors.Join(err, r.hub.Close())
	}
	if r.remote != nil {
		err = errors.Join(err, r.remote.Close())
	}
	return err
}

// Names lists the nodes of a kind.
func (r *rig) Names(kind string) []string {
	if r.remote != nil {
		return r.remote.Names(kind)
	}
	return r.Cluster.Names(kind)
}

// targets returns all nodes by kind.
func (r *rig) targets() map[string][]string {
	return map[string][]string{fault.KindHost: r.Names(fault.KindHost), fault.KindMeta: r.Names(fault.KindMeta), fault.KindSpine: r.Names(fault.KindSpine)}
}

// breaker returns the fault.Cluster that injects the faults.
func (r *rig) breaker() fault.Cluster {
	if r.remote != nil {
		return r.remote
	}
	return r
}

// volume returns the name of the volume under test.
func (r *rig) volume() string { return r.prefix + "v" }

// socket returns the local path of a host's NBD socket.
func (r *rig) socket(host string) string { return filepath.Join(r.Dir(), host, "nbd.sock") }

// Gateway returns the host that serves the volume.
func (r *rig) Gateway() (string, error) { return r.place().host, nil }

// electionMost is how long a fault waits for a leader election.
const electionMost = 5 * time.Second

// MetaLeader returns the metadata leader, waiting for an election if necessary.
func (r *rig) MetaLeader() (name string, err error) {
	for end := time.Now().Add(electionMost); ; time.Sleep(100 * time.Millisecond) {
		if name, err = r.Cluster.MetaLeader(); err == nil || time.Now().After(end) {
			return name, err
		}
	}
}
