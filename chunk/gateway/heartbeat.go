// This file implements the host's heartbeat, which renews all leases and receives work from the
// metadata leader.

package gateway

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	renewTimeout  = 2 * time.Second // per renewal; the next one follows at once
	renewBackoffs = 3               // how often the timeout doubles while renewals time out
	renewals      = 4               // renewals per lease period, so that reads continue if some are lost

	// releaseTimeout bounds the release of the leases at shutdown. It outlasts an election. Without a
	// quorum, as when all machines shut down, the leases are left to expire.
	releaseTimeout = 5 * time.Second
)

// RenewNow triggers a heartbeat ahead of schedule.
func (g *Gateway) RenewNow() {
	select {
	case g.kick <- struct{}{}:
	default:
	}
}

// renewLoop sends the host's heartbeats. One call renews all leases.
func (g *Gateway) renewLoop() {
	every := g.cfg.Renew
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		lease, err := g.renew()
		if err != nil && g.ctx.Err() == nil {
			g.log.Warn("cannot renew leases", "err", err)
		}
		if next := renewEvery(g.cfg.Renew, lease); err == nil && next != every {
			every = next
			t.Reset(every)
		}
		select {
		case <-g.ctx.Done():
			return
		case <-t.C:
		case <-g.kick:
		}
	}
}

// renewEvery returns the renewal interval for a lease duration.
func renewEvery(most, lease time.Duration) time.Duration {
	return min(most, max(lease/renewals, tickEvery))
}

// renew renews all leases and returns their duration. Leases are counted from before the request
// was sent, so however late the reply arrives, metadata admits no other writer before they end.
func (g *Gateway) renew() (lease time.Duration, err error) {
	g.survivors.retrySave()
	req := &pb.RenewRequest{Host: g.cfg.Host, Session: g.session, LostStores: g.lostStores(), ReplaceAfterMs: g.cfg.Grace.Milliseconds()}
	if g.cfg.Usage != nil {
		req.Usage = g.cfg.Usage()
	}
	if g.cfg.FillRenew != nil {
		g.cfg.FillRenew(req)
	}
	g.mu.Lock()
	req.RepairsActive = g.activeRepairs()
	g.mu.Unlock()
	byID := map[ids.VolumeID]*Volume{}
	for _, v := range append(g.withoutExports(), g.Volumes()...) { // if a volume is in both lists, the attached one wins
		if v.State() != volume.Ended {
			byID[v.id] = v
			lacks, _ := v.lacks()
			req.Leases = append(req.Leases, &pb.Lease{VolumeId: uint64(v.id), Epoch: uint32(v.epoch), Ungranted: lacks})
		}
	}
	req.Troubles = append(req.Troubles, g.pendingTroubles()...)
	ctx, cancel := context.WithTimeout(g.ctx, renewTimeout<<g.renewBackoff)
	defer cancel()
	sent := linux.SinceBoot()
	req.Heat, req.Troubles = g.heatReport(sent), append(req.Troubles, g.troubles(sent)...)
	req.Pace = g.paceReport(sent, byID)
	rep, err := g.cfg.Meta.Renew(ctx, req)
	if ctx.Err() != nil {
		g.renewBackoff = min(g.renewBackoff+1, renewBackoffs)
	} else if linux.SinceBoot()-sent < renewTimeout/2 {
		g.renewBackoff = 0
	}
	if err != nil {
		return 0, err
	}
	g.followStores(rep.Located)
	g.setPaces(rep.Paces)
	lease = time.Duration(rep.LeaseMs) * time.Millisecond
	for _, v := range byID {
		v.logForged()
		v.noteRepairs()
	}
	g.takeWork(rep)
	g.detachIdle()
	if g.cfg.OnRenewed != nil {
		g.cfg.OnRenewed(rep)
	}
	for _, l := range rep.Refused {
		if v := byID[ids.VolumeID(l.VolumeId)]; v != nil && uint32(v.epoch) == l.Epoch {
			delete(byID, v.id)
			g.fenced(v, superseded)
		}
	}
	behind := g.applyUpdates(rep.Volumes, byID)
	for _, x := range rep.Grants {
		if v := byID[ids.VolumeID(x.VolumeId)]; v != nil && uint32(v.epoch) == x.Epoch {
			v.grants.mayWrite(x)
		}
	}
	g.regrant(append(slices.Collect(maps.Values(byID)), g.Shown()...))
	for _, w := range rep.Wishes {
		if v := byID[ids.VolumeID(w.VolumeId)]; v != nil {
			v.step(&volume.Hints{Moves: w.Wishes})
		}
	}
	for _, v := range byID {
		v.renewed(sent, lease)
		if v.unlease(sent) {
			g.wg.Go(func() { v.tellUnleased(lendWait) }) // a slow commit must not delay heartbeats
		}
	}
	for _, v := range behind {
		if err := v.refresh(ctx); err != nil {
			g.log.Warn("cannot refresh volume after a shrink or a loss of data", "volume", v.name, "err", err)
		}
	}
	return lease, nil
}

// applyUpdates passes metadata's records to the volumes held here. It returns the volumes that must
// reload their chunk map or their origins.
func (g *Gateway) applyUpdates(news []*pb.Volume, byID map[ids.VolumeID]*Volume) (behind []*Volume) {
	for _, pv := range news {
		if v := byID[ids.VolumeID(pv.Id)]; v != nil {
			v.step(&volume.Refresh{Volume: pv})
			if v.missedCut(pv) || v.clone && pv.DataLoss.GetUnixNs() > v.recoveries.loss.Load() {
				behind = append(behind, v)
			}
			v.reconcileKeys(pv)
			if pv.Parting && !pv.Maintenance {
				g.startFlatten(v.name)
			}
		}
	}
	return behind
}

// takeWork starts the work on detached volumes that the metadata leader has assigned to this host.
func (g *Gateway) takeWork(rep *pb.RenewReply) {
	g.keepHints(rep.Wishes)
	g.stateVersion.Store(rep.StateVersion)
	g.maintain(rep.Maintain)
	for _, l := range rep.Unclaimed {
		g.wg.Go(func() { g.finishHandOver(l) })
	}
	for _, name := range rep.Part {
		g.startFlatten(name)
	}
	for _, name := range rep.Rekey {
		g.resumeRekey(name)
	}
}

// renewed applies a granted renewal. It also confirms earlier reads that are left without a lease.
func (v *Volume) renewed(sent, lease time.Duration) {
	v.leased.Store(int64(sent + lease))
	if v.extend(); v.awaitsRenewal() {
		v.step(&volume.Lease{Asked: sent})
	}
}

// extend lets the engine serve reads for as long as both the metadata lease and the host's fencing
// agent allow. The fencing agent may have renewed its own lease since the last heartbeat.
func (v *Volume) extend() {
	if v.outside.unleased.Load() {
		return
	}
	until := time.Duration(v.leased.Load())
	if v.g.cfg.LeaseCap != nil {
		until = min(until, v.g.cfg.LeaseCap())
	}
	if v.extended.Swap(int64(until)) != int64(until) {
		v.step(&volume.Lease{Until: until})
	}
}

func (v *Volume) awaitsRenewal() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.AwaitsRenewal()
}

const superseded = "metadata has assigned the volume to another writer"

// fenceIfSuperseded ends a volume that was taken over or detached by force since the last heartbeat.
// An attach would otherwise report success for it. Without an answer from metadata, the volume stays.
func (g *Gateway) fenceIfSuperseded(ctx context.Context, name string) {
	v, err := g.Volume(name)
	if err != nil || v.State() == volume.Ended {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	now, err := g.lookUp(ctx, fmt.Sprintf("id:%d", v.id))
	if err == nil && (now.GetEpoch() != uint32(v.epoch) || now.GetHolderSession() != g.session) {
		g.fenced(v, superseded)
	}
}

// fenced ends a volume whose epoch is over.
func (g *Gateway) fenced(v *Volume, why string) {
	g.log.Warn("volume fenced", "volume", v.name, "epoch", v.epoch, "why", why)
	v.step(&volume.Fence{Why: why, Fenced: true})
}
