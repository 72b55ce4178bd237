// This file assembles the console's overview and its list of volumes.

package clusterops

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Overview is the cluster's status in a size that depends on neither its volumes nor its hosts.
type Overview struct {
	_ struct{} `doc:"the cluster's status in a size that depends on neither its volumes nor its hosts"`

	Cluster       string              `json:"cluster" doc:"name of the cluster"`
	Problems      []health.Problem    `json:"problems" doc:"the worst 100 problems, one for each cause"`
	ProblemCount  int                 `json:"problemCount" doc:"number of problems"`
	Hosts         Machines            `json:"hosts" doc:"the hosts"`
	Meta          Machines            `json:"meta" doc:"the metadata nodes"`
	Volumes       Counts              `json:"volumes" doc:"the volumes"`
	Space         health.ReplicaSpace `json:"space" doc:"the space for volumes with the default number of replicas"`
	Compression   health.Savings      `json:"compression" doc:"what compression saves"`
	Trend         *history.Trend      `json:"trend,omitempty" doc:"how fast that space fills; absent during the node's first minute"`
	WithoutBackup health.Names        `json:"withoutRecentBackup" doc:"volumes without a backup by a policy in the last two days, or two of that policy's intervals"`
	AgeMs         int64               `json:"ageMs" doc:"age of the oldest information in milliseconds; above 0 only in large clusters"`
	Rebuild       *health.Work        `json:"rebuild,omitempty" doc:"the sum of all rebuilds and drains, in allocated bytes; absent if none is running"`
	Unknown       bool                `json:"unknown,omitempty" doc:"the metadata service has not replied, so the figures for hosts, volumes, space and backups mean nothing"`
}

// Machines holds the number of hosts or metadata nodes by state.
type Machines struct {
	_ struct{} `doc:"the number of hosts or metadata nodes by state"`

	All    int `json:"all" doc:"all of them"`
	Up     int `json:"up" doc:"those that are up"`
	Silent int `json:"silent" doc:"hosts that send heartbeats but do not respond"`
}

// Counts holds the number of volumes by state.
type Counts struct {
	_ struct{} `doc:"the number of volumes by state"`

	All         int    `json:"all" doc:"all volumes"`
	Attached    int    `json:"attached" doc:"those that a host serves"`
	Healthy     int    `json:"healthy" doc:"those with all their replicas"`
	Degraded    int    `json:"degraded" doc:"those with fewer in-sync replicas than configured"`
	Unavailable int    `json:"unavailable" doc:"those whose reads or writes wait or fail"`
	Logical     uint64 `json:"logicalBytes" doc:"sum of the volumes' sizes"`
}

// CountVolumes counts a cluster's volumes.
func CountVolumes(w *health.Cluster) Counts {
	n := Counts{All: len(w.Volumes), Healthy: w.Count(state.Healthy), Degraded: w.Count(state.Degraded), Unavailable: w.Count(state.Unavailable)}
	for _, v := range w.Volumes {
		if n.Logical += v.SizeBytes; v.Holder != "" {
			n.Attached++
		}
	}
	return n
}

const overviewProblems = 100

// Overview summarizes the cluster's status. If the metadata service is unavailable, it reports that as
// a problem.
func (s ClusterService) Overview(ctx context.Context, past *history.Log) (*Overview, error) {
	w, age, err := s.CachedStatus(ctx)
	if w == nil {
		return nil, err
	}
	out := overviewOf(w, past)
	out.AgeMs, out.Unknown = age.Milliseconds(), err != nil
	return out, nil
}

func overviewOf(w *health.Cluster, past *history.Log) *Overview {
	now := time.Now()
	problems := w.ByCause(now)
	out := &Overview{Cluster: w.Cluster, Problems: problems[:min(len(problems), overviewProblems)], ProblemCount: len(problems),
		Hosts: Machines{All: len(w.Hosts)}, Meta: Machines{All: len(w.Meta)}, Volumes: CountVolumes(w), Space: health.UsualSpace(w.Hosts)}
	out.Compression = health.SavingsOf(w.Hosts)
	out.Trend = past.Trend(now.Unix(), out.Space.Writable)
	for _, h := range w.Hosts {
		if h.Up {
			out.Hosts.Up++
		}
		if h.Silent {
			out.Hosts.Silent++
		}
	}
	for _, work := range w.Work {
		if work.Total {
			out.Rebuild = &work
		}
	}
	for _, m := range w.Meta {
		if m.State != "unreachable" {
			out.Meta.Up++
		}
	}
	for _, v := range w.Volumes {
		if _, recent := w.Protection.LastBackup(v.ID); !recent && !v.NoUserData {
			out.WithoutBackup.Add(v.Name)
		}
	}
	return out
}

// VolumeRow is what a table shows of a volume.
type VolumeRow struct {
	_ struct{} `doc:"a volume in brief"`

	ID           uint64            `json:"id" doc:"ID, which is never reused"`
	Name         string            `json:"name" doc:"name"`
	Health       string            `json:"health" enum:"healthy,degraded,unavailable,unknown" doc:"whether the volume is usable and has all its replicas"`
	HealthReason string            `json:"healthReason,omitempty" doc:"why it is not healthy"`
	SizeBytes    uint64            `json:"sizeBytes" doc:"size in bytes"`
	Allocated    uint64            `json:"allocatedBytes" doc:"size of the allocated chunks, counting one replica"`
	Replicas     uint32            `json:"replicas" doc:"number of replicas"`
	Holder       string            `json:"attachedOn,omitempty" doc:"host that serves the volume; absent if it is detached"`
	Tenant       string            `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Tags         map[string]string `json:"tags,omitempty" doc:"tags, as names and values"`
	LastBackup   string            `json:"lastBackup,omitempty" doc:"time of its newest good backup by a policy"`
	BackupDue    bool              `json:"backupDue,omitempty" doc:"whether it holds user data and has no recent backup by a policy"`
}

// VolumeRows lists all volumes briefly, with their last backups.
func (s ClusterService) VolumeRows(ctx context.Context) ([]VolumeRow, error) {
	protection, err := backupops.Policies(s.Session).ForStatus(ctx)
	if err != nil {
		return nil, err
	}
	rows := []VolumeRow{}
	err = volumeops.Volumes(s.Session).Each(ctx, volumeops.AssessedVolumes(), func(v *pb.Volume) error {
		last, recent := protection.LastBackup(v.Id)
		row := VolumeRow{ID: v.Id, Name: v.Name, Health: v.Health.State, HealthReason: v.Health.Reason, SizeBytes: v.SizeBytes, Allocated: min(state.AllocatedBytes(v), v.SizeBytes),
			Replicas: v.Replicas, Tenant: v.Tenant, Tags: v.Tags, LastBackup: last, BackupDue: !recent && policy.HoldsUserData(v)}
		if !volumeops.IsDetached(v) {
			row.Holder = v.HolderHost
		}
		rows = append(rows, row)
		return nil
	})
	return rows, err
}
