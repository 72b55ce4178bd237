package lifecycle

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
)

// diskOperations change the disks of a running host. Each leaves it with as many disks as before.
func diskOperations() []*operation {
	roomy := func(g *generator) []string { return when(g.storeSize != smallStore, quietHost(g)) }
	// One in a round: the leader waits half a minute before it moves a detached volume again.
	once := func(g *generator) []string { return when(!g.replaced, roomy(g)) }
	return []*operation{
		{name: "store-add", args: []argument{argHost}, commands: []string{"store add"}, weight: 1, calls: 3, draw: once, plan: planNewDisk("add")},
		{name: "store-replace", args: []argument{argHost}, commands: []string{"store replace"}, weight: 1, calls: 16, draw: once, plan: planNewDisk("replace")},
		{name: "store-grow", args: []argument{argHost}, commands: []string{"store grow"}, weight: 1, calls: 4, draw: roomy, plan: planGrowStore},
	}
}

// planNewDisk plans a command that gives a host a new disk. Whatever becomes of it, `store replace`
// must then be able to put that disk in the place of the host's first one.
func planNewDisk(verb string) func(*round, []string) *command {
	return func(r *round, a []string) *command {
		d := r.named(a[0])
		if d == nil || d.kind != "host" || r.impaired() {
			return nil
		}
		old, path := d.disks[0], r.newDisk(d)
		replace := []string{"store", "replace", old, path, "--host", d.name, "--size", r.storeSize}
		c := &command{args: replace} // not promised, because cleanup insists
		if verb == "add" {
			c.args = []string{"store", "add", path, "--host", d.name, "--size", r.storeSize, "--thin"}
		}
		c.setup = func(ctx context.Context) error {
			r.machinesChanged()
			d.ownsConfig, r.replaced = true, true
			return inOrder(ctx, r.returnToService, r.undeleteAll, r.settle)
		}
		c.cleanup = func(ctx context.Context) error {
			err := r.eventually(ctx, func() error {
				stores, err := r.must(ctx, "store", "ls")
				if err == nil && slices.Contains(strings.Fields(stores), old) {
					_, err = r.must(ctx, replace...)
				}
				return err
			})
			if err != nil {
				return err
			}
			d.disks, d.ownsConfig = append(d.disks[1:], path), false
			if err := os.Remove(old); err != nil {
				return err
			}
			return r.settle(ctx)
		}
		return c
	}
}

func planGrowStore(r *round, a []string) *command {
	d := r.named(a[0])
	if d == nil || d.kind != "host" || r.impaired() {
		return nil
	}
	st, err := os.Stat(d.disks[0])
	if err != nil {
		return nil
	}
	r.image = nil
	return &command{args: []string{"store", "grow", d.disks[0], "--size", fmt.Sprintf("%dM", st.Size()>>20+64)}, promised: true}
}
