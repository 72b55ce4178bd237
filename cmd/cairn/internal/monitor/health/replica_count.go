package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// replicaCountHealth reports volumes that were created with fewer replicas than requested. That is
// only informational if they already have a replica in every failure domain of the cluster.
func replicaCountHealth(w *Cluster) (out []Finding) {
	type lack struct {
		has, wanted uint32
		room        domainCount
	}
	var order []lack
	names := map[lack][]string{}
	for _, v := range w.Volumes {
		if v.Wanted == 0 {
			continue
		}
		k := lack{v.Replicas, v.Wanted, w.domainsFor(v)}
		if names[k] == nil {
			order = append(order, k)
		}
		names[k] = append(names[k], v.Name)
	}
	for _, k := range order {
		f := Finding{Severity: Notice, What: fmt.Sprintf("volumes with %s instead of %d: %s", units.Count(int(k.has), "replica"), k.wanted, units.Some(names[k])),
			Next: fmt.Sprintf("the missing replicas are added automatically once stores are in service in more than %s; `cairn "+
				"volume set VOLUME --replicas COUNT` sets a different count", k.room)}
		switch {
		case k.room.all <= int(k.has):
			f.Severity = Info
		case k.room.domains > int(k.has):
			f.Next = fmt.Sprintf("the missing replicas should be added within seconds; if not, a quota, thick volumes or the size of "+
				"the stores prevent it, and `cairn volume set %s --replicas %d` reports which", names[k][0], k.wanted)
		}
		out = append(out, f)
	}
	return out
}

// versionHealth reports the version of each daemon if they do not all run the same one.
func versionHealth(w *Cluster) []Finding {
	by := map[string][]string{}
	for _, m := range w.Meta {
		if m.State != "unreachable" {
			by[m.Program] = append(by[m.Program], m.Name)
		}
	}
	for _, h := range w.Hosts {
		if h.Answers {
			by[h.Program] = append(by[h.Program], h.Name)
		}
	}
	if len(by) < 2 {
		return nil
	}
	var each []string
	for p, who := range by {
		p = cmp.Or(p, "an unknown version")
		each = append(each, p+" on "+units.Some(who))
	}
	slices.Sort(each)
	return []Finding{{Severity: Notice, What: "daemons run different versions: " + strings.Join(each, "; "), Means: "an upgrade is incomplete",
		Next: "upgrade the remaining machines with `cairn upgrade`"}}
}
