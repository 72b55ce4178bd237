package health

import (
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file reports volumes that are close to a limit of their snapshots or clones.

// near reports whether n has reached 90 % of a limit.
func near(n, limit int) bool { return n*10 >= limit*9 }

// layerLimit returns the number of layers that a volume can have in the cluster.
func (w *Cluster) layerLimit() int {
	var format uint32
	for _, m := range w.Meta {
		format = max(format, m.Uses)
	}
	var hosts []*pb.Host
	for _, h := range w.Hosts {
		hosts = append(hosts, &pb.Host{Features: h.features})
	}
	return state.LayerLimitOf(format, hosts)
}

// limitHealth has one finding for each limit, which names what is close to it.
func limitHealth(w *Cluster) (out []Finding) {
	limit := w.layerLimit()
	room := limit - state.ReservedLayers(limit) - 1 // for snapshots other than those of backups
	origins := map[uint64]uint64{}
	for _, v := range w.Volumes {
		if v.Origin != nil {
			origins[v.ID] = v.Origin.VolumeID
		}
	}
	var users, clones, all, deep, held []string
	for _, v := range w.Volumes {
		note := func(list *[]string, n, limit int) {
			if near(n, limit) {
				*list = append(*list, fmt.Sprintf("%s (%d)", v.Name, n))
			}
		}
		depth := 0
		for id := origins[v.ID]; id != 0 && depth < state.MaxCloneDepth; id = origins[id] {
			depth++
		}
		note(&users, v.counts.Users, state.MaxSnapshots)
		note(&clones, v.counts.Clones, state.MaxCloneSnapshots)
		note(&held, v.counts.Holds, state.MaxHolds-1)
		note(&all, v.layers-1, room)
		note(&deep, depth, state.MaxCloneDepth-1) // one level earlier, because each needs a flatten
	}
	add := func(volumes []string, what string, limit int, means, next string) {
		if len(volumes) > 0 {
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("volumes near the limit of %d %s: %s", limit, what, units.Some(volumes)), Means: means, Next: next})
		}
	}
	add(users, "snapshots", state.MaxSnapshots, "at the limit, new snapshots are refused; backups and rollbacks still work", "delete some with `cairn snapshot rm VOLUME@SNAPSHOT`")
	add(clones, "snapshots taken for clones", state.MaxCloneSnapshots, "at the limit, only existing snapshots can be cloned", "flatten or remove some of their clones")
	next := "delete some with `cairn snapshot rm VOLUME@SNAPSHOT`; `cairn volume show VOLUME` counts the deleted ones that are not merged yet"
	if limit < wire.MaxLayers {
		next += fmt.Sprintf("; upgrading all hosts and metadata nodes raises the limit to %d", state.MaxSnapshots)
	}
	add(all, "snapshots of all owners, including deleted ones", room, "at the limit, new snapshots are refused, and soon after that backups", next)
	add(held, "holds on one snapshot", state.MaxHolds, "at the limit, new holds are refused", "release some with `cairn snapshot release VOLUME@SNAPSHOT`")
	add(deep, "levels of clones", state.MaxCloneDepth, "at the limit, their snapshots cannot be cloned", "run `cairn volume flatten VOLUME` on them before you take their next snapshot")
	return append(out, clusterLimitHealth(w)...)
}
