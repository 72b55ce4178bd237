package lifecycle

import (
	"context"
	"slices"
)

// settingOperations change a volume's settings, and leave its contents alone.
func settingOperations() []*operation {
	return []*operation{
		{name: "rename", args: []argument{argVolume, argName}, commands: []string{"volume rename"}, weight: 3, needs: detached, plan: planRename,
			draw: func(g *generator) []string { return all(g.volume(nil), g.name("renamed")) }},
		{name: "set-replicas", args: []argument{argVolume, argCopies}, commands: []string{"volume set"}, weight: 4, calls: 3, plan: planReplicas,
			draw: func(g *generator) []string { return all(g.volume(nil), g.oneOf(g.replicas...)) }},
		{name: "set-limits", args: []argument{argVolume, argName, argNumber}, commands: []string{"volume set"}, weight: 2, calls: 3, plan: planLimits,
			draw: func(g *generator) []string { return all(g.volume(nil), g.name("tag"), g.oneOf("0", "20000", "50000")) }},
		{name: "set-tenant", args: []argument{argVolume, argName}, commands: []string{"volume set"}, weight: 2, calls: 3, plan: planTenant,
			draw: func(g *generator) []string { return all(g.volume(nil), g.oneOf(tenants...)) }},
		{name: "rekey", args: []argument{argVolume, argKey}, commands: []string{"volume rekey"}, weight: 6, calls: 7, plan: planRekey,
			draw: func(g *generator) []string {
				return all(g.volume(nil), g.oneOf(defaultKey, defaultKey, secondKey, secondKey, rareKey))
			}},
	}
}

var tenants = []string{"acme", "globex"}

func planRename(r *round, a []string) *command {
	v := r.usable(a[0])
	if v == nil || r.volumes[a[1]] != nil {
		return nil
	}
	return &command{args: []string{"volume", "rename", v.name, a[1]}, volumes: a[:1], promised: r.holder(a[0]) == "" && !r.inVM(a[0]), refused: r.holder(a[0]) != "",
		effect: onVolume(a[0], func(v *volume) { v.name = a[1] })}
}

func planReplicas(r *round, a []string) *command {
	v, n := r.usable(a[0]), number(a[1])
	if v == nil || v.replicas == n {
		return nil
	}
	return &command{args: []string{"volume", "set", v.name, "--replicas", a[1]}, volumes: a[:1], promised: r.roomFor(n), busy: true,
		effect: onVolume(a[0], func(v *volume) { v.replicas = n })}
}

func planLimits(r *round, a []string) *command {
	v := r.usable(a[0])
	if v == nil {
		return nil
	}
	return &command{args: []string{"volume", "set", v.name, "--tag", "note=" + a[1], "--iops", a[2]}, volumes: a[:1], promised: true, busy: true,
		effect: onVolume(a[0], func(v *volume) { v.tag, v.iops = a[1], number(a[2]) })}
}

// planTenant does not require success: the tenant may be unknown, and a volume with clones cannot
// change its tenant.
func planTenant(r *round, a []string) *command {
	v := r.usable(a[0])
	if v == nil {
		return nil
	}
	return &command{args: []string{"volume", "set", v.name, "--tenant", a[1]}, volumes: a[:1], busy: true,
		effect: onVolume(a[0], func(v *volume) { v.tenant = a[1] })}
}

func planRekey(r *round, a []string) *command {
	v, key := r.usable(a[0]), a[1]
	if v == nil || key == noKey {
		return nil
	}
	c := &command{args: []string{"volume", "rekey", v.name, "--encrypt=" + key}, volumes: a[:1], promised: true, busy: true,
		effect:  onVolume(a[0], func(v *volume) { v.keys = []string{key} }),
		aborted: []effect{onVolume(a[0], func(v *volume) { v.keys = union(v.keys, []string{key}) })}}
	c.then = func(context.Context, string) error {
		if seen := r.seen(a[0]); seen.GetRekeying() || seen.GetPartlyPlain() {
			return violated(settings, "%s was rekeyed with status 0, and still has blocks with an older key or none", v.name)
		}
		return nil
	}
	if key == rareKey { // only to see it refused: a volume with this key could not be moved
		if on := r.holder(a[0]); on == "" || on == "host-1" {
			return nil
		}
		c.promised, c.refused, c.aborted = false, true, []effect{nil}
	}
	return c
}

// withoutKey is the event of retiring a key: a host starts without the key's file, and must serve
// each volume of which `volume show` does not name that key. The repository's other hosts must stand in for it.
func withoutKey(ctx context.Context, r *round, a []string) error {
	d, key := r.named(a[0]), a[1]
	if d == nil || key == noKey || key == rareKey {
		return errSkipped
	}
	if err := r.repair(ctx); err != nil {
		return err
	}
	if !slices.Contains(r.inService(), d.name) {
		return errSkipped
	}
	independent, err := r.independentOf(ctx, key)
	if err != nil {
		return err
	}
	hide := func() (func() error, error) { return r.rig.HideKey(d.name, key) }
	err = r.hidden(ctx, d, d.keyFile(key), hide, func() error {
		for _, id := range independent {
			if err := r.verifyOn(ctx, id, d.name); err != nil {
				return err
			}
		}
		if slices.ContainsFunc(r.inService(), func(h string) bool { return h != d.name && slices.Contains(r.repositoryHosts, h) }) {
			if _, err := r.insist(ctx, "volume", "backup", "ls", registered); err != nil {
				return err
			}
		}
		return r.checkServed(ctx, d)
	})
	if err != nil {
		return err
	}
	return r.resume(ctx)
}
