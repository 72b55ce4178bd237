// This file checks the invariant of a healingRun: a volume becomes healthy without a command if each of its
// chunks has a current replica, and there is room. The metadata service always regains its quorum.
//
// The conditions come from the chunk maps and from the simulator's own knowledge of what it has broken. The
// leader's assessment is only compared with them.

package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Deadlines, from the time at which the last failure can be noticed.
const (
	serveWithin   = time.Minute     // guests are served again
	rescueWithin  = 2 * time.Minute // every chunk has as many replicas as writes need, whatever replace_after is
	rebuildWithin = 2 * time.Minute // after replace_after: every chunk has all its replicas
)

// servedWithin is the longest wait of a guest that counts as served.
const servedWithin = 3 * time.Second

// standing is the true state of a volume.
type standing struct {
	*pb.Volume
	least   int  // hosts with a current replica of its worst chunk
	whole   bool // it has all its replicas, and no member that has failed or is out of sync, unless that is awaited
	lost    bool // one of its chunks, or of its origin's, has no current replica
	cramped bool // too few hosts have room for its replicas
}

// current returns the stores that work and have an in-sync replica of a chunk.
func (h *healingRun) current(v *pb.Volume, c *pb.Chunk) (nodes []*node) {
	for _, m := range v.Members {
		if n := h.node(m.Store); m.InSync && !n.ruined && holds(c, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

func countHosts(nodes []*node) int {
	hosts := map[string]bool{}
	for _, n := range nodes {
		hosts[n.host] = true
	}
	return len(hosts)
}

// survey returns all volumes, deleted ones too, origins first.
func (h *healingRun) survey() (all []standing) {
	w := h.w
	roomy := countHosts(slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool {
		return n.ruined || n.up() && n.store.Usage().RoomBytes < volumeBytes
	}))
	for _, v := range state.VolumesAfter(w.meta.kv, 0, 1+len(w.clones)) {
		s := standing{Volume: v, least: int(v.Replicas), cramped: roomy < int(v.Replicas)}
		s.whole = !slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return !h.awaited(m) && (!m.InSync || h.node(m.Store).ruined) })
		for _, c := range state.Chunks(w.meta.kv, v.Id) {
			hosts := countHosts(h.current(v, c))
			for _, m := range v.Members {
				if h.awaited(m) {
					c.Stores = slices.DeleteFunc(c.Stores, func(id []byte) bool { return string(id) == string(m.Store) })
				}
			}
			s.least, s.whole = min(s.least, hosts), s.whole && hosts == int(v.Replicas) && len(c.Stores) == hosts && len(c.Filling) == 0
		}
		s.lost = s.least == 0 || v.Origin != nil && all[0].lost
		all = append(all, s)
	}
	return all
}

func (h *healingRun) awaitHealing() {
	w := h.w
	for _, v := range h.survey() {
		h.count(v)
	}
	h.wait(2 * servedWithin)
	h.require(h.noticedAt+serveWithin, h.unserved)
	h.require(h.noticedAt+rescueWithin, h.endangered)
	h.require(h.noticedAt+w.shape.grace+rebuildWithin, h.unhealed)
	h.require(max(w.now, h.noticedAt)+serveWithin, h.misjudged)
	h.require(w.now+serveWithin, h.unserved)
	h.drainAwaited()
}

// awaited reports whether a failed member stays after its rebuild, because a single disk has gone on without it.
func (h *healingRun) awaited(m *pb.Member) bool {
	return h.node(m.Store).ruined && state.Awaited(m) && !state.StoreByID(h.w.meta.kv, m.Store).Retired
}

// drainAwaited gives those members up, as `cairn status` advises.
func (h *healingRun) drainAwaited() {
	w, drained := h.w, false
	for _, v := range h.survey() {
		for _, m := range v.Members {
			if h.awaited(m) {
				drained = true
				w.reached["awaited replica"]++
				w.operator.do(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: m.Store, Retired: true}}}, func() {})
			}
		}
	}
	if drained && w.expect("the stores are drained", w.meta.idle) {
		h.require(w.now+rebuildWithin, h.unhealed)
	}
}

// count records what the failures have done to a volume.
func (h *healingRun) count(v standing) {
	reached := h.w.reached
	switch {
	case v.whole:
	case v.lost:
		reached["no current replica"]++
	case v.cramped:
		reached["no room"]++
	case v.DeletedUnixNs > 0:
		reached["deleted volume"]++
	case h.onDeadHost(v):
		reached["attached on a dead host"]++
	case v.HolderHost == "" || v.Maintenance:
		reached["detached volume"]++
	case v.least == 1 && v.Replicas > 2:
		reached["guest on the last replica"]++
	}
}

func (h *healingRun) onDeadHost(v standing) bool {
	return !v.Maintenance && slices.ContainsFunc(h.w.gates, func(g *gateway) bool { return g.dead && g.host == v.HolderHost })
}

// unserved names a guest that waits although its host and its data have survived.
func (h *healingRun) unserved() string {
	w := h.w
	for _, v := range h.survey() {
		served := true
		switch {
		case v.lost:
		case v.Name == volumeName:
			a := w.operator.serving()
			served = w.operator.rolling || a != nil && v.writable() && !slices.ContainsFunc(a.client.live, func(o *op) bool { return w.now-o.at > servedWithin })
		default:
			c := w.cloned(v.Name)
			s := c.session
			served = c.guest == nil || c.guest.dead || s != nil && s.a != nil && s.a.e.State() == volume.Serving && v.writable() && w.now-s.askedAt <= servedWithin
		}
		if !served {
			return fmt.Sprintf("the guest of volume %s is not served", v.Name)
		}
	}
	return ""
}

// writable reports whether at least half of each chunk's replicas are current.
func (v standing) writable() bool { return 2*v.least >= int(v.Replicas) }

func (h *healingRun) endangered() string {
	for _, v := range h.survey() {
		if !v.lost && !v.writable() {
			return fmt.Sprintf("volume %s has too few replicas for writes", v.Name)
		}
	}
	return ""
}

func (h *healingRun) unhealed() string {
	for _, v := range h.survey() {
		if !v.lost && !v.cramped && !v.whole {
			return fmt.Sprintf("volume %s is not rebuilt", v.Name)
		}
	}
	return ""
}

// misjudged names a volume that the leader calls healthy although it is not, or the reverse.
func (h *healingRun) misjudged() string {
	m := h.w.meta
	if m.leader == nil {
		return "there is no leader"
	}
	a, err := m.leader.Assessor(m.kv, m.leader.now())
	if err != nil {
		return err.Error()
	}
	for _, v := range h.survey() {
		got := a.Health(m.kv, v.Volume)
		if (got.State == state.Healthy) != (v.whole && !v.lost && !h.onDeadHost(v)) {
			return fmt.Sprintf("the leader calls volume %s %s (%s)", v.Name, got.State, got.Reason)
		}
	}
	return ""
}
