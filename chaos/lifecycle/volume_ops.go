package lifecycle

import (
	"context"
	"fmt"
	"slices"
)

// volumeOperations make, attach, resize and remove volumes.
func volumeOperations() []*operation {
	deleted := func(g *generator) []string {
		return all(g.among(func(id string) bool { return g.model.volumes[id].deleted }))
	}
	shrunk := func(g *generator) []string {
		return all(g.volume(func(_ string, v *volume) bool { return v.shrunkFrom > 0 }))
	}
	return []*operation{
		{name: "write", args: []argument{argVolume, argNumber}, event: func(ctx context.Context, r *round, a []string) error { return r.guestWrites(ctx, a[0], number(a[1])) }},
		{name: "create", args: []argument{argNew, argSize, argCopies, argKey}, commands: []string{"volume create"}, weight: 6, calls: 3, plan: planCreate,
			draw: func(g *generator) []string { return all(g.newVolume(), g.size(), g.oneOf(g.replicas...), g.key()) }},
		{name: "attach", args: []argument{argVolume, argHost}, commands: []string{"volume attach"}, weight: 5, calls: 7, plan: planAttach,
			draw: func(g *generator) []string {
				return all(g.among(func(id string) bool { return g.reachable(id) != nil }), g.host())
			}},
		{name: "detach", args: []argument{argVolume, "flush|force"}, commands: []string{"volume detach"}, weight: 3, calls: 4, plan: planDetach,
			draw: func(g *generator) []string {
				return all(g.among(func(id string) bool { return g.holder(id) != "" }), g.oneOf("flush", "force"))
			}},
		{name: "verify", args: []argument{argVolume, argHost}, weight: 3, event: verifyEvent,
			draw: func(g *generator) []string { return all(g.volume(nil), g.host()) }},
		{name: "grow", args: []argument{argVolume, argSize}, commands: []string{"volume resize"}, weight: 4, calls: 4, plan: planGrow,
			draw: func(g *generator) []string { return all(g.volume(nil), g.oneOf("96M", "128M", "192M")) }},
		{name: "shrink", args: []argument{argVolume, "64M|128M"}, commands: []string{"volume resize"}, weight: 5, calls: 7, plan: planShrink,
			draw: func(g *generator) []string { return all(g.volume(nil), g.oneOf("64M", "64M", "128M")) }},
		{name: "undo-shrink", args: []argument{argVolume}, commands: []string{"volume undo-shrink"}, weight: 8, after: "shrink", plan: planUndoShrink, draw: shrunk},
		{name: "forget-shrink", args: []argument{argVolume}, commands: []string{"volume undo-shrink"}, weight: 8, after: "shrink", plan: planForgetShrink, draw: shrunk},
		{name: "rm", args: []argument{argVolume}, commands: []string{"volume rm"}, weight: 2, calls: 4, needs: detached, plan: planRemove(false), draw: anyVolume},
		{name: "rm-now", args: []argument{argVolume}, commands: []string{"volume rm"}, weight: 1, calls: 4, needs: detached, plan: planRemove(true), draw: anyVolume},
		{name: "undelete", args: []argument{argVolume}, commands: []string{"volume undelete"}, weight: 8, plan: planUndelete, draw: deleted},
		{name: "purge", args: []argument{argVolume}, commands: []string{"volume purge"}, weight: 3, plan: planPurge, draw: deleted},
	}
}

func planCreate(r *round, a []string) *command {
	name, replicas := a[0], number(a[2])
	if r.model.volumes[name] != nil || a[3] == rareKey {
		return nil
	}
	flags, key := encryption(a[3])
	return &command{args: append([]string{"volume", "create", name, "--size", a[1], "--replicas", a[2]}, flags...), volumes: a[:1], promised: r.roomFor(replicas),
		effect: func(m *model) { m.add(name, image{size: bytesOf(a[1])}, replicas, key) }}
}

func planAttach(r *round, a []string) *command {
	v, host := r.reachable(a[0]), a[1]
	if v == nil || !slices.Contains(r.inService(), host) {
		return nil
	}
	c := &command{args: r.attachArgs(a[0], host), volumes: a[:1], always: true}
	c.then = func(context.Context, string) error {
		if on := r.holder(a[0]); on != host {
			return violated(settings, "%s was attached on %s with status 0, and is on %q", v.name, host, on)
		}
		return nil
	}
	return c
}

// attachArgs is the command that brings a volume to a host, from wherever it is.
func (r *round) attachArgs(id, host string) []string {
	args := []string{"volume", "attach", r.model.volumes[id].name, "--host", host}
	switch on := r.holder(id); {
	case r.down != nil && r.seen(id).GetHolderHost() == r.down.name:
		return append(args, "--takeover", "--force")
	case on != "" && on != host:
		return append(args, "--hand-over", "--force")
	}
	return args
}

func planDetach(r *round, a []string) *command {
	v := r.usable(a[0])
	c := &command{volumes: a[:1], promised: true}
	if a[1] == "force" { // this needs no answer from the host
		v, c.always = r.reachable(a[0]), true
	}
	if v == nil || r.holder(a[0]) == "" {
		return nil
	}
	if c.args = []string{"volume", "detach", v.name}; a[1] == "force" {
		c.args = append(c.args, "--force")
	}
	c.then = func(context.Context, string) error {
		if on := r.holder(a[0]); on != "" {
			return violated(settings, "%s was detached with status 0, and is on %s", v.name, on)
		}
		return nil
	}
	return c
}

func planGrow(r *round, a []string) *command {
	v, size := r.usable(a[0]), bytesOf(a[1])
	if v == nil || size <= v.size {
		return nil
	}
	return &command{args: []string{"volume", "resize", v.name, "--size", a[1]}, volumes: a[:1], busy: true, refused: v.shrunkFrom > 0,
		promised: v.shrunkFrom == 0 && uint64(size)*uint64(r.seen(a[0]).GetReplicas()) <= r.capacity(),
		effect:   onVolume(a[0], func(v *volume) { v.size = max(v.size, size) })}
}

func planShrink(r *round, a []string) *command {
	v, size := r.usable(a[0]), bytesOf(a[1])
	if v == nil || size >= v.size {
		return nil
	}
	fits := !hasSnapshotAbove(r.seen(a[0]), size)
	args := []string{"volume", "resize", v.name, "--size", a[1], "--force"}
	c := &command{args: append(slices.Clone(args), "--discard-tail"), volumes: a[:1], promised: fits, refused: !fits,
		effect: onVolume(a[0], func(v *volume) { v.shrunkFrom, v.size = max(v.shrunkFrom, v.size), size })}
	// Only every other time, because the attempt briefly attaches a detached volume.
	if fits && v.hasDataFrom(size) && !r.impaired() && r.coverage.steps%2 == 0 {
		c.before = &command{args: args, volumes: a[:1], refused: true, hint: "--discard-tail"}
	}
	return c
}

func planUndoShrink(r *round, a []string) *command {
	v := r.usable(a[0])
	if v == nil || v.shrunkFrom == 0 {
		return nil
	}
	return &command{args: []string{"volume", "undo-shrink", v.name}, volumes: a[:1], promised: true, busy: true,
		effect: onVolume(a[0], func(v *volume) { v.size, v.shrunkFrom = max(v.size, v.shrunkFrom), 0 })}
}

func planForgetShrink(r *round, a []string) *command {
	v := r.usable(a[0])
	if v == nil || v.shrunkFrom == 0 {
		return nil
	}
	return &command{args: []string{"volume", "undo-shrink", v.name, "--forget"}, volumes: a[:1], promised: true, busy: true,
		effect: onVolume(a[0], func(v *volume) { v.contents, v.shrunkFrom = v.contents.upTo(v.size), 0 })}
}

func planRemove(now bool) func(*round, []string) *command {
	return func(r *round, a []string) *command {
		v := r.usable(a[0])
		if v == nil {
			return nil
		}
		c := &command{args: []string{"volume", "rm", v.name}, volumes: a[:1], refused: r.holder(a[0]) != "" || r.inVM(a[0]),
			effect: onVolume(a[0], func(v *volume) { v.deleted = true })}
		c.promised = !c.refused && !r.hasClones(r.seen(a[0]), "")
		if now {
			c.args, c.effect = append(c.args, "--now"), func(m *model) { delete(m.volumes, a[0]) }
		}
		return c
	}
}

func planUndelete(r *round, a []string) *command {
	v := r.model.volumes[a[0]]
	if v == nil || !v.deleted {
		return nil
	}
	return &command{args: []string{"volume", "undelete", v.name}, volumes: a[:1], promised: true, effect: onVolume(a[0], func(v *volume) { v.deleted = false })}
}

func planPurge(r *round, a []string) *command {
	if v := r.model.volumes[a[0]]; v == nil || !v.deleted {
		return nil
	}
	return &command{args: []string{"volume", "purge", fmt.Sprint("id:", r.seen(a[0]).GetId())}, volumes: a[:1], promised: true,
		effect: func(m *model) { delete(m.volumes, a[0]) }}
}
