package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// This file enforces physical quotas on the bytes that are actually stored. The state counts chunks
// (meta/state/space_accounting.go), but a chunk may hold a block many times, once for each snapshot
// after which it was overwritten. The leader therefore polls the hosts for their stores' usage, and
// refuses new chunks and snapshots to a tenant that is over its physical quota. The check runs
// before the log, so nodes need not agree on what the hosts reported.

const (
	liveEvery = 10 * time.Second // polling interval, while any tenant has a physical quota
	liveWait  = 3 * time.Second  // timeout for a host's reply
)

// storedUsage is the leader's view of the bytes that volumes store.
type storedUsage struct {
	said map[string][]*pb.VolumeUsage      // latest report by host; used only by measureLive
	over atomic.Pointer[map[string]error]  // tenants over their quotas; nil: none
	used atomic.Pointer[map[string]uint64] // bytes by tenant; nil: not measured
}

// releasesAtOnce bounds the deferred merges that one measurement ends.
const releasesAtOnce = 16

// measureLive finds the tenants that are over their physical quotas, and ends their deferred merges.
func (s *Server) measureLive(_ *leader.Term, now time.Duration) error {
	t, err := s.serving()
	if err != nil {
		return nil // left to the next leader
	}
	quotas, hosts := map[string]uint64{}, []*pb.HostState(nil)
	err = s.fsm.read(func(kv state.KV) {
		for _, x := range state.Tenants(kv) {
			if x.PhysicalQuotaBytes > 0 {
				quotas[x.Name] = x.PhysicalQuotaBytes
			}
		}
		if len(quotas) > 0 {
			hosts = t.Hosts(kv, now)
		}
	})
	if err != nil || len(quotas) == 0 {
		t.live.over.Store(nil)
		t.live.used.Store(nil)
		return err
	}
	silent := s.askLive(&t.live, hosts)
	used, deferring := map[string]uint64{}, map[string][]uint64{}
	err = s.fsm.read(func(kv state.KV) {
		tenants := map[uint64]string{}
		for _, said := range t.live.said {
			for _, u := range said {
				tenant, known := tenants[u.VolumeId]
				if !known {
					v := state.VolumeByID(kv, u.VolumeId)
					if tenant = v.GetTenant(); v != nil && state.DefersMerge(v) {
						deferring[tenant] = append(deferring[tenant], v.Id)
					}
					tenants[u.VolumeId] = tenant
				}
				used[tenant] += u.LiveBytes
			}
		}
	})
	if err != nil {
		return err
	}
	over := map[string]error{}
	var release []uint64
	for tenant, quota := range quotas {
		if n := used[tenant]; n > quota {
			release = append(release, deferring[tenant]...)
			over[tenant] = reason.Errorf(&pb.Reason{Code: pb.Reason_QUOTA, Tenant: tenant},
				status.NoSpace, "tenant %s uses %s including replicas and snapshots, over its quota of %s: remove snapshots or "+
					"volumes, or raise the quota with `cairn tenant set`", tenant, ids.FormatSize(n), ids.FormatSize(quota))
		}
	}
	t.live.over.Store(&over)
	t.live.used.Store(&used)
	if len(release) > 0 {
		err = s.propose(&pb.Housekeeping{ReleaseLayers: release[:min(len(release), releasesAtOnce)]})
	}
	return errors.Join(err, silent)
}

// askLive polls all hosts that are up. For a host that does not respond, it keeps the previous
// report.
func (s *Server) askLive(l *storedUsage, hosts []*pb.HostState) error {
	ctx, cancel := context.WithTimeout(s.ctx, liveWait)
	defer cancel()
	var wg sync.WaitGroup
	said, errs := make([][]*pb.VolumeUsage, len(hosts)), make([]error, len(hosts))
	for i, h := range hosts {
		said[i] = l.said[h.Host.Name]
		if !h.Up {
			continue
		}
		wg.Go(func() {
			conn, err := s.dialTo(h.Host.ControlAddr, keyring.HostName(h.Host.Name))
			if err == nil {
				var rep *pb.HostStatusReply
				if rep, err = pb.NewHostControlClient(conn).HostStatus(ctx, &pb.HostStatusRequest{}); err == nil {
					said[i] = rep.Volumes
				}
			}
			if err != nil {
				errs[i] = fmt.Errorf("host %s: %w", h.Host.Name, err)
			}
		})
	}
	wg.Wait()
	l.said = map[string][]*pb.VolumeUsage{}
	for i, h := range hosts {
		l.said[h.Host.Name] = said[i]
	}
	return errors.Join(errs...)
}

// checkLive refuses an allocation or snapshot for a tenant that is over its quota. The snapshot of an
// export is exempt. The naming of a snapshot is checked too, because it may claim another owner.
func (s *Server) checkLive(t *term, cmd *pb.Command) (err error) {
	over := t.live.over.Load()
	if over == nil || len(*over) == 0 {
		return nil
	}
	var volumes []uint64
	if id, _ := state.ChunksWanted(cmd); id != 0 {
		volumes = append(volumes, id)
	}
	if op := cmd.GetPrepareSnapshot(); op != nil && op.GetOwner() != state.OwnerExport {
		volumes = append(volumes, op.VolumeId)
	}
	if op := cmp.Or(cmd.GetNameSnapshots(), cmd.GetSnapshotVm().GetSnapshots()); !op.GetGiveUp() && op.GetOwner() != state.OwnerExport {
		for _, cut := range op.GetCuts() {
			volumes = append(volumes, cut.GetVolumeId())
		}
	}
	if len(volumes) == 0 {
		return nil
	}
	bad := s.fsm.read(func(kv state.KV) {
		for _, id := range volumes {
			err = cmp.Or(err, (*over)[state.VolumeByID(kv, id).GetTenant()])
		}
	})
	return cmp.Or(bad, err)
}

// tenants returns the tenants for a reply, with the figures that the state does not store.
func (t *term) tenants(kv state.KV) []*pb.Tenant {
	all := state.Tenants(kv)
	state.CountVMs(kv, all)
	if used := t.live.used.Load(); used != nil {
		for _, x := range all {
			x.StoredBytes = new((*used)[x.Name])
		}
	}
	return all
}
