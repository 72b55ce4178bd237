// This file has the accidents that operators of other storage systems have reported (docs/dev/incidents.md).

package lifecycle

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

func accidents() []*operation {
	return []*operation{
		{name: "swap-addresses", args: []argument{argHost, argHost}, weight: 1, slow: true, event: swapAddresses,
			draw: func(g *generator) []string {
				a, b := g.anyHost(), g.host()
				return when(a != b && !g.impaired(), all(a, b))
			}},
		{name: "wrong-disk", args: []argument{argHost, "shrunk|foreign|blank"}, weight: 1, slow: true, event: wrongDisk,
			draw: func(g *generator) []string {
				return when(!g.impaired(), all(g.anyHost(), g.oneOf("shrunk", "foreign", "blank")))
			}},
		{name: "delete-store", args: []argument{argHost}, weight: 1, slow: true, event: deleteStore,
			draw: func(g *generator) []string { return operationNamed("store-replace").draw(g) }},
		{name: "damage-logs", weight: 1, slow: true, event: damageLogs, // rare, because space is not checked after a restore
			draw: func(g *generator) []string { return when(!g.impaired() && g.chance(0.3), all()) }},
	}
}

// swapAddresses restarts all daemons, and two machines have each other's addresses.
func swapAddresses(ctx context.Context, r *round, a []string) error {
	first, err := r.subject(ctx, a[0])
	second := r.named(a[1])
	if err != nil || second == nil {
		return cmp.Or(err, errSkipped)
	}
	stop(syscall.SIGKILL, r.daemons()...)
	r.machinesChanged()
	if err := r.move(map[int]int{first.machine: second.machine, second.machine: first.machine}); err != nil {
		return err
	}
	if err := inOrder(ctx, r.resume, r.checkQuorum); err != nil {
		return err
	}
	return r.verifyAll(ctx, first.name)
}

// wrongDisk starts a host while the path of a store leads to something else. The host must report that,
// write nothing there, and open the store when it is back.
func wrongDisk(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	stop(syscall.SIGTERM, d)
	path := d.disks[0]
	restore, err := r.rig.HideDisk(ctx, d.name, path, a[1])
	if err != nil {
		return err
	}
	before, err := os.Stat(path)
	if err = cmp.Or(err, r.start(d)); err != nil {
		return err
	}
	if err := r.awaitFinding(ctx, "disk-unused", "a disk of "+d.name+" is "+a[1]); err != nil {
		return err
	}
	if after, err := os.Stat(path); err != nil || !after.ModTime().Equal(before.ModTime()) {
		return cmp.Or(err, violated(identity, "%s has written to a %s disk at the path of its store", d.name, a[1]))
	}
	if err := restore(); err != nil {
		return err
	}
	return r.resume(ctx)
}

// deleteStore deletes the file of an open store. The advice of `cairn status` must save even only replicas.
func deleteStore(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	if err := r.rig.DeleteDisk(d.name, d.disks[0]); err != nil {
		return err
	}
	if err := r.awaitFinding(ctx, "store-file-gone", "a store file of "+d.name+" is deleted"); err != nil {
		return err
	}
	if res, err := r.cairn(ctx, nil, "host", "maintenance", d.name, "--for", "1h", "--force"); err != nil || res.status == 0 {
		return cmp.Or(err, violated(truth, "a restart of %s would lose a store, and %v", d.name, res))
	}
	for _, step := range []Step{{Op: "store-replace", Args: a}, {Op: "reboot", Args: []string{d.name, "crash", "same"}}} {
		if err := r.take(ctx, step); err != nil {
			return err
		}
	}
	return r.verifyAll(ctx, d.name)
}

// damageLogs kills all daemons and overwrites the logs of all metadata nodes. What they salvage must be complete.
func damageLogs(ctx context.Context, r *round, _ []string) error {
	if err := r.prepareRestore(ctx); err != nil {
		return err
	}
	r.saved = &metaBackup{r.model.with(), r.volumes}
	return r.restoreSaved(ctx, func(ctx context.Context) error {
		stop(syscall.SIGKILL, r.daemons()...)
		for _, d := range r.metas {
			if err := r.rig.DamageLog(d.name); err != nil {
				return err
			}
		}
		if err := r.start(r.metas...); err != nil {
			return err
		}
		gaveUp := func() bool { return slices.ContainsFunc(r.metas, func(d *daemon) bool { return d.proc.Exited() }) }
		err := r.eventually(ctx, func() error { return violated(identity, "all metadata logs are damaged, and no node has stopped") })
		if !gaveUp() { // an exit ends the wait
			return err
		}
		stop(syscall.SIGTERM, r.metas...)
		return r.chooseSalvaged(ctx)
	})
}

// chooseSalvaged copies the newest of the nodes' salvaged states to metaFile.
func (r *round) chooseSalvaged(ctx context.Context) error {
	newest, index := "", uint64(0)
	for _, d := range r.metas {
		var backup struct{ Index uint64 }
		file := filepath.Join(d.stateDir(), "salvaged.meta")
		if err := r.decode(ctx, &backup, "meta", "restore", file, "--check"); err != nil {
			return err
		}
		if backup.Index > index {
			newest, index = file, backup.Index
		}
	}
	return machines.CopyTree(ctx, newest, r.metaFile())
}
