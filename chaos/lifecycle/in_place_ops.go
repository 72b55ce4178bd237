// This file defines the restores into existing volumes and VMs.

package lifecycle

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// undoPrefix begins the name of the snapshot that a restore in place leaves.
const undoPrefix = "before-restore-"

func inPlaceOperations() []*operation {
	ending := func(g *generator) string { return g.oneOf("keep", "keep", "undo") }
	return []*operation{
		{name: "restore-into", args: []argument{argName, argName, "keep|undo"}, commands: []string{"backup restore"}, weight: 6, calls: 9, after: "task-backup", plan: planRestoreInto,
			draw: func(g *generator) []string { return all(g.oneOf(g.registeredBackups()...), g.volume(nil), ending(g)) }},
		{name: "vm-restore-into", args: []argument{"keep|undo|without"}, commands: []string{"vm restore"}, weight: 5, calls: 12, after: "vm-backup", plan: planVMRestoreInto,
			draw: func(g *generator) []string { return all(g.oneOf("keep", "undo", "without")) }},
	}
}

func (r *round) registeredBackups() []string {
	return slices.DeleteFunc(sortedKeys(r.model.backups), func(id string) bool { return !r.model.backups[id].registered })
}

func planRestoreInto(r *round, a []string) *command {
	b, v := r.model.backups[a[0]], r.usable(a[1])
	if !b.registered || v == nil {
		return nil
	}
	return r.restoreInto(inPlace{"volume", v.name, b.name, a[1:2], []backup{b}, a[2] == "undo"})
}

func planVMRestoreInto(r *round, a []string) *command {
	m, from := r.intactVM(), r.model.vmBackup
	if m == nil || !slices.EqualFunc(m.disks, from, func(id string, b backup) bool { return r.usable(id).name == b.of.name }) {
		return nil
	}
	if a[0] == "without" && len(from) == 2 && r.seen(m.disks[1]).ShrunkFrom == 0 {
		from = from[:1]
	}
	return r.restoreInto(inPlace{"vm", m.name, r.model.vmBackupName, m.disks, from, a[0] == "undo"})
}

// inPlace describes a restore into a volume or VM.
type inPlace struct {
	noun, name, backup string
	volumes            []string
	from               []backup // for the first volumes; the others are left out
	undo               bool     // roll back afterwards
}

// restoreInto first detaches the volumes. Afterwards they must all show the backup if the restore has
// left its snapshot, and otherwise all be unchanged. The model cannot predict that snapshot's name, so it
// is checked and removed at once.
func (r *round) restoreInto(p inPlace) *command {
	if !r.canRunTasks(p.volumes...) {
		return nil
	}
	c := &command{args: r.decrypting(p.noun, "restore", registered, p.backup, "--into", p.name), volumes: p.volumes, promised: true}
	if r.hasSafeCopies {
		c.args = append(c.args, "--across-tenants")
	}
	for _, id := range p.volumes[len(p.from):] {
		c.args = append(c.args, "--without", r.usable(id).name)
	}
	for _, id := range p.volumes {
		seen := r.seen(id)
		c.refused = c.refused || r.usable(id).shrunkFrom > 0
		c.promised = c.promised && seen.ShrunkFrom == 0 && !seen.Parting && !seen.Rekeying && r.roomFor(int(seen.Replicas))
	}
	c.setup = r.detachAndRegister(p.volumes...)
	var ended outcome
	var restored bool
	c.ended = func(o outcome) { ended = o }
	c.cleanup = func(ctx context.Context) (err error) {
		restored, err = r.checkInPlace(ctx, p, ended)
		return err
	}
	c.effect = func(m *model) {
		if restored && !p.undo {
			p.apply(m)
		}
	}
	c.aborted = []effect{c.effect}
	return c
}

func (r *round) detachAndRegister(volumes ...string) func(context.Context) error {
	return func(ctx context.Context) error {
		defer func(step Step) { r.step = step }(r.step)
		for _, id := range volumes {
			if r.holder(id) == "" {
				continue
			}
			if err := r.take(ctx, Step{Op: "detach", Args: []string{id, "flush"}}); err != nil {
				return err
			}
		}
		return r.register(ctx)
	}
}

func (p inPlace) apply(m *model) {
	for i, id := range p.volumes[:len(p.from)] {
		onVolume(id, func(v *volume) { v.image = image{max(v.size, p.from[i].size), p.from[i].copy().contents} })(m)
	}
}

// checkInPlace reads the volumes after a restore has ended, and reports whether it has taken effect.
func (r *round) checkInPlace(ctx context.Context, p inPlace, ended outcome) (bool, error) {
	if err := inOrder(ctx, r.awaitTasks, r.observe); err != nil {
		return false, err
	}
	show := func(m *model, suffix string) error {
		for _, id := range p.volumes {
			if err := r.verifyExport(ctx, m.volumes[id].name+suffix, m.volumes[id].image); err != nil {
				return err
			}
		}
		return nil
	}
	names := userSnapshots(r.seen(p.volumes[0]))
	at := slices.IndexFunc(names, func(name string) bool { return strings.HasPrefix(name, undoPrefix) })
	switch {
	case at < 0 && ended == done:
		return false, violated(settings, "the restore into %s has left no snapshot with which to undo it", p.name)
	case at < 0:
		return false, show(r.model, "")
	}
	if err := show(r.model.with(p.apply), ""); err != nil {
		return true, err
	}
	snapshot, previous := p.name+"@"+names[at], "@"+names[at]
	if p.undo {
		if _, err := r.insist(ctx, p.noun, "rollback", snapshot); err != nil {
			return true, err
		}
		previous = ""
	}
	if err := show(r.model, previous); err != nil {
		return true, err
	}
	return true, r.removeSnapshot(ctx, p.noun, snapshot, r.model.volumes[p.volumes[0]].name)
}

// removeSnapshot insists on removing a snapshot of a "volume" or a "vm", until the named volume has lost it.
// With a sick disk, an attempt may delete it and then fail to reclaim its space, because a host is restarting.
func (r *round) removeSnapshot(ctx context.Context, noun, snapshot, volume string) error {
	_, name, _ := strings.Cut(snapshot, "@")
	return r.eventually(ctx, func() error {
		_, failed := r.must(ctx, noun, "snapshot", "rm", snapshot)
		if failed == nil || r.sick == nil {
			return failed
		}
		r.trace("  %v", failed)
		rep, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: volume}})
		if err == nil && slices.Contains(userSnapshots(rep.Volumes[0]), name) {
			return failed
		}
		return err
	})
}
