package host

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/gate"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
)

// This file opens the NIC firewall, and handles the hot-plug and metrics of VMs' NICs.

// gateRetry is the interval between attempts to open the NIC filter.
const gateRetry = time.Second

// openGate opens the filter that bridged NICs need. If that fails, the host runs without bridged
// NICs.
func (h *Host) openGate() {
	h.network = agent.Network{User: h.cfg.UserNICs}
	if len(h.cfg.Bridges) == 0 {
		return
	}
	g, err := gate.Open(h.cfg.Dir)
	if err != nil {
		h.log.Error("bridged NICs are unavailable on this host; will retry", "err", err, "in", gateRetry)
		h.noGate.Store(&err)
		return
	}
	h.network.Gate, h.network.Bridges = g, h.cfg.Bridges
	h.cleanups = append(h.cleanups, g.Close)
}

// useGate enables bridged NICs, unless ctx ends first.
func (h *Host) useGate(ctx context.Context, g *gate.Gate) {
	if h.lockRegistration(ctx) != nil {
		return
	}
	h.network.Gate, h.network.Bridges = g, h.cfg.Bridges
	h.unlockRegistration()
	h.vms.SetNetwork(h.network)
	for h.introduce(ctx) != nil && linux.Sleep(ctx, gateRetry) == nil {
	}
	h.noGate.Store(nil)
	h.log.Info("bridged NICs are now available")
}

// retryGate retries a failed openGate, and then registers the bridges with the metadata.
func (h *Host) retryGate(ctx context.Context) {
	if h.noGate.Load() == nil {
		return
	}
	for linux.Sleep(ctx, gateRetry) == nil {
		g, err := gate.Open(h.cfg.Dir)
		if err != nil {
			h.noGate.Store(&err)
			continue
		}
		h.useGate(ctx, g)
		<-ctx.Done()
		if err := g.Close(); err != nil {
			h.log.Warn("cannot close the NIC filter", "err", err)
		}
	}
}

// offer returns the resources that this host offers to VMs.
func (h *Host) offer() *pb.HostPromise {
	p := h.cfg.Offer()
	p.Bridges = append(p.Bridges, h.network.Bridges...)
	if h.network.User {
		p.Bridges = append(p.Bridges, state.UserMode)
	}
	return p
}

// nicMetrics emits the traffic counters of the local VMs' NICs.
func (h *Host) nicMetrics(emit func(prometheus.Metric)) {
	names, _ := h.machineReports()
	for _, vm := range names {
		nics, err := h.vms.NICs(h.ctx, vm)
		if err != nil {
			continue // the VM has just exited
		}
		for _, n := range nics {
			if n.Tap == "" {
				continue
			}
			for _, m := range []struct {
				f    metrics.Family
				v    uint64
				kind string
			}{{metrics.NICBytes, n.RxBytes, "in"}, {metrics.NICBytes, n.TxBytes, "out"}, {metrics.NICPackets, n.RxPackets, "in"}, {metrics.NICPackets, n.TxPackets, "out"},
				{metrics.NICDropped, n.Forged, "forged"}, {metrics.NICDropped, n.Closed, "closed"}, {metrics.NICDropped, n.Limited, "limited"}} {
				emit(m.f.Of(float64(m.v), vm, n.Nic.Name, m.kind))
			}
		}
	}
}

// PlugNIC implements pb.HostControlServer.
func (c *control) PlugNIC(ctx context.Context, r *pb.NICRequest) (*pb.HostReply, error) {
	vm, err := c.vmHere(ctx, r.Vm)
	if err != nil {
		return reply(err), nil
	}
	for _, n := range vm.Nics {
		if n.Name == r.Nic {
			return reply(c.h.vms.PlugNIC(ctx, vm.Name, n)), nil
		}
	}
	return reply(status.Errorf(status.NotFound, "VM %s has no NIC %s", r.Vm, r.Nic)), nil
}

// UnplugNIC implements pb.HostControlServer.
func (c *control) UnplugNIC(ctx context.Context, r *pb.NICRequest) (*pb.HostReply, error) {
	if err := c.ready(ctx); err != nil {
		return reply(err), nil
	}
	return reply(c.h.vms.UnplugNIC(ctx, r.Vm, r.Nic)), nil
}
