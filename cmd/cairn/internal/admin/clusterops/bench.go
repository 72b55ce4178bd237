// This file starts `cairn bench cluster`, which measures the disks, links and volumes of an installed cluster.

package clusterops

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// A task owns at most 256 volumes, and its result has at most 64 KiB.
	maxBenchHosts  = 16
	maxBenchStores = 192

	maxBenchEach = time.Minute
	benchRoom    = 512 << 20 // a store with less free space is left to guests
)

// BenchCluster selects what to measure.
type BenchCluster struct {
	request.Acts

	Hosts  []string `json:"hosts,omitempty" flag:"host,list" doc:"hosts to measure (default: all)"`
	EachMs uint64   `json:"eachMs,omitempty" flag:"each,ms" default:"1s" doc:"duration of the measurement of each latency and each rate"`
}

// Validate refuses a duration that is out of range.
func (r BenchCluster) Validate() error {
	if r.EachMs == 0 || r.EachMs > uint64(maxBenchEach.Milliseconds()) {
		return status.Errorf(status.Invalid, "--each must be between 1ms and 1m")
	}
	return nil
}

// Bench measures the cluster with scratch volumes, and judges the figures. A task owns those volumes, so the
// cluster removes them however the command ends.
func (s ClusterService) Bench(ctx context.Context, r BenchCluster) (*BenchReport, error) {
	if err := r.Validate(); err != nil {
		return nil, err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.checkCanBench(ctx, hosts); err != nil {
		return nil, err
	}
	plan, skipped, err := planBench(r, hosts)
	if err != nil {
		return nil, err
	}
	tasks := admin.Tasks(s.Session)
	task, err := tasks.Start(ctx, admin.TaskSpec{Kind: leader.BenchKind, Arguments: plan, Join: true, Summary: "measure " + units.Count(len(plan.Hosts), "host"),
		Scope: &pb.TaskScope{Creates: true, Locks: []string{leader.BenchKind}}})
	if err != nil {
		return nil, err
	}
	report := &BenchReport{partial: len(plan.Hosts) < len(hosts)}
	if err := tasks.Follow(ctx, task, report); err != nil {
		return nil, err
	}
	network, err := Routing(s.Session).Show(ctx)
	if err != nil {
		return nil, err
	}
	report.describe(hosts, network)
	report.judge()
	report.note(benchNetwork, network.Problems...)
	report.note(benchSkipped, skipped...)
	return report, nil
}

// checkCanBench asks every host that is up, because any of them may get the task.
func (s ClusterService) checkCanBench(ctx context.Context, hosts []*pb.HostState) error {
	ctx, cancel := context.WithTimeout(ctx, admin.ShortWait)
	defer cancel()
	var older []string
	for _, h := range hosts {
		if !h.Up {
			continue
		}
		_, err := metaclient.CallHost(ctx, s.Meta, h.Host, pb.HostControlClient.MeasureVolume, &pb.MeasureVolumeRequest{})
		if status.Of(err) == status.Unsupported {
			older = append(older, h.Host.Name)
		} else if err != nil {
			return err
		}
	}
	if len(older) > 0 {
		return status.Errorf(status.Unsupported, "`cairn bench cluster` needs release 1.3.0 on every host: upgrade %s with `cairn upgrade`", units.Some(older))
	}
	return nil
}

// planBench chooses the hosts and stores to measure, and says why it leaves out others.
func planBench(r BenchCluster, hosts []*pb.HostState) (plan benchPlan, skipped []string, err error) {
	for _, name := range r.Hosts {
		if !slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name == name }) {
			return plan, nil, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists the hosts", name)
		}
	}
	plan.EachMs = r.EachMs
	stores := 0
	for _, h := range hosts {
		if len(r.Hosts) > 0 && !slices.Contains(r.Hosts, h.Host.Name) {
			continue
		}
		if !h.Up || h.Host.Drained || state.Away(h.Host) {
			skipped = append(skipped, fmt.Sprintf("host %s was not measured: it is down, drained or in maintenance", h.Host.Name))
			continue
		}
		host := benchHost{Name: h.Host.Name}
		for _, st := range h.Stores {
			if why := whyNotBench(st); why != "" {
				skipped = append(skipped, fmt.Sprintf("store %.4x of %s was not measured: %s", st.Store.Id, host.Name, why))
			} else {
				host.Stores = append(host.Stores, hex.EncodeToString(st.Store.Id))
			}
		}
		plan.Hosts, stores = append(plan.Hosts, host), stores+len(host.Stores)
	}
	switch {
	case stores == 0:
		err = status.Errorf(status.Unavailable, "there is no store to measure: its host must be in service, and it must be up and have %s free; see `cairn store ls`", ids.FormatSize(benchRoom))
	case len(plan.Hosts) > maxBenchHosts || stores > maxBenchStores:
		err = status.Errorf(status.TooBig, "one run measures at most %d hosts and %d stores: select some hosts with --host", maxBenchHosts, maxBenchStores)
	}
	return plan, skipped, err
}

func whyNotBench(st *pb.StoreState) string {
	switch {
	case !st.Up:
		return "it is down"
	case st.Store.Retired:
		return "it is drained"
	case st.Usage != nil && st.Usage.RoomBytes != nil && *st.Usage.RoomBytes < benchRoom:
		return fmt.Sprintf("it has less than %s free", ids.FormatSize(benchRoom))
	}
	return ""
}
