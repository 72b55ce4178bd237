// This file defines standbys as `-o json` prints them.

package health

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// Standby is a volume or VM that also exists in another cluster.
type Standby struct {
	ID          string    `json:"id"`   // the same in all clusters
	Kind        string    `json:"kind"` // vm, volume
	Name        string    `json:"name"`
	Tenant      string    `json:"tenant,omitempty"`
	State       string    `json:"state"` // see package meta/policy
	Generation  uint64    `json:"generation"`
	Policy      string    `json:"policy,omitempty"`
	Source      string    `json:"sourceCluster,omitempty"`
	Backup      string    `json:"backup,omitempty"` // that Point equals
	Point       *PointAge `json:"point,omitempty"`  // with the time of the source's snapshot
	Overdue     bool      `json:"overdue"`
	Task        uint64    `json:"task,omitempty"`
	Problem     string    `json:"problem,omitempty"`
	Successor   string    `json:"successor,omitempty"`
	Rival       string    `json:"rivalCluster,omitempty"`
	Unprotected bool      `json:"unprotected"`
	Omitted     string    `json:"omitted,omitempty"` // settings that were not taken from the source
}

// Label names the standby in a message or a table.
func (s Standby) Label() string { return Subject{Kind: s.Kind, Name: s.Name}.Label() }

// ViewStandbys converts standbys, and sorts them: VMs first, and then by name.
func ViewStandbys(all []*pb.StandbyStatus) []Standby {
	out := []Standby{}
	for _, st := range all {
		s := st.Standby
		out = append(out, Standby{ID: s.Id, Kind: map[bool]string{false: "volume", true: "vm"}[s.Vm], Name: s.Name, Tenant: st.Tenant, State: st.State,
			Generation: s.Generation, Policy: s.Policy, Source: cmp.Or(s.Applied, s.Newest).GetCluster(), Backup: s.Applied.GetBackup(), Point: viewAge(st.Point),
			Overdue: st.Overdue, Task: s.Task, Problem: st.Problem, Successor: s.Successor, Rival: s.Rival.GetCluster(), Unprotected: st.Unprotected, Omitted: s.Omitted})
	}
	slices.SortStableFunc(out, func(a, b Standby) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) })
	return out
}
