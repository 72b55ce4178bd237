// This file describes what stops working without a host or a machine.

package health

import (
	"encoding/hex"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/proto/pb"
)

// Without describes the effect of losing a host on one volume.
type Without struct {
	_ struct{} `doc:"what a volume would have left without a host"`

	Volume     string `json:"volume" doc:"name of the volume"`
	Left       int    `json:"copiesLeft" doc:"the fewest in-sync replicas that any of its chunks would have"` // the minimum over its chunks and those of its ancestors
	Served     bool   `json:"attachedThere" doc:"whether that host serves it"`
	Stops      string `json:"stops,omitempty" doc:"the requests that would wait, writes or all; absent if none would"`
	QuorumLost bool   `json:"quorumLost,omitempty" doc:"whether the metadata quorum would be lost"`

	StrandedVM     string `json:"strandedVm,omitempty" doc:"its VM, if that would find no other host"`
	StrandedReason string `json:"strandedReason,omitempty" doc:"why no host fits that VM"`
}

// WithoutHost describes a volume whose risk without a host is r, and reports whether it involves that host.
func WithoutHost(host string, v *pb.Volume, r risk.Risk, noQuorum bool) (_ Without, affected bool) {
	w := Without{Volume: v.Name, Left: r.Left, Served: v.HolderHost == host, QuorumLost: noQuorum}
	here := slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.Host == host })
	switch {
	case r.Left == 0:
		w.Stops = "all"
	case r.Needed > 0, noQuorum && here: // excluding a replica needs the quorum
		w.Stops = "writes"
	}
	return w, here || w.Served || r.Effect != risk.Unaffected
}

// Outage is what stops working while a machine is down.
type Outage struct {
	NoQuorum               bool
	unreadable, unwritable []string
}

// Add notes the effect on a volume.
func (o *Outage) Add(v *pb.Volume, r risk.Risk) {
	switch r.Effect {
	case risk.ReadsStop:
		o.unreadable = append(o.unreadable, v.Name)
	case risk.WritesStop:
		o.unwritable = append(o.unwritable, v.Name)
	}
}

// String returns "" if nothing stops.
func (o Outage) String() string {
	var parts []string
	if o.NoQuorum {
		parts = append(parts, "the metadata service has no quorum")
	}
	if len(o.unreadable) > 0 {
		parts = append(parts, "these volumes have no other replica: "+units.Some(o.unreadable))
	}
	if len(o.unwritable) > 0 {
		parts = append(parts, "these volumes have too few replicas to accept writes: "+units.Some(o.unwritable))
	}
	return strings.Join(parts, "; ")
}

// QuorumNeeds reports whether the quorum depends on a host's machine while those of the hosts in away are down.
func (w *Cluster) QuorumNeeds(host string, away []string) bool {
	if len(w.Meta) == 1 && len(w.Hosts) > 1 && len(w.Machines()) == 1 { // the node belongs to none of the hosts
		return false
	}
	return w.losesQuorum(func(n MetaNode) bool { return w.hostOf(n).Name == host },
		w.nodeDown(away))
}

func (w *Cluster) nodeDown(away []string) func(MetaNode) bool {
	return func(n MetaNode) bool {
		return !n.Leader && n.State != "follower" || slices.Contains(away, w.hostOf(n).Name)
	}
}

// QuorumDoubt returns a warning if the quorum may depend on a host's machine, or "". A metadata node
// that shares no address with a host may have its own machine, or just another address. Only a
// tiebreaker is known to have its own.
func (w *Cluster) QuorumDoubt(host string, away []string) string {
	hasNode := func(host string) bool {
		return slices.ContainsFunc(w.Meta, func(n MetaNode) bool { return w.hostOf(n).Name == host })
	}
	var unknown []string
	for _, m := range w.Machines() {
		for _, n := range m.Meta {
			if len(m.Hosts) == 0 && n.Role == "voter" && !n.Tiebreaker && !w.nodeDown(nil)(n) {
				unknown = append(unknown, n.Name)
			}
		}
	}
	suspects := slices.DeleteFunc(append([]string{host}, away...), hasNode)
	worst := unknown[:min(len(unknown), len(suspects))] // one on each machine
	if len(worst) == 0 {
		return ""
	}
	stops := func(n MetaNode) bool { return w.hostOf(n).Name == host || !hasNode(host) && n.Name == worst[0] }
	down := func(n MetaNode) bool { return w.nodeDown(away)(n) || !stops(n) && slices.Contains(worst, n.Name) }
	if !w.losesQuorum(stops, down) {
		return ""
	}
	return "the quorum may be lost, because metadata nodes whose addresses match no host (" + units.Some(unknown) + ") may share a machine with " + units.Some(suspects)
}

// QuorumIsRedundant reports whether there are enough voters to do without one when all work.
func (w *Cluster) QuorumIsRedundant() bool { return countVoters(w.Meta) >= 3 }

// QuorumNeedsMachine reports whether the quorum depends on a machine even if all others work.
func (w *Cluster) QuorumNeedsMachine(m Machine) bool {
	return w.losesQuorum(func(n MetaNode) bool {
		return slices.ContainsFunc(m.Meta, func(o MetaNode) bool { return o.Name == n.Name })
	},
		func(MetaNode) bool { return false })
}

func (w *Cluster) losesQuorum(stops, down func(MetaNode) bool) bool {
	left, affected := 0, false
	for _, n := range w.Meta {
		switch {
		case n.Role != "voter" || down(n):
		case stops(n):
			affected = true
		default:
			left++
		}
	}
	return affected && left <= countVoters(w.Meta)/2
}

// ShortWithout retires the stores with the given 16-byte IDs in w, and then is like Short.
func (w *Cluster) ShortWithout(stores map[string]bool) (names []string, in string) {
	for _, h := range w.Hosts {
		for i, s := range h.Stores {
			id, _ := hex.DecodeString(s.ID) // ViewHost has encoded it
			h.Stores[i].Retired = s.Retired || stores[string(id)]
		}
	}
	return w.Short()
}
