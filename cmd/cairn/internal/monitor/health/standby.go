// This file defines standbys as `-o json` prints them.

package health

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/proto/pb"
)

// Standby is a volume or VM that also exists in another cluster.
type Standby struct {
	_ struct{} `doc:"a volume or VM that also exists in another cluster"`

	ID          string    `json:"id" doc:"ID that is the same in all clusters"`
	Kind        string    `json:"kind" enum:"vm,volume" doc:"what it is"`
	Name        string    `json:"name" doc:"name"`
	Tenant      string    `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	State       string    `json:"state" enum:"pending,following,ready,deleted,unfollowed,demoting,demoted,active,split-brain" doc:"its role in this cluster"` // see package meta/policy
	Generation  uint64    `json:"generation" doc:"number that each promotion raises"`
	Policy      string    `json:"policy,omitempty" doc:"the policy that updates it"`
	Source      string    `json:"sourceCluster,omitempty" doc:"ID of the cluster that its data comes from"`
	Backup      string    `json:"backup,omitempty" doc:"ID of the backup that its last complete point equals"`
	Point       *PointAge `json:"point,omitempty" doc:"its last complete point, with the time of the source's snapshot"`
	Overdue     bool      `json:"overdue" doc:"whether its data is more than two intervals old"`
	Task        uint64    `json:"task,omitempty" doc:"ID of the task that is working on it"`
	Problem     string    `json:"problem,omitempty" doc:"why it is not being updated"`
	Successor   string    `json:"successor,omitempty" doc:"ID of the cluster to which it was demoted"`
	Rival       string    `json:"rivalCluster,omitempty" doc:"ID of the other cluster of a split brain"`
	Unprotected bool      `json:"unprotected" doc:"whether it is active and no policy backs it up"`
	Omitted     string    `json:"omitted,omitempty" doc:"the VM's settings and disks that were not taken from the source"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// Settings returns what its ETag covers. Updates from the source do not change that.
func (s Standby) Settings() any {
	return []any{s.ID, s.Kind, s.Name, s.Tenant, s.Generation, s.Policy, s.Successor, s.Rival}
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
		w := &out[len(out)-1]
		w.ETag, _ = etag.Hash(w.Settings()) // they hold nothing that JSON lacks
	}
	slices.SortStableFunc(out, func(a, b Standby) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) })
	return out
}
