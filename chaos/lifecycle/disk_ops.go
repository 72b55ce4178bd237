package lifecycle

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// diskOperations change the disks of a running host.
func diskOperations() []*operation {
	roomy := func(g *generator) []string { return when(g.storeSize != smallStore, quietHost(g)) }
	// One in a round: the leader waits half a minute before it moves a detached volume again.
	once := func(g *generator) []string { return when(!g.emptied, roomy(g)) }
	return []*operation{
		{name: "store-add", args: []argument{argHost}, commands: []string{"store add"}, weight: 1, calls: 3, slow: true, draw: roomy, plan: onRunningHost(planAddStore)},
		{name: "store-replace", args: []argument{argHost}, commands: []string{"store replace"}, weight: 1, calls: 16, slow: true, draw: once, plan: onRunningHost(planReplaceStore)},
		{name: "store-rm", args: []argument{argHost}, commands: []string{"store rm"}, weight: 2, calls: 4, slow: true, plan: onRunningHost(planRemoveStore),
			draw: func(g *generator) []string {
				a := once(g)
				return when(a != nil && len(g.named(a[0]).disks) > 1, a)
			}},
		{name: "store-grow", args: []argument{argHost}, commands: []string{"store grow"}, weight: 1, calls: 4, slow: true, draw: roomy, plan: onRunningHost(planGrowStore)},
	}
}

func onRunningHost(plan func(*round, *daemon) *command) func(*round, []string) *command {
	return func(r *round, a []string) *command {
		if d := r.named(a[0]); d != nil && d.kind == "host" && !r.impaired() {
			return plan(r, d)
		}
		return nil
	}
}

// changeDisks returns a command after which a host must have exactly the given disks, both in the
// metadata and in its configuration file.
func (r *round) changeDisks(d *daemon, disks []string, args ...string) *command {
	c := &command{args: args, resumes: true}
	c.setup = func(ctx context.Context) error {
		r.machinesChanged()
		d.ownsConfig = true
		return inOrder(ctx, r.returnToService, r.undeleteAll, r.settle)
	}
	c.cleanup = func(ctx context.Context) error {
		if err := r.eventually(ctx, func() error { return r.checkDisks(ctx, d, disks) }); err != nil {
			return err
		}
		if old := d.disks[0]; !slices.Contains(disks, old) {
			if err := os.RemoveAll(old); err != nil {
				return err
			}
			r.emptied = true
		}
		d.disks, d.ownsConfig = disks, false
		return r.resume(ctx)
	}
	if !slices.Contains(disks, d.disks[0]) {
		c.finished = func(ctx context.Context) bool { return r.checkDisks(ctx, d, disks) == nil }
	}
	return c
}

func (d *daemon) configuredDisks() (paths []string, err error) {
	var config struct{ Store []struct{ Path string } }
	_, err = toml.DecodeFile(d.configFile(), &config)
	for _, s := range config.Store {
		paths = append(paths, s.Path)
	}
	return paths, err
}

func (r *round) checkDisks(ctx context.Context, d *daemon, want []string) error {
	paths, err := d.configuredDisks()
	if err != nil {
		return violated(settings, "the configuration of %s: %v", d.name, err)
	}
	if err := r.observe(ctx); err != nil {
		return err
	}
	slices.Sort(paths)
	if n := len(r.hostState(d.name).GetStores()); n != len(want) || !slices.Equal(paths, union(want)) {
		return violated(settings, "%s has %d stores in the metadata and %v in its configuration, and should have %v", d.name, n, paths, want)
	}
	return nil
}

func planAddStore(r *round, d *daemon) *command {
	path := r.newDisk(d)
	return r.changeDisks(d, append(slices.Clone(d.disks), path), "store", "add", path, "--host", d.name, "--size", r.storeSize, "--thin")
}

func planReplaceStore(r *round, d *daemon) *command {
	path := r.newDisk(d)
	return r.changeDisks(d, append(slices.Clone(d.disks[1:]), path), "store", "replace", d.disks[0], path, "--host", d.name, "--size", r.storeSize)
}

func planRemoveStore(r *round, d *daemon) *command {
	c := r.changeDisks(d, d.disks[1:])
	setup, cleanup := c.setup, c.cleanup
	c.setup = func(ctx context.Context) error {
		if err := setup(ctx); err != nil {
			return err
		}
		id, err := r.emptyStore(ctx, d, d.disks[0])
		c.args = []string{"store", "rm", id}
		return err
	}
	c.cleanup = func(ctx context.Context) error {
		// An earlier try may have taken the disk out of the configuration before it failed.
		if paths, _ := d.configuredDisks(); strings.Contains(c.said, "the store rejoins empty") && slices.Contains(paths, d.disks[0]) { // checkDisks reports an error
			if err := r.removeRejoined(ctx, d); err != nil {
				return err
			}
		}
		return cleanup(ctx)
	}
	return when(len(d.disks) > 1, c)
}

// removeRejoined follows a removal while a fault had the host down. The manual says that the store
// then returns with its host.
func (r *round) removeRejoined(ctx context.Context, d *daemon) error {
	if err := r.eventually(ctx, func() error { return r.checkDisks(ctx, d, d.disks) }); err != nil {
		return err
	}
	if err := r.settle(ctx); err != nil {
		return err
	}
	id, err := r.emptyStore(ctx, d, d.disks[0])
	if err == nil {
		_, err = r.insist(ctx, "store", "rm", id)
	}
	return err
}

func planGrowStore(r *round, d *daemon) *command {
	st, err := os.Stat(d.disks[0])
	if err != nil {
		return nil
	}
	capacity := func() (sum uint64) {
		for _, s := range r.hostState(d.name).GetStores() {
			sum += s.Store.CapacityBytes
		}
		return sum
	}
	before := capacity()
	r.image = nil
	c := &command{args: []string{"store", "grow", d.disks[0], "--size", fmt.Sprintf("%dM", st.Size()>>20+64)}, resumes: true}
	c.cleanup = func(ctx context.Context) error {
		return r.eventually(ctx, func() error {
			if err := r.observe(ctx); err != nil || capacity() > before {
				return final(err)
			}
			return violated(settings, "a store of %s was grown with status 0, and the host's capacity stays at %d bytes", d.name, capacity())
		})
	}
	return c
}
