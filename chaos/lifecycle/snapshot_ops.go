package lifecycle

import (
	"context"
	"slices"
)

// snapshotOperations change the layers of volumes.
func snapshotOperations() []*operation {
	roomy := func(_ string, v *volume) bool { return len(v.snapshots) < maxSnapshots }
	return []*operation{
		{name: "snapshot", args: []argument{argVolume, argName}, commands: []string{"volume snapshot", "volume snapshot create"}, weight: 7, calls: 6, plan: planSnapshot,
			draw: func(g *generator) []string { return all(g.volume(roomy), g.name("s")) }},
		{name: "group-snapshot", args: []argument{argVolume, argVolume, argName}, commands: []string{"volume snapshot"}, weight: 4, calls: 12, plan: planSnapshot,
			draw: func(g *generator) []string { return all(g.volume(roomy), g.volume(roomy), g.name("s")) }},
		{name: "snapshot-rm", args: []argument{argVolume, argName, "wait|background"}, commands: []string{"volume snapshot rm"}, weight: 7, calls: 5, after: "snapshot", plan: planSnapshotRemoval,
			draw: func(g *generator) []string {
				id := g.volume(func(id string, _ *volume) bool { return len(snapshotsOf(g.seen(id))) > 0 })
				return all(id, kindOf(g.oneOf(sortedKeys(snapshotsOf(g.seen(id)))...)), g.oneOf("wait", "background"))
			}},
		{name: "rollback", args: []argument{argVolume, argName}, commands: []string{"volume rollback"}, weight: 5, needs: detached, after: "snapshot", plan: planRollback,
			draw: func(g *generator) []string { return all(g.snapshot()) }},
		{name: "clone", args: []argument{argVolume, argName, argNew, argKey}, commands: []string{"volume clone"}, weight: 6, calls: 3, after: "snapshot", plan: planClone,
			draw: func(g *generator) []string {
				id, name := g.snapshot()
				return all(id, name, g.newVolume(), g.oneOf(noKey, g.key()))
			}},
		{name: "flatten", args: []argument{argVolume}, commands: []string{"volume flatten"}, weight: 4, calls: 6, after: "clone", plan: planFlatten,
			draw: func(g *generator) []string {
				return all(g.volume(func(id string, _ *volume) bool { return g.seen(id).GetOrigin() != nil || g.chance(0.15) }))
			}},
	}
}

func planSnapshot(r *round, a []string) *command {
	ids, name := a[:len(a)-1], a[len(a)-1]
	c := &command{args: []string{"volume", "snapshot", "create", "--name", name}, volumes: ids, promised: true, busy: true}
	for _, id := range ids {
		v := r.usable(id)
		if v == nil || slices.Contains(c.args, v.name) || snapshotsOf(r.seen(id))[name] != nil {
			return nil
		}
		c.args, c.promised = append(c.args, v.name), c.promised && !r.seen(id).Parting
	}
	c.effect = func(m *model) {
		for _, id := range ids {
			onVolume(id, func(v *volume) { v.snapshots[name] = snapshot{v.copy(), v.keys} })(m)
		}
	}
	return c
}

// planSnapshotRemoval also takes the kind of a snapshot (kindOf) for the newest of that kind.
func planSnapshotRemoval(r *round, a []string) *command {
	v, seen, name := r.usable(a[0]), r.seen(a[0]), a[1]
	for _, other := range sortedKeys(snapshotsOf(seen)) {
		if kindOf(other) == a[1] {
			name = other
		}
	}
	if v == nil || snapshotsOf(seen)[name] == nil {
		return nil
	}
	c := &command{args: []string{"volume", "snapshot", "rm", v.name + "@" + name, "--force"}, volumes: a[:1], busy: true,
		promised: !r.hasClones(seen, name) && !r.ofVM(name),
		effect:   onVolume(a[0], func(v *volume) { delete(v.snapshots, name) })}
	if a[2] == "wait" && !r.impaired() { // older layers are merged only while all replicas are in sync
		c.args = append(c.args, "--wait")
	}
	return c
}

func planRollback(r *round, a []string) *command {
	v := r.usable(a[0])
	if v == nil || snapshotsOf(r.seen(a[0]))[a[1]] == nil {
		return nil
	}
	refused := r.holder(a[0]) != "" || v.shrunkFrom > 0
	return &command{args: []string{"volume", "rollback", v.name + "@" + a[1]}, volumes: a[:1], unlisted: true, refused: refused,
		promised: !refused && !snapshotsOf(r.seen(a[0]))[a[1]].OverCut,
		effect: onVolume(a[0], func(v *volume) {
			if s, ok := v.snapshots[a[1]]; ok {
				v.image, v.keys = s.copy(), union(v.keys, s.keys)
			}
		})}
}

func planClone(r *round, a []string) *command {
	origin, name := r.usable(a[0]), a[2]
	if origin == nil || snapshotsOf(r.seen(a[0]))[a[1]] == nil || r.model.volumes[name] != nil || a[3] == rareKey {
		return nil
	}
	flags, key := encryption(a[3])
	s, replicas, tenant, uncompressed := origin.snapshots[a[1]], origin.replicas, origin.tenant, origin.uncompressed
	keys, iops := []string{key}, 0
	if tenant != "" { // a tenant's clone inherits the limits
		iops = origin.iops
	}
	if key == "" {
		keys = union(origin.keys, s.keys)
	}
	return &command{args: append([]string{"volume", "clone", origin.name + "@" + a[1], name}, flags...), volumes: []string{a[0], name}, promised: true, busy: true,
		effect: func(m *model) {
			v := m.add(name, s.image, replicas, keys...)
			v.tenant, v.iops, v.uncompressed = tenant, iops, uncompressed
		}}
}

func planFlatten(r *round, a []string) *command {
	v, seen := r.usable(a[0]), r.seen(a[0])
	if v == nil {
		return nil
	}
	return &command{args: []string{"volume", "flatten", v.name}, volumes: a[:1], busy: true,
		promised: seen.Origin != nil && !hasSnapshotAbove(seen, 0) && v.shrunkFrom == 0 && r.roomFor(v.replicas),
		then: func(context.Context, string) error {
			if r.seen(a[0]).GetOrigin() != nil {
				return violated(settings, "%s was flattened with status 0, and still has its origin", v.name)
			}
			return nil
		}}
}
