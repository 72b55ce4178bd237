package lifecycle

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// vmOperations treat a stopped VM as one object. A round has one VM at a time; of its clones and
// restores, only the volumes stay.
func vmOperations() []*operation {
	none := func(g *generator) []string { return when(g.intactVM() != nil, all()) }
	aSnapshot := func(g *generator) string { return g.oneOf(g.vmSnapshots()...) }
	return []*operation{
		{name: "vm-create", args: []argument{argName, argName, argName}, commands: []string{"vm create"}, weight: 8, calls: 4, plan: planVMCreate,
			draw: func(g *generator) []string {
				short := func(_ string, v *volume) bool { return !strings.Contains(v.name, "-") } // the names of copies grow
				return when(g.model.vm == nil || g.model.vm.deleted && g.chance(0.2), all(g.name("guest"), g.volume(short), g.volume(short)))
			}},
		{name: "vm-rm", commands: []string{"vm rm"}, weight: 1, calls: 3, after: "vm-create", plan: planVMRemoval, draw: none},
		{name: "vm-undelete", commands: []string{"vm undelete"}, weight: 6, calls: 3, after: "vm-rm", plan: planVMUndelete,
			draw: func(g *generator) []string { return when(g.model.vm != nil && g.model.vm.deleted, all()) }},
		{name: "vm-snapshot", args: []argument{argName}, commands: []string{"vm snapshot", "vm snapshot create"}, weight: 6, calls: 12, after: "vm-create", plan: planVMSnapshot,
			draw: func(g *generator) []string { return when(len(g.vmSnapshots()) < maxSnapshots, all(g.name("s"))) }},
		{name: "vm-snapshot-rm", args: []argument{argName}, commands: []string{"vm snapshot rm"}, weight: 3, calls: 5, after: "vm-snapshot", plan: planVMSnapshotRemoval,
			draw: func(g *generator) []string { return all(aSnapshot(g)) }},
		{name: "vm-rollback", args: []argument{argName}, commands: []string{"vm rollback"}, weight: 5, calls: 4, after: "vm-snapshot", plan: planVMRollback,
			draw: func(g *generator) []string { return all(aSnapshot(g)) }},
		{name: "vm-clone", args: []argument{argName, argName}, commands: []string{"vm clone"}, weight: 4, calls: 5, after: "vm-snapshot", plan: planVMClone,
			draw: func(g *generator) []string { return all(aSnapshot(g), g.newVolume()) }},
		{name: "vm-backup", commands: []string{"vm backup", "vm backup create"}, weight: 5, calls: 9, after: "vm-create", plan: planVMBackup, draw: none},
		{name: "vm-restore", args: []argument{argName}, commands: []string{"vm restore"}, weight: 5, calls: 9, after: "vm-backup", plan: planVMRestore,
			draw: func(g *generator) []string { return all(g.newVolume()) }},
		{name: "vm-backup-rm", commands: []string{"vm backup rm"}, weight: 1, calls: 5, after: "vm-backup", plan: planVMBackupRemoval,
			draw: func(*generator) []string { return all() }},
	}
}

// intactVM returns the model's VM if it is not deleted and all its disks are usable, or nil.
func (r *round) intactVM() *vm {
	m := r.model.vm
	if m == nil || m.deleted || slices.ContainsFunc(m.disks, func(id string) bool { return r.usable(id) == nil }) {
		return nil
	}
	return m
}

// vmSnapshots names the snapshots of the intact VM that all its disks still have.
func (r *round) vmSnapshots() []string {
	m := r.intactVM()
	if m == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(m.snapshots), func(name string) bool {
		return slices.ContainsFunc(m.disks, func(id string) bool { return snapshotsOf(r.seen(id))[name] == nil })
	})
}

// inVM reports whether a volume is a disk of a VM that is not deleted.
func (r *round) inVM(id string) bool {
	return r.model.vm != nil && !r.model.vm.deleted && slices.Contains(r.model.vm.disks, id)
}

// ofVM reports whether a snapshot may be part of a snapshot of a VM, which is deleted as a whole.
func (r *round) ofVM(snapshot string) bool {
	return slices.Contains(r.takenOfVMs, snapshot)
}

// observeVMs reads the VMs that are not deleted.
func (r *round) observeVMs(ctx context.Context) error {
	reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	r.vms, r.guestVMs = nil, map[string]*pb.VM{}
	for _, m := range reply.GetVms() {
		if strings.HasPrefix(m.Name, guestPrefix) {
			r.guestVMs[m.Name] = m
		} else {
			r.vms = append(r.vms, m.Name)
		}
	}
	return err
}

// removeVMs permanently removes all VMs except one.
func (r *round) removeVMs(ctx context.Context, except string) error {
	err := r.observeVMs(ctx)
	for _, name := range r.vms {
		if err == nil && name != except {
			_, err = r.insist(ctx, "vm", "rm", name, "--now")
		}
	}
	if except == "" {
		r.model.vm = nil
	}
	return err
}

// removeCopies removes the VM that a clone or a restore may have made.
func (r *round) removeCopies(ctx context.Context) error {
	if r.model.vm == nil {
		return r.removeVMs(ctx, "")
	}
	return r.removeVMs(ctx, r.model.vm.name)
}

// onVM is an effect on the model's VM.
func onVM(change func(*vm)) effect {
	return func(m *model) {
		if m.vm != nil {
			changed := *m.vm
			change(&changed)
			m.vm = &changed
		}
	}
}

func planVMCreate(r *round, a []string) *command {
	disks := slices.Compact(slices.Clone(a[1:]))
	c := &command{args: []string{"vm", "create", a[0]}, volumes: disks, effect: func(m *model) { m.vm = &vm{name: a[0], disks: disks} }}
	for i, id := range disks {
		if r.usable(id) == nil || r.model.vm != nil && !r.model.vm.deleted {
			return nil
		}
		c.args = append(c.args, []string{"--volume", "--disk"}[i], r.usable(id).name)
	}
	c.promised = !slices.ContainsFunc(disks, func(id string) bool { return r.usable(id).tenant != "" })
	return c
}

func planVMRemoval(r *round, _ []string) *command {
	m := r.intactVM()
	if m == nil {
		return nil
	}
	return &command{args: []string{"vm", "rm", m.name}, volumes: m.disks, promised: true, effect: onVM(func(m *vm) { m.deleted = true })}
}

// planVMUndelete does not require success if a disk has been removed or given to a tenant.
func planVMUndelete(r *round, _ []string) *command {
	m := r.model.vm
	if m == nil || !m.deleted {
		return nil
	}
	whole := !slices.ContainsFunc(m.disks, func(id string) bool { return r.usable(id) == nil || r.usable(id).tenant != "" })
	return &command{args: []string{"vm", "undelete", m.name}, volumes: []string{}, promised: whole, effect: func(to *model) {
		onVM(func(m *vm) { m.deleted = false })(to)
		for _, id := range m.disks {
			onVolume(id, func(v *volume) { v.deleted = false })(to)
		}
	}}
}

// onDisks plans the same command for each disk of the VM, and combines them into one with all their
// effects. It returns nil if one of them cannot be planned.
func (r *round) onDisks(plan func(id string) *command, args ...string) *command {
	c, effects := &command{args: args, volumes: r.model.vm.disks, promised: true}, []effect{}
	for _, id := range c.volumes {
		part := plan(id)
		if part == nil {
			return nil
		}
		c.promised, c.refused, effects = c.promised && part.promised, c.refused || part.refused, append(effects, part.effect)
		c.busy, c.unlisted = part.busy, part.unlisted
	}
	c.effect = func(m *model) { *m = *m.with(effects...) }
	return c
}

func planVMSnapshot(r *round, a []string) *command {
	m := r.intactVM()
	if m == nil {
		return nil
	}
	c := r.onDisks(func(id string) *command { return planSnapshot(r, []string{id, a[0]}) }, "vm", "snapshot", "create", m.name+"@"+a[0])
	if c != nil {
		r.takenOfVMs = append(r.takenOfVMs, a[0])
		cut := c.effect
		c.effect = func(m *model) {
			cut(m)
			onVM(func(m *vm) { m.snapshots = union(m.snapshots, a) })(m)
		}
	}
	return c
}

func planVMSnapshotRemoval(r *round, a []string) *command {
	if !slices.Contains(r.vmSnapshots(), a[0]) {
		return nil
	}
	return r.onDisks(func(id string) *command {
		c := planSnapshotRemoval(r, []string{id, a[0], "background"})
		c.promised = !r.hasClones(r.seen(id), a[0])
		return c
	}, "vm", "snapshot", "rm", r.model.vm.name+"@"+a[0])
}

// planVMRollback first detaches the disks, except while the cluster has a fault.
func planVMRollback(r *round, a []string) *command {
	if !slices.Contains(r.vmSnapshots(), a[0]) {
		return nil
	}
	var detach []Step
	c := r.onDisks(func(id string) *command {
		part := planRollback(r, []string{id, a[0]})
		if r.holder(id) != "" && !r.impaired() {
			detach = append(detach, Step{Op: "detach", Args: []string{id, "flush"}})
			part.refused = r.usable(id).shrunkFrom > 0
			part.promised = !part.refused && !snapshotsOf(r.seen(id))[a[0]].OverCut
		}
		return part
	}, "vm", "rollback", r.model.vm.name+"@"+a[0])
	c.setup = func(ctx context.Context) (err error) {
		defer func(step Step) { r.step = step }(r.step)
		for _, step := range detach {
			if err == nil {
				err = r.take(ctx, step)
			}
		}
		return err
	}
	return c
}

func planVMClone(r *round, a []string) *command {
	if !slices.Contains(r.vmSnapshots(), a[0]) {
		return nil
	}
	renamed := false // the clone's volumes are named after the disks as the snapshot has them
	c := r.onDisks(func(id string) *command {
		renamed = renamed || r.usable(id).name != id
		return planClone(r, []string{id, a[0], a[1] + "-" + id, noKey})
	}, "vm", "clone", r.model.vm.name+"@"+a[0], a[1])
	if c == nil || renamed {
		return nil
	}
	c.cleanup = r.removeCopies
	return c
}

func planVMBackup(r *round, _ []string) *command {
	m := r.intactVM()
	if m == nil || !r.canRunTasks(m.disks...) {
		return nil
	}
	return &command{args: []string{"vm", "backup", "create", m.name, registered}, volumes: m.disks, busy: true, setup: r.register, aborted: []effect{nil},
		promised: !slices.ContainsFunc(m.disks, func(id string) bool { return r.seen(id).Parting }),
		effect: func(to *model) {
			to.vmBackup = nil
			for _, id := range m.disks {
				to.vmBackup = append(to.vmBackup, backup{image: to.volumes[id].copy(), of: *to.volumes[id], registered: true})
			}
		},
		then: func(ctx context.Context, out string) error {
			r.model.vmBackupName = strings.TrimSpace(out)
			_, id, _ := strings.Cut(r.model.vmBackupName, "@")
			for i, b := range r.model.vmBackup {
				r.model.vmBackup[i].name = b.of.name + "@" + id
			}
			return r.verifyVMBackup(ctx)
		}}
}

func (r *round) verifyVMBackup(ctx context.Context) error {
	r.model.vmBackup = slices.Clone(r.model.vmBackup)
	for i := range r.model.vmBackup {
		if err := r.readBackup(ctx, &r.model.vmBackup[i]); err != nil {
			return err
		}
	}
	return nil
}

func planVMRestore(r *round, a []string) *command {
	disks := r.model.vmBackup
	if len(disks) == 0 || !r.canRunTasks() {
		return nil
	}
	c := &command{args: []string{"vm", "restore", registered, r.model.vmBackupName, a[0], "--replicas", "1"}, volumes: []string{}, promised: r.roomFor(1),
		setup: r.register, cleanup: r.removeCopies}
	for _, b := range disks {
		name := a[0] + "-" + b.of.name
		if c.volumes = append(c.volumes, name); r.model.volumes[name] != nil {
			return nil
		}
	}
	c.effect = func(m *model) {
		for i, b := range disks {
			m.restore(b, c.volumes[i], 1, b.of.keys)
		}
	}
	return c
}

func planVMBackupRemoval(r *round, _ []string) *command {
	gone := func(m *model) { m.vmBackup = nil }
	return when(len(r.model.vmBackup) > 0 && r.canRunTasks(), &command{args: []string{"vm", "backup", "rm", registered, r.model.vmBackupName}, volumes: []string{},
		promised: true, setup: r.register, effect: gone, aborted: []effect{gone}, then: func(ctx context.Context, _ string) error { return r.verifyBackups(ctx) }})
}
