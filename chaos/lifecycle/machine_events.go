package lifecycle

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

// machineEvents are outages and reboots.
func machineEvents() []*operation {
	return []*operation{
		{name: "stop-host", args: []argument{argHost, "shutdown|crash|hang"}, weight: 3, event: stopHost,
			draw: func(g *generator) []string {
				return when(len(g.hosts) > 1 && !g.impaired(), all(g.anyHost(), g.oneOf("shutdown", "crash", "hang")))
			}},
		{name: "start-host", weight: 10, after: "stop-host", draw: func(g *generator) []string { return when(g.down != nil, all()) },
			event: func(ctx context.Context, r *round, _ []string) error { return r.startHost(ctx) }},
		{name: "reboot", args: []argument{argHost, "shutdown|crash", "same|reordered|swapped"}, weight: 3, event: reboot,
			draw: func(g *generator) []string {
				return when(g.down == nil, all(g.anyHost(), g.oneOf("shutdown", "crash"), g.oneOf("same", "reordered", "swapped")))
			}},
		{name: "power-cut", weight: 2, event: powerCut, draw: func(g *generator) []string { return when(g.down == nil, all()) }},
		{name: "late-disk", args: []argument{argHost}, weight: 2, event: lateDisk, draw: quietHost},
		{name: "late-key", args: []argument{argHost, argKey}, weight: 3, event: withoutKey,
			draw: func(g *generator) []string { return when(!g.impaired(), all(g.host(), g.oneOf(defaultKey, secondKey))) }},
		{name: "save-image", args: []argument{argHost}, weight: 6, event: saveImage,
			draw: func(g *generator) []string { return when(len(g.hosts) > 1 && g.image == nil, quietHost(g)) }},
		{name: "restore-image", args: []argument{"one|all"}, weight: 10, after: "save-image", event: restoreImage,
			draw: func(g *generator) []string {
				return when(g.image != nil && !g.impaired(), all(g.oneOf("one", "all", "all")))
			}},
		{name: "fill", weight: 1, event: fill, draw: func(g *generator) []string {
			return when(g.storeSize == smallStore && !g.impaired() && !g.restored && g.events < 2, all())
		}},
		{name: "unfill", weight: 2, after: "fill", draw: func(g *generator) []string { return when(g.full, all()) },
			event: func(ctx context.Context, r *round, _ []string) error { return r.unfill(ctx) }},
		{name: "failed-sync", args: []argument{argHost}, commands: []string{"store verify"}, weight: 2, event: failedSync, draw: quietHost},
	}
}

// anyHost prefers a host on which a volume is attached.
func (g *generator) anyHost() string {
	if on := g.holder(g.among(func(id string) bool { return g.holder(id) != "" })); on != "" && g.chance(0.6) {
		return on
	}
	return pick(g.rng, g.hosts).name
}

// quietHost draws the arguments of an event that takes any host of a cluster without faults.
func quietHost(g *generator) []string { return when(!g.impaired(), all(g.anyHost())) }

// repair ends an outage and frees space on full stores, so that the next event is the only fault.
func (r *round) repair(ctx context.Context) error {
	for _, end := range []func(context.Context) error{r.startHost, r.unfill} {
		if err := end(ctx); err != nil && !errors.Is(err, errSkipped) {
			return err
		}
	}
	return r.settle(ctx)
}

// subject returns the host of an event, once the cluster has no other fault.
func (r *round) subject(ctx context.Context, name string) (*daemon, error) {
	d := r.named(name)
	if d == nil || d.kind != "host" {
		return nil, errSkipped
	}
	return d, r.repair(ctx)
}

// resume checks the recovery from a machine event: guests continue to use their volumes, all
// replicas resync, and no setting has changed.
func (r *round) resume(ctx context.Context) error {
	if err := inOrder(ctx, r.observe, r.allGuestsWrite); err != nil {
		return err
	}
	if !r.full { // a replica on a full store cannot resync
		if err := r.settle(ctx); err != nil {
			return err
		}
	}
	return r.conclude(ctx, &command{}, "a machine event", []effect{nil})
}

func (r *round) allGuestsWrite(ctx context.Context) error {
	for _, id := range sortedKeys(r.model.volumes) {
		if err := r.guestWrites(ctx, id, int(r.stamps)); err != nil && !errors.Is(err, errSkipped) {
			return err
		}
	}
	return nil
}

func signalFor(how string) syscall.Signal {
	if how == "shutdown" {
		return syscall.SIGTERM
	}
	return syscall.SIGKILL
}

func stopHost(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	if a[1] == "hang" {
		send(syscall.SIGSTOP, d)
	} else {
		stop(signalFor(a[1]), d)
	}
	r.down, r.stranded = d, map[string]bool{}
	err = r.eventually(ctx, func() error { // until then, a new chunk could be placed there
		if err := r.observe(ctx); err != nil || !r.hostState(d.name).GetUp() {
			return final(err)
		}
		return violated(truth, "%s is down, and the metadata calls it up", d.name)
	})
	if err != nil {
		return err
	}
	names, err := r.dependents(ctx, d.name)
	for id, v := range r.model.volumes {
		r.stranded[id] = slices.Contains(names, v.name)
	}
	return err
}

func (r *round) startHost(ctx context.Context) error {
	d := r.down
	if d == nil {
		return errSkipped
	}
	send(syscall.SIGCONT, d)
	r.down, r.stranded, r.admitted = nil, nil, ""
	if err := r.start(d); err != nil {
		return err
	}
	return r.resume(ctx)
}

// reboot restarts a machine. Its stores come back in another order of the configuration, or
// under each other's device names.
func reboot(ctx context.Context, r *round, a []string) error {
	d := r.named(a[0])
	if d == nil || d.kind != "host" || r.down != nil {
		return errSkipped
	}
	machine, before := r.onMachine(d.machine), r.incarnations(d)
	stop(signalFor(a[1]), machine...)
	r.powerOff(false, machine...)
	if len(d.disks) == 2 && a[2] == "reordered" {
		slices.Reverse(d.disks)
	}
	if len(d.disks) == 2 && a[2] == "swapped" {
		if err := r.rig.SwapDisks(d.name, d.disks[0], d.disks[1]); err != nil {
			return err
		}
	}
	if err := r.start(machine...); err != nil {
		return err
	}
	if err := r.awaitHost(ctx, d); err != nil {
		return err
	}
	// After a crash, a corrupt block in the last batches ends the log, and the store must say so.
	damaged := a[1] == "crash" && r.sick != nil && r.sick.name == corrupt && r.sick.host == d
	after := r.incarnations(d)
	if !maps.EqualFunc(before, after, func(was, is uint64) bool { return is == was || damaged && is > was }) {
		return violated(identity, "after a reboot, the stores of %s count as other ones or as older copies: %v became %v", d.name, before, after)
	}
	if damaged {
		if err := r.verifyAll(ctx, d.name); err != nil {
			return err
		}
	}
	return r.resume(ctx)
}

// incarnations returns the incarnation of each store of a host, which rises when a store may have
// lost data.
func (r *round) incarnations(d *daemon) map[string]uint64 {
	byID := map[string]uint64{}
	for _, s := range r.hostState(d.name).GetStores() {
		byID[storeID(s.Store)[:8]] = s.Store.Incarnation
	}
	return byID
}

func powerCut(ctx context.Context, r *round, _ []string) error {
	if r.down != nil {
		return errSkipped
	}
	stop(syscall.SIGKILL, r.daemons()...)
	r.powerOff(false, r.hosts...)
	if err := r.start(r.daemons()...); err != nil {
		return err
	}
	return r.resume(ctx)
}

// hidden restarts a host after hide has taken one of its files away, calls meanwhile, and restores the file.
func (r *round) hidden(ctx context.Context, d *daemon, file string, hide func() (restore func() error, err error), meanwhile func() error) error {
	stop(syscall.SIGTERM, d)
	restore, err := hide()
	if err != nil {
		return err
	}
	if err := r.start(d); err != nil {
		return err
	}
	stores := len(slices.DeleteFunc(slices.Clone(d.disks), func(disk string) bool { return disk == file }))
	err = r.eventually(ctx, func() error {
		if _, err := os.Lstat(file); err == nil {
			return final(violated(identity, "%s was missing when %s started, and a new one was made in its place", filepath.Base(file), d.name))
		}
		return errors.Join(r.observe(ctx), r.checkHost(d, stores))
	})
	if err == nil {
		err = meanwhile()
	}
	return errors.Join(err, restore())
}

// lateDisk starts a host before one of its disks has appeared.
func lateDisk(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	hide := func() (func() error, error) { return r.rig.HideDisk(ctx, d.name, d.disks[0], "") }
	err = r.hidden(ctx, d, d.disks[0], hide, func() error {
		return r.admits(ctx, func() (verdict, error) {
			if slices.Contains(r.outOfService(), d.name) || r.retired() != nil {
				return verdict{}, nil
			}
			return verdict{status: statusWarning, because: "a disk of " + d.name + " is missing"}, nil
		})
	})
	if err != nil {
		return err
	}
	return r.resume(ctx)
}

// saveImage takes a snapshot of a running host's disks, as a hypervisor would.
func saveImage(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	r.image = d
	r.returnToImage, err = r.rig.SaveMachine(ctx, d.name)
	return err
}

// restoreImage crashes the host, or all machines, and starts the host from its image. The other
// replicas have everything, so nothing may be missing, not even in the first read on that host.
func restoreImage(ctx context.Context, r *round, a []string) error {
	if r.image == nil {
		return errSkipped
	}
	d, err := r.subject(ctx, r.image.name)
	if r.image = nil; err != nil {
		return err
	}
	if err := r.expendable(ctx, d); err != nil {
		return err
	}
	crashed := []*daemon{d}
	if a[0] == "all" {
		crashed = r.daemons()
	}
	stop(syscall.SIGKILL, crashed...)
	r.powerOff(true, d)
	r.powerOff(false, crashed...)
	if err := r.returnToImage(); err != nil {
		return err
	}
	if err := r.start(crashed...); err != nil {
		return err
	}
	if err := r.verifyAll(ctx, d.name); err != nil {
		return err
	}
	return r.resume(ctx)
}

// expendable skips an event that would destroy the only replica of something.
func (r *round) expendable(ctx context.Context, d *daemon) error {
	if err := r.observe(ctx); err != nil {
		return err
	}
	for _, v := range r.volumes {
		if v.Replicas == 1 { // wherever it is now, it may be on its way to this host
			return errSkipped
		}
	}
	names, err := r.dependents(ctx, d.name)
	if err == nil && (len(names) > 0 || len(r.hosts) == 1) {
		return errSkipped
	}
	return err
}
