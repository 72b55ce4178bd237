// Package risk says how many replicas a volume has left, whether its I/O stops, and what is done about
// it, now or if some hosts went down.
//
// It does no I/O. The metadata leader uses it for health and repairs, and the administrative services
// use it to predict the effect of an operation, so that they cannot disagree.
package risk

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// MinInSync returns how many of n replicas writes need.
func MinInSync(n int) int { return (min(n, 5) + 1) / 2 }

// Domain returns a host's value for a failure domain label.
func Domain(h *pb.Host, label string) string {
	if label == "" || label == "host" {
		return h.GetName()
	}
	if v := h.GetLabels()[label]; v != "" {
		return v
	}
	return "host=" + h.GetName()
}

// Store is what is known or supposed about a store.
type Store struct {
	ID        string // 16 bytes
	Host      *pb.Host
	Up        bool
	Stopping  bool // the question is what happens without it
	Draining  bool
	Full      bool // it takes no further replicas
	TableFull bool // it takes no further volumes
}

// Away reports whether the store's host is in maintenance.
func (s *Store) Away() bool { return s.Host.GetAwayUntilUnixNs() > 0 }

// Cluster is the stores of a cluster. Change their fields to suppose something.
type Cluster struct {
	Stores []*Store
	byID   map[string]*Store
}

// New describes a cluster as its leader sees it.
func New(hosts []*pb.HostState) *Cluster {
	c := &Cluster{byID: map[string]*Store{}}
	for _, h := range hosts {
		for _, st := range h.Stores {
			u := st.Usage
			s := &Store{ID: string(st.Store.Id), Host: h.Host, Up: st.Up, Draining: st.Store.Retired || h.Host.Drained,
				Full: u != nil && u.RoomBytes != nil && *u.RoomBytes == 0, TableFull: u.GetTableFull()}
			c.Stores, c.byID[s.ID] = append(c.Stores, s), s
		}
	}
	return c
}

// Store returns a store. An unknown one is down.
func (c *Cluster) Store(id []byte) *Store {
	if s := c.byID[string(id)]; s != nil {
		return s
	}
	return &Store{ID: string(id)}
}

// Effect is what the loss of the stopping stores does to a volume.
type Effect int

// The effects, from the least to the worst.
const (
	Unaffected Effect = iota
	LosesReplicas
	WritesStop
	ReadsStop
)

// Risk is the state of a volume's worst chunks.
type Risk struct {
	Left   int  // replicas that are reachable and in sync
	Needed int  // if above 0, writes wait until this many are
	Lost   bool // a chunk has no in-sync replica, reachable or not
	Short  bool // a chunk has not got all its replicas yet
	Effect Effect

	Repair   pb.VolumeHealth_Repair
	Rebuilds bool // some replica can be copied now, whatever holds up others, and no maintenance will bring it back
	Resyncs  bool // likewise, some replica can catch up
}

// replica is a member of a volume, with its store.
type replica struct {
	*Store
	inSync, leaving, reachable bool
}

func (r replica) works() bool  { return r.inSync && r.reachable }
func (r replica) counts() bool { return r.works() && !r.Stopping }

// Assess returns the risk of a volume's own chunks. Without layouts it assumes the worst that the
// members allow. unreachable lists the stores that the volume's gateway cannot reach. A rebuild is due
// for draining stores, and for members that are marked as leaving.
func (c *Cluster) Assess(v *pb.Volume, layouts *pb.Layouts, unreachable [][]byte) Risk {
	r := Risk{Left: int(v.Replicas), Repair: pb.VolumeHealth_NOT_NEEDED}
	members := make(map[string]replica, len(v.Members))
	for _, m := range v.Members {
		s := c.Store(m.Store)
		cut := slices.ContainsFunc(unreachable, func(id []byte) bool { return string(id) == s.ID })
		members[s.ID] = replica{s, m.InSync, m.Leaving || s.Draining, s.Up && !cut}
	}
	if layouts == nil && len(members) > 0 {
		c.assessLayout(&r, v, worstLayout(v, members))
		r.Lost = false // no chunk may have that layout
	}
	var layout []replica
	for _, set := range layouts.GetSets() {
		layout = layout[:0]
		for _, id := range set.Stores {
			layout = append(layout, cmp.Or(members[string(id)], replica{Store: c.Store(id)}))
		}
		c.assessLayout(&r, v, layout)
	}
	return r
}

// worstLayout chooses the members of which the fewest count, at most one from each host.
func worstLayout(v *pb.Volume, members map[string]replica) (layout []replica) {
	for _, takes := range []func(replica) bool{
		func(r replica) bool { return r.works() && r.Stopping },
		func(r replica) bool { return !r.works() },
		func(r replica) bool { return r.leaving },
		replica.works,
	} {
		for _, m := range v.Members {
			r := members[string(m.Store)]
			if len(layout) < int(v.Replicas) && takes(r) && !slices.ContainsFunc(layout, func(o replica) bool { return o.Host == r.Host }) {
				layout = append(layout, r)
			}
		}
	}
	return layout
}

func (c *Cluster) assessLayout(r *Risk, v *pb.Volume, layout []replica) {
	left, awaited, affected := 0, false, false
	for _, x := range layout {
		if x.counts() {
			left++
		}
		awaited, affected = awaited || x.inSync && !x.counts(), affected || x.works() && x.Stopping
	}
	r.Left, r.Lost, r.Short = min(r.Left, left), r.Lost || left == 0 && !awaited, r.Short || len(layout) < int(v.Replicas)
	effect := LosesReplicas
	if least := MinInSync(min(len(layout), int(v.Replicas))); awaited && left < least { // the writer may not exclude them
		r.Needed, effect = max(r.Needed, least), WritesStop
	}
	if left == 0 {
		r.Repair, effect = pb.VolumeHealth_NO_SOURCE, ReadsStop
	} else {
		c.planRepair(r, v, layout)
	}
	if affected {
		r.Effect = max(r.Effect, effect)
	}
}

// planRepair finds out what becomes of each missing or leaving replica of a layout that has a source.
func (c *Cluster) planRepair(r *Risk, v *pb.Volume, layout []replica) {
	var due, later []replica
	for _, x := range layout {
		switch {
		case x.leaving && !x.Away():
			due = append(due, x)
		case x.leaving || !x.reachable:
			later = append(later, x)
		case !x.inSync:
			r.Repair, r.Resyncs = max(r.Repair, pb.VolumeHealth_RESYNC), true
		}
	}
	for range int(v.Replicas) - len(layout) {
		due = append(due, replica{Store: &Store{}, leaving: true})
	}
	surplus := len(layout) - int(v.Replicas)
	for i, x := range slices.Concat(due, later) {
		verdict := pb.VolumeHealth_REBUILD
		if i >= surplus { // otherwise it needs no successor
			var to *Store
			if to, verdict = c.placeFor(v, layout, x.Store); to != nil {
				layout = append(layout, replica{Store: to})
			}
		}
		switch {
		case verdict != pb.VolumeHealth_REBUILD:
		case x.leaving:
			r.Rebuilds = r.Rebuilds || !x.Away()
		case x.Away():
			verdict = pb.VolumeHealth_AFTER_MAINTENANCE
		default:
			verdict = pb.VolumeHealth_SCHEDULED
		}
		r.Repair = max(r.Repair, verdict)
	}
}

// placeFor returns a store that can replace from in a layout, or the reason why there is none. It prefers
// the failure domain of from, which no other replica can use.
func (c *Cluster) placeFor(v *pb.Volume, layout []replica, from *Store) (to *Store, verdict pb.VolumeHealth_Repair) {
	verdict = pb.VolumeHealth_NO_DOMAIN
	for _, s := range c.Stores {
		domain := Domain(s.Host, v.Domain)
		switch {
		case to != nil && domain != Domain(from.Host, v.Domain):
		case s == from || !s.Up || s.Stopping || s.Draining || s.Away():
		case slices.ContainsFunc(layout, func(x replica) bool { return x.Store != from && Domain(x.Host, v.Domain) == domain }):
		case s.Full || s.TableFull && !slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return string(m.Store) == s.ID }):
			verdict = min(verdict, pb.VolumeHealth_NO_ROOM)
		default:
			to, verdict = s, pb.VolumeHealth_REBUILD
		}
	}
	return to, verdict
}

// WithParent returns the risk of a clone, given that of its parent. A clone only reads from it. All the
// parent's chunks count, because the metadata does not know which blocks the clone has overwritten.
func (r Risk) WithParent(parent Risk) Risk {
	if parent.Effect == WritesStop {
		parent.Effect = LosesReplicas
	}
	r.Left, r.Effect = min(r.Left, parent.Left), max(r.Effect, parent.Effect)
	return r
}
