// This file rotates snapshots as backups and retention do, and checks the merges that follow.

package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// drawRotations plans a series of rotations so close together that each snapshot is much smaller
// than the first. In half of the series a store is away meanwhile.
func drawRotations(r *rand.Rand, s shape, steps int) (plan []Fault) {
	at, keep := 1+r.IntN(steps), r.Uint64N(2)
	if r.IntN(2) == 0 {
		plan = append(plan, Fault{At: at, Kind: KillStore, Host: r.IntN(s.hosts), For: time.Duration(1500+r.IntN(8000)) * ms})
	}
	for range s.cuts {
		if at += 10 + r.IntN(40); at <= steps {
			plan = append(plan, Fault{At: at, Kind: Rotate, Arg: keep})
		}
	}
	return plan
}

// rotate takes a snapshot, and then deletes all but the newest one or two.
func (b *controller) rotate(f Fault) {
	keep := 1 + int(f.Arg%2)
	b.removeOldest(b.w.maxSnapshots() - 1)
	b.snapshotThen(func() { b.removeOldest(keep) })
}

func (b *controller) removeOldest(keep int) {
	living := b.w.check.living()
	for _, s := range living[:max(0, len(living)-keep)] {
		b.remove(s)
	}
}

// features returns the features that a host registers.
func (w *world) features(n *node) []string {
	if w.shape.fewLayers && n == w.nodes[0] {
		return slices.DeleteFunc(slices.Clone(state.Features()), func(f string) bool { return f == state.FeatureManyLayers })
	}
	return state.Features()
}

// merged counts a committed merge, and checks that it has spared the layers that an absent member
// may have data of: `cairn volume recover` reads them.
func (c *checker) merged(cmd *pb.Command) {
	if c.w.meta == nil { // the first command
		return
	}
	v := c.w.meta.volume()
	var volume uint64
	var source uint32
	if op := cmd.GetPruneLayer(); op != nil {
		volume, source = op.VolumeId, op.Layer
		c.w.stats.Merged++
	}
	if op := cmd.GetKeepLayer(); op.GetRecord() != pb.KeepLayer_MOVED {
		c.w.reached["layer below the top: "+op.Record.String()]++
	} else if op != nil {
		volume, source = op.VolumeId, op.Child
		c.w.stats.MergedDown++
	}
	before := c.leftAt
	c.leftAt = map[string]uint32{}
	for _, m := range v.GetMembers() {
		if m.InSync {
			continue
		}
		top, known := before[string(m.Store)]
		if !known {
			top = v.Top
		}
		c.leftAt[string(m.Store)] = top
		if volume == v.Id && source <= top && slices.Contains(c.layers, source) {
			c.w.violate("P2", "layer %d was merged while the store on %s is out of sync, which left at layer %d", source, m.Host, top)
		}
	}
	if volume != 0 && volume == v.Id && len(c.leftAt) > 0 {
		c.w.stats.MergedAway++
	}
	c.layers = c.layers[:0]
	for _, l := range v.GetLayers() {
		c.layers = append(c.layers, l.Id)
	}
	c.measureChain(v)
}

// measureChain records the length of the longest chain, and counts the kept layers that have had to
// make room for new ones.
func (c *checker) measureChain(v *pb.Volume) {
	c.w.reached["layers"] = max(c.w.reached["layers"], len(v.GetLayers()))
	before := c.kept
	c.kept = nil
	for _, l := range v.GetLayers() {
		if l.Kept && l.Id != v.Layers[len(v.Layers)-1].Parent { // the writer releases the one below the top
			c.kept = append(c.kept, l.Id)
		} else if !l.MayStay && slices.Contains(before, l.Id) && c.w.meta.lost == nil { // a restore forgets them too
			c.w.reached["kept layer released"]++
		}
	}
}
