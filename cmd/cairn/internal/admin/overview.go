// This file assembles the console's overview and its list of volumes.

package admin

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Overview is the cluster's status in a size that depends on neither its volumes nor its hosts.
type Overview struct {
	Cluster       string              `json:"cluster"`
	Problems      []health.Problem    `json:"problems"`
	ProblemCount  int                 `json:"problemCount"`
	Hosts         Machines            `json:"hosts"`
	Meta          Machines            `json:"meta"`
	Volumes       Counts              `json:"volumes"`
	Space         health.ReplicaSpace `json:"space"`
	Trend         *history.Trend      `json:"trend,omitempty"`
	WithoutBackup health.Names        `json:"withoutRecentBackup"`
	AgeMs         int64               `json:"ageMs"`
	Rebuild       *health.Work        `json:"rebuild,omitempty"`
	Unknown       bool                `json:"unknown,omitempty"`
}

// Machines holds the number of hosts or metadata nodes by state.
type Machines struct {
	All    int `json:"all"`
	Up     int `json:"up"`
	Silent int `json:"silent"`
}

// Counts holds the number of volumes by state.
type Counts struct {
	All         int    `json:"all"`
	Attached    int    `json:"attached"`
	Healthy     int    `json:"healthy"`
	Degraded    int    `json:"degraded"`
	Unavailable int    `json:"unavailable"`
	Logical     uint64 `json:"logicalBytes"`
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
	ID           uint64            `json:"id"`
	Name         string            `json:"name"`
	Health       string            `json:"health"`
	HealthReason string            `json:"healthReason,omitempty"`
	SizeBytes    uint64            `json:"sizeBytes"`
	Allocated    uint64            `json:"allocatedBytes"`
	Replicas     uint32            `json:"replicas"`
	Holder       string            `json:"attachedOn,omitempty"`
	Tenant       string            `json:"tenant,omitempty"`
	Tags         map[string]string `json:"tags,omitempty"`
	LastBackup   string            `json:"lastBackup,omitempty"`
	BackupDue    bool              `json:"backupDue,omitempty"`
}

// Rows lists all volumes briefly, with their last backups.
func (s VolumeService) Rows(ctx context.Context) ([]VolumeRow, error) {
	protection, err := s.Policies().forStatus(ctx)
	if err != nil {
		return nil, err
	}
	rows := []VolumeRow{}
	err = s.Each(ctx, AssessedVolumes(), func(v *pb.Volume) error {
		last, recent := protection.LastBackup(v.Id)
		row := VolumeRow{ID: v.Id, Name: v.Name, Health: v.Health.State, HealthReason: v.Health.Reason, SizeBytes: v.SizeBytes, Allocated: min(state.AllocatedBytes(v), v.SizeBytes),
			Replicas: v.Replicas, Tenant: v.Tenant, Tags: v.Tags, LastBackup: last, BackupDue: !recent && policy.HoldsUserData(v)}
		if !isDetached(v) {
			row.Holder = v.HolderHost
		}
		rows = append(rows, row)
		return nil
	})
	return rows, err
}
