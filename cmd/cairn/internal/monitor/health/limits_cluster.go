package health

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
)

// This file reports a cluster, tenants, users and stores that are close to a limit.

// clusterLimitHealth has one finding for each limit on the number of objects that is close.
func clusterLimitHealth(w *Cluster) (out []Finding) {
	tasks, policies, keys := map[string]int{}, map[string]int{}, map[string]int{} // by tenant or name
	for _, t := range w.Tasks {
		if !state.TaskEnded(t) {
			tasks[t.Tenant]++
		}
	}
	if w.Protection != nil {
		for _, p := range w.Protection.Policies {
			policies[p.Owner]++
		}
	}
	for _, id := range w.Keys.GetKeys() {
		keys[id.Name]++
	}
	attached := map[string]int{}
	for _, h := range w.Hosts {
		attached[h.Name] = h.snapshots
	}
	const refused = "at the limit, new ones are refused"
	const endTasks, removePolicies = "see `cairn task ls`, and cancel some with `cairn task cancel ID`", "merge some, or remove some with `cairn protect rm POLICY`"
	all := func(n, limit int, what, next string) {
		if near(n, limit) {
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("the cluster is near the limit of %d %s: it has %d", limit, what, n), Means: refused, Next: next})
		}
	}
	each := func(who string, counts map[string]int, limit int, what, next string) {
		var names []string
		for _, name := range slices.Sorted(maps.Keys(counts)) {
			if name != "" && near(counts[name], limit) {
				names = append(names, fmt.Sprintf("%s (%d)", name, counts[name]))
			}
		}
		if len(names) > 0 {
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("%s near the limit of %d %s: %s", who, limit, what, units.Some(names)), Means: refused, Next: next})
		}
	}
	all(total(tasks), state.MaxTasks, "unfinished tasks", endTasks)
	each("tenants", tasks, state.MaxTenantTasks, "unfinished tasks", endTasks)
	all(total(policies), state.MaxPolicies, "policies", removePolicies)
	each("tenants", policies, state.MaxTenantPolicies, "policies", removePolicies)
	all(total(keys), state.MaxIdentities, "keys of users and machines", "revoked keys still count, so log in and rotate keys less often")
	each("users and machines", keys, state.MaxOwnKeys, "keys that they add themselves", "further keys need a token from an administrator")
	each("hosts", attached, state.MaxAttachedSnapshots, "attached snapshots", "detach some with `cairn volume detach VOLUME@SNAPSHOT`")
	all(w.Repositories, state.MaxRepositories, "repositories", "remove some with `cairn repo rm REPOSITORY`")
	all(w.Networks, state.MaxNetworks, "networks", "remove those that no VM uses")
	return append(out, tableHealth(w)...)
}

func total(counts map[string]int) (sum int) {
	for _, n := range counts {
		sum += n
	}
	return sum
}

// tableHealth reports the stores whose tables of volumes and snapshots are full, or close to what
// they are certain to hold.
func tableHealth(w *Cluster) (out []Finding) {
	entries := map[string]int{}
	for _, v := range w.Volumes {
		for _, m := range v.Members {
			entries[m.Store] += store.TableEntries(v.layers)
		}
	}
	var names []string
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			if room := store.TableRoom(s.Capacity); s.tableFull && s.takesData() {
				out = append(out, Finding{Code: "store-table-full", Source: "stores/" + s.ID, Severity: Warning, What: fmt.Sprintf("store %.8s on host %s has a full table of volumes and snapshots%s", s.ID, h.Name, s.on()),
					Means: "only the volumes that it has can use its free space, and `cairn df` does not count that as writable", Next: "delete snapshots or volumes, or add a store"})
			} else if near(entries[s.ID], room) {
				names = append(names, fmt.Sprintf("%.8s on %s (%d of %d entries)", s.ID, h.Name, entries[s.ID], room))
			}
		}
	}
	if len(names) == 0 {
		return out
	}
	return append(out, Finding{Severity: Notice, What: "stores near the limit of their table of volumes and snapshots: " + units.Some(names),
		Means: "a store whose table is full refuses the replicas of further volumes", Next: "delete snapshots or volumes, or add stores for new volumes"})
}
