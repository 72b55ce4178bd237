// This file defines the cluster-wide read-only operations.

package api

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/proto/pb"
)

var clusterOps = []op{
	get("/status", "status", "Show the cluster's status and its problems", seeCluster, fixedCommand[none]("status", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (*health.Cluster, error) {
			return clusterops.Cluster(s).Status(ctx)
		}),
	get("/summary", "summary", "Show the cluster's status with volume counts instead of the volume list", seeCluster, fixedCommand[none]("status"), summary),
	get("/overview", "overview", "Show the cluster's problems by cause, its space with the trend, and the volumes without a recent backup", seeCluster, fixedCommand[overviewRequest]("status"), overview),
	get("/df", "df", "Show space usage", seeCluster, fixedCommand[none]("df", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (*clusterops.Pool, error) {
			return clusterops.Cluster(s).Pool(ctx)
		}),
	get("/events", "events", "List the event log", []rpc{queryRPC(&pb.QueryRequest_Events{Events: &pb.Events{}})},
		withFlags[clusterops.ListEvents]("events -o json"), call(clusterops.Cluster, clusterops.ClusterService.ListEvents)),
	get("/heat", "heat", "List the most active chunks, of the most active volumes or of one volume", []rpc{queryRPC(&pb.QueryRequest_Place{Place: &pb.PlaceQuestion{}})},
		withFlags[ofVolume]("top --chunks {Volume} -o json"),
		func(ctx context.Context, s *admin.Session, in ofVolume) (*volumeops.Heat, error) {
			return volumeops.Volumes(s).Heat(ctx, in.Volume)
		}),
	get("/incidents", "incidents", "List host outages and the events that followed them", seeCluster, fixedCommand[none]("events", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]clusterops.Incident, error) {
			return clusterops.Cluster(s).Incidents(ctx)
		}),
}

// Summary is the cluster's status in a size that does not depend on the number of volumes.
type Summary struct {
	_ struct{} `doc:"the cluster's status without the list of volumes"`

	Cluster  string            `json:"cluster" doc:"name of the cluster"`
	Problems []string          `json:"problems" doc:"one sentence for each problem"`
	Evidence []health.Finding  `json:"evidence" doc:"the findings, worst first, including informational ones"`
	Meta     []health.MetaNode `json:"meta" doc:"the metadata nodes"`
	Hosts    []health.Host     `json:"hosts" doc:"the hosts"`
	Volumes  clusterops.Counts `json:"volumes" doc:"the volumes"`
	Space    health.Space      `json:"space" doc:"the space"`
	AgeMs    int64             `json:"ageMs" doc:"age of the hosts' reports in milliseconds; above 0 only in large clusters"`
}

type overviewRequest struct {
	Sampled bool `json:"-" query:"sampled" doc:"in a large cluster, return the node's last sample at once; ageMs is its age"`

	past    *history.Log                `json:"-"`
	sampler *clusterops.OverviewSampler `json:"-"`
}

func (in *overviewRequest) configure(s *Server) error {
	in.past, in.sampler = s.rates, &s.overview
	return nil
}

func overview(ctx context.Context, s *admin.Session, in overviewRequest) (*clusterops.Overview, error) {
	if sample := in.sampler.Recent(); in.Sampled && sample != nil {
		return sample, nil
	}
	return clusterops.Cluster(s).Overview(ctx, in.past)
}

func summary(ctx context.Context, s *admin.Session, _ none) (*Summary, error) {
	w, age, err := clusterops.Cluster(s).CachedStatus(ctx)
	if w == nil {
		return nil, err
	}
	out := &Summary{Cluster: w.Cluster, Problems: w.Problems, Evidence: w.Evidence, Meta: w.Meta, Hosts: w.Hosts, Space: health.SpaceOf(w.Hosts), AgeMs: age.Milliseconds()}
	out.Volumes = clusterops.CountVolumes(w)
	return out, nil // if the metadata service is unavailable, the summary reports that as a problem
}
