package lifecycle

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/BurntSushi/toml"
)

// The size to which joins let a cluster grow.
const (
	maxHosts = 5
	maxMetas = 3
)

// joinOperations add a machine or move one, with the commands that are run on that machine.
func joinOperations() []*operation {
	return []*operation{
		{name: "host-join", commands: []string{"host join"}, weight: 1, calls: 30, slow: true, plan: planHostJoin,
			draw: func(g *generator) []string {
				return when(!g.impaired() && len(g.hosts) < maxHosts && g.storeSize != smallStore, all())
			}},
		{name: "meta-join", commands: []string{"meta join"}, weight: 1, calls: 25, slow: true, plan: planMetaJoin,
			draw: func(g *generator) []string { return when(!g.impaired() && len(g.metas) < maxMetas, all()) }},
		{name: "meta-join-replace", args: []argument{argNumber, "new-address|same-address"}, commands: []string{"meta join"}, weight: 6, calls: 25, slow: true, plan: planMetaJoin,
			draw: func(g *generator) []string {
				return when(!g.impaired() && len(g.metas) == maxMetas, all(g.number(maxMetas), g.oneOf("new-address", "same-address")))
			}},
		{name: "set-address", args: []argument{argHost}, commands: []string{"host set-address"}, weight: 1, calls: 20, slow: true, plan: planSetAddress, draw: quietHost},
	}
}

func planHostJoin(r *round, _ []string) *command {
	var d *daemon
	c := &command{resumes: true}
	c.setup = func(ctx context.Context) (err error) {
		if err := r.settle(ctx); err != nil {
			return err
		}
		if d, err = r.newHost(ctx, 1, "--keys", defaultKey+","+secondKey); err != nil {
			return err
		}
		r.machinesChanged()
		d.ownsConfig, c.service = true, r.systemd(d)
		c.args = []string{"host", "join", d.config["join_token"].(string), "--name", d.name, "--address", r.ip(d.machine), "--store", d.disks[0], "--size", r.storeSize}
		return nil
	}
	c.cleanup = func(ctx context.Context) error {
		d.ownsConfig = false
		if err := r.resume(ctx); err != nil {
			return err
		}
		if stores := r.hostState(d.name).GetStores(); len(r.hostStates) != len(r.hosts) || len(stores) != 1 {
			return violated(identity, "after %s has joined, it has %d stores, and the cluster has %d hosts instead of %d", d.name, len(stores), len(r.hostStates), len(r.hosts))
		}
		return r.verifyAll(ctx, d.name) // with the keys that it has fetched
	}
	return when(!r.impaired() && r.machines < maxMachines, c)
}

// planMetaJoin adds a metadata node. With arguments, it first destroys the one to replace.
func planMetaJoin(r *round, a []string) *command {
	var d *daemon
	c := &command{resumes: true}
	c.setup = func(ctx context.Context) error {
		if err := inOrder(ctx, r.settle, r.checkQuorum); err != nil {
			return err
		}
		r.machinesChanged()
		machine, flags := r.nextMachine(), []string{}
		if len(a) > 0 {
			old := r.metas[number(a[0])%len(r.metas)]
			r.forget(old)
			if flags = []string{"--replace", old.name}; a[1] == "same-address" {
				machine = old.machine
			}
		}
		token, err := r.insist(ctx, "meta", "token")
		d = r.addMeta(machine, map[string]any{"cluster": r.metas[0].config["cluster"], "join": true, "join_token": token})
		d.ownsConfig, c.service = true, r.systemd(d)
		c.args = append([]string{"meta", "join", token, "--name", d.name, "--address", r.ip(machine)}, flags...)
		return err
	}
	c.cleanup = func(ctx context.Context) error {
		d.ownsConfig = false
		return errors.Join(r.connect(), inOrder(ctx, r.checkQuorum, r.resume))
	}
	return when(!r.impaired() && r.machines < maxMachines && (len(a) == 0 || len(r.metas) >= maxMetas), c)
}

// adoptConfig gives a daemon the file that a join has written, with the paths that its machine's
// directories have outside the command, and with thin stores.
func (d *daemon) adoptConfig() error {
	text, err := os.ReadFile(filepath.Join(d.etc(), d.kind+".toml"))
	if err != nil {
		return violated(settings, "%s is started without a configuration: %v", d.name, err)
	}
	var config map[string]any
	if _, err := toml.Decode(strings.NewReplacer("/etc/cairn", d.etc(), "/var/lib/cairn", d.systemDisk()).Replace(string(text)), &config); err != nil {
		return violated(settings, "the configuration of %s: %v", d.name, err)
	}
	stores, _ := config["store"].([]map[string]any) // a metadata node has none
	for _, s := range stores {
		s["thin"] = true
	}
	return d.writeConfig(config)
}

func planSetAddress(r *round, a []string) *command {
	host := r.named(a[0])
	if host == nil || host.kind != "host" || r.impaired() || r.machines >= maxMachines {
		return nil
	}
	moved, machine := r.onMachine(host.machine), r.nextMachine()
	c := &command{args: []string{"host", "set-address", r.ip(machine)}, resumes: true, service: r.systemd(moved...)}
	c.service.root = filepath.Join(r.dir, r.ip(machine))
	c.setup = func(ctx context.Context) error {
		r.machinesChanged()
		etc := filepath.Join(c.service.root, "etc")
		err := os.MkdirAll(etc, 0o700)
		for _, d := range moved {
			d.ownsConfig = true
			err = errors.Join(err, os.Symlink(d.configFile(), filepath.Join(etc, d.kind+".toml")))
		}
		return errors.Join(err, r.settle(ctx))
	}
	c.cleanup = func(ctx context.Context) error {
		for _, d := range moved {
			d.machine, d.ownsConfig = machine, false
		}
		if err := errors.Join(r.connect(), inOrder(ctx, r.checkQuorum, r.resume)); err != nil {
			return err
		}
		if at := r.hostState(host.name).GetHost().GetControlAddr(); at != r.address(machine, 7111) {
			return violated(settings, "%s was moved to %s with status 0, and is at %s", host.name, r.ip(machine), at)
		}
		return nil
	}
	return c
}
