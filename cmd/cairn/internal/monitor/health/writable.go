// This file computes how much data fits into the cluster at each replica count.

package health

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// Space is what the stores that are up and not retired can hold.
type Space struct {
	_ struct{} `doc:"the cluster's space"`

	Raw        uint64         `json:"rawBytes" doc:"size of the stores on their disks"`
	Usable     uint64         `json:"usableBytes" doc:"what the stores take in all, counting every replica"`
	ByReplicas []ReplicaSpace `json:"byReplicas" doc:"the space for each number of replicas, from 1 to at most 5"` // from 1 replica up to the number of hosts with stores, at most 5

	Compression Savings `json:"compression" doc:"what compression does for these stores"`
}

// Savings is the effect of compression on the stores that are up and not retired.
type Savings struct {
	_ struct{} `doc:"the effect of compression, counting every replica"`

	Ratio   float64 `json:"ratio" doc:"stored bytes divided by the space that they occupy; 1 if nothing is compressed"`
	Saved   uint64  `json:"savedBytes" doc:"space that compression saves"`
	Missing uint64  `json:"missingBytes" doc:"space that the stores would lack if nothing compressed"`
}

// SavingsOf returns the effect of compression on these hosts.
func SavingsOf(hosts []Host) (out Savings) {
	var occupied uint64
	for _, h := range hosts {
		for _, s := range h.Stores {
			if s.takesData() {
				occupied, out.Saved, out.Missing = occupied+s.occupied(), out.Saved+s.Saved, out.Missing+s.Missing
			}
		}
	}
	out.Ratio = math.Round(100+100*float64(out.Saved)/float64(max(occupied, 1))) / 100
	return out
}

// ReplicaSpace is the space for volumes with one replica count, as their users count it.
type ReplicaSpace struct {
	_ struct{} `doc:"the space for volumes with a number of replicas"`

	Replicas  int      `json:"replicas" doc:"number of replicas"`
	Effective uint64   `json:"effectiveBytes" doc:"data that would fit if the stores were empty"`
	Writable  uint64   `json:"writableBytes" doc:"new data that still fits"`
	LimitedBy []string `json:"limitedBy" doc:"hosts that would be full first; empty if all would"` // hosts that are full then, fullest first; empty if all are
	Degraded  bool     `json:"degraded" doc:"whether too few hosts are up for all replicas"`       // too few hosts are up, so new data gets fewer replicas
}

const listedReplicas = 5

// SpaceOf returns the space on these hosts, for volumes whose failure domain is the host.
func SpaceOf(hosts []Host) Space {
	out := Space{ByReplicas: []ReplicaSpace{}, Compression: SavingsOf(hosts)}
	for _, h := range withinFileSystems(hosts) {
		for _, s := range h.Stores {
			if s.takesData() {
				out.Raw, out.Usable = out.Raw+s.rawBytes(), out.Usable+s.usableBytes()
			}
		}
	}
	for n := range min(len(usableByDomain(hosts, "")), listedReplicas) {
		out.ByReplicas = append(out.ByReplicas, SpaceAt(hosts, n+1, ""))
	}
	return out
}

// usualReplicas is the default number of replicas in a cluster with enough hosts.
const usualReplicas = 3

// UsualSpace returns the space for volumes with the default number of replicas.
func UsualSpace(hosts []Host) ReplicaSpace {
	return SpaceAt(hosts, max(1, min(len(usableByDomain(hosts, "")), usualReplicas)), "")
}

// SpaceAt returns the space for volumes with these replicas and this kind of failure domain.
func SpaceAt(hosts []Host, replicas int, domain string) ReplicaSpace {
	hosts = withinFileSystems(hosts)
	usable, room := map[string]uint64{}, map[string]uint64{}
	for _, drained := range []bool{false, true} { // as in placement, drained hosts are the last resort
		for _, h := range hosts {
			for _, s := range h.Stores {
				if h.Drained == drained && s.takesData() {
					left, _ := s.left()
					if s.tableFull {
						left = 0 // the figure must also hold for a new volume
					}
					usable[h.domain(domain)] += s.usableBytes()
					room[h.domain(domain)] += min(left, s.usableBytes())
				}
			}
		}
		if len(room) >= replicas {
			break
		}
	}
	out := ReplicaSpace{Replicas: replicas, Degraded: len(room) < replicas}
	out.Effective, _ = spread(usable, replicas)
	out.Writable, out.LimitedBy = spread(room, replicas)
	return out
}

// Holds returns how much data the empty cluster would hold with all its stores up, and the failure
// domains that limit it. Thin stores count with their full size.
func Holds(hosts []Host, replicas int, domain string) (bytes uint64, limitedBy []string) {
	return spread(usableByDomain(hosts, domain), replicas)
}

func usableByDomain(hosts []Host, domain string) map[string]uint64 {
	usable := map[string]uint64{}
	for _, h := range hosts {
		for _, s := range h.Stores {
			if !s.Retired {
				usable[h.domain(domain)] += s.usableBytes()
			}
		}
	}
	return usable
}

// spread returns how much data fits if each replica needs a domain of its own, and which domains are
// full then, unless all are. A domain with more than an even share of the space takes one replica of
// everything, so the other replicas must fit into the other domains.
func spread(space map[string]uint64, replicas int) (bytes uint64, full []string) {
	names := slices.SortedFunc(maps.Keys(space), func(a, b string) int { return cmp.Or(cmp.Compare(space[a], space[b]), cmp.Compare(a, b)) })
	var total uint64
	for _, n := range space {
		total += n
	}
	left := uint64(max(min(replicas, len(names)), 1))
	for full = []string{}; left > 1 && space[names[len(names)-1]] > total/left; left-- {
		total -= space[names[len(names)-1]]
		names = names[:len(names)-1]
		full = names
	}
	return total / left, full
}

// Limit names what limits the writable space, for a table.
func (r ReplicaSpace) Limit() string {
	text := "all hosts"
	if len(r.LimitedBy) > 0 {
		text = units.Some(r.LimitedBy)
	}
	if r.Degraded {
		text += " (too few hosts are up for all replicas)"
	}
	return text
}

func (s Store) takesData() bool { return !s.Retired && s.works() }

// rawBytes and usableBytes are estimated from the capacity if the host has not reported them.
func (s Store) rawBytes() uint64    { return cmp.Or(s.raw, s.Capacity/93*128) }
func (s Store) usableBytes() uint64 { return cmp.Or(s.usable, s.Capacity-s.Capacity/20) - s.lacking }
