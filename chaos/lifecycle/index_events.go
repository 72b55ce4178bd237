// This file checks that a store needs only its log: neither an intact index nor its host's directory.

package lifecycle

import (
	"context"
	"fmt"
	"maps"
	"syscall"

	"github.com/cairnstore/cairn/chaos/fault"
)

func indexEvents() []*operation {
	return []*operation{
		{name: "damage-index", args: []argument{argHost}, weight: 1, slow: true, event: onSubject(damageIndex),
			draw: func(g *generator) []string { return when(g.storeSize != smallStore && !g.restored, quietHost(g)) }},
		{name: "read-only-directory", args: []argument{argHost}, sick: true, event: onSubject(readOnlyDirectory)},
	}
}

// onSubject runs an event on the host that its step names.
func onSubject(event func(context.Context, *round, *daemon) error) func(context.Context, *round, []string) error {
	return func(ctx context.Context, r *round, a []string) error {
		d, err := r.subject(ctx, a[0])
		if err != nil {
			return err
		}
		return event(ctx, r, d)
	}
}

// damageIndex damages a host's indexes twice: a start finds the first damage, and a read the second.
func damageIndex(ctx context.Context, r *round, d *daemon) error {
	// Some store gets three chunks. Their changes exceed the smallest cache, so that it has to write pages.
	b, before := ballast{r, d.name, int64(2*len(d.disks) + 1)}, r.incarnations(d)
	d.smallIndex = true
	restart := func(how syscall.Signal, meanwhile ...func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error {
			stop(how, d)
			return inOrder(ctx, append(meanwhile, func(context.Context) error { return r.start(d) }, r.settle)...)
		}
	}
	damage := func(ctx context.Context) error {
		n, err := r.rig.DamageIndexes(ctx, d.name)
		if r.trace("  %d blocks of indexes are overwritten", n); n == 0 && err == nil {
			return fmt.Errorf("no store of %s has an index segment", d.name)
		}
		return err
	}
	err := inOrder(ctx, b.add, restart(syscall.SIGTERM, damage), b.check,
		restart(syscall.SIGTERM), // empties the cache
		damage, b.check, r.resume,
		restart(syscall.SIGKILL), // finds the damage that no read has met
		b.check, b.remove)
	if err != nil {
		return err
	}
	if after := r.incarnations(d); !maps.Equal(before, after) {
		return violated(data, "only their indexes were damaged, and the stores of %s count as older copies: %v became %v", d.name, before, after)
	}
	return r.verifyAll(ctx, d.name)
}

// readOnlyDirectory makes a host's directory refuse writes. Unlike the fault system-read-only, it spares the
// metadata, so guests must be served and the host must keep running.
func readOnlyDirectory(ctx context.Context, r *round, d *daemon) error {
	b := ballast{r, d.name, 1}
	var remount func() error
	err := inOrder(ctx, b.add,
		func(ctx context.Context) error { return mountSystemDisks(ctx, r, d) },
		func(ctx context.Context) (err error) {
			remount, err = r.rig.Break(ctx, fault.Action{Do: fault.SystemReadOnly}, d.name)
			return err
		},
		b.write,
		func(ctx context.Context) error {
			return r.awaitFinding(ctx, "host-directory-failing", "the directory of "+d.name+" is read-only")
		},
		b.write, r.resume, r.flushGuests, b.check,
		func(context.Context) error { return r.checkDaemons() })
	if err != nil {
		return err
	}
	if err := r.rebootWith(remount, d); err != nil {
		return err
	}
	return inOrder(ctx, r.resume, b.check, b.remove)
}
