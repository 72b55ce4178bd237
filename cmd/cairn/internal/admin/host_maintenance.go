// This file puts hosts into maintenance and drains them.

package admin

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// BeginMaintenance announces that a host will be down for a while, and reports the consequences.
func (s HostService) BeginMaintenance(ctx context.Context, name string, away time.Duration, keepVMs bool, how Evacuation) error {
	if keepVMs && how.AllowRestart {
		return status.Errorf(status.Invalid, "VMs that are kept on host %s cannot also be restarted on other hosts: choose one of the two", name)
	}
	d, err := s.Show(ctx, name)
	if err != nil {
		return err
	}
	stay := 0
	if !keepVMs {
		if stay, err = s.announceDepartures(ctx, d, how); err != nil {
			return err
		}
	}
	if !how.DryRun {
		if err := s.maintain(ctx, &pb.MaintainHost{Host: name, Seconds: units.Seconds(away), KeepVms: keepVMs, RestartVms: how.AllowRestart}); err != nil {
			return err
		}
	}
	switch {
	case how.DryRun:
		s.Say("dry run: host %s is unchanged", name)
	case len(d.VMs) == 0 || keepVMs:
		s.Say("host %s is in maintenance and can be shut down; its replicas will resync when it returns", name)
	default:
		s.Say("host %s is in maintenance, and %d of its %s will leave it; before you shut it down, check with `cairn host show %s` that none remains",
			name, len(d.VMs)-stay, units.Count(len(d.VMs), "VM"), name)
	}
	return s.reportMaintenance(ctx, d, keepVMs)
}

// EndMaintenance ends a host's maintenance early.
func (s HostService) EndMaintenance(ctx context.Context, name string) error {
	return s.maintain(ctx, &pb.MaintainHost{Host: name})
}

// Drain starts to move everything off a host.
func (s HostService) Drain(ctx context.Context, name string, how Evacuation) error {
	if err := s.Stores().WarnPlaces(ctx, func(h *health.Host, _ *health.Store) { h.Drained = h.Drained || h.Name == name }); err != nil {
		return err
	}
	d, err := s.Show(ctx, name)
	if err != nil {
		return err
	}
	s.Say("%s", d.DrainPlan())
	if _, err := s.announceDepartures(ctx, d, how); err != nil || how.DryRun {
		return err
	}
	if err := s.setHost(ctx, &pb.SetHost{Host: name, Drained: true, RestartVms: how.AllowRestart}); err != nil {
		return err
	}
	if d, err = s.Show(ctx, name); err != nil {
		return err
	}
	s.Say("host %s is draining; remaining: %s, %s, replicas of %s", d.Name,
		units.Count(len(d.VMs), "VM"), units.Count(len(d.Volumes), "attached volume"), units.Count(len(d.Copies), "volume"))
	return nil
}

// reportMaintenance reports which VMs and volumes a host's downtime will affect.
func (s HostService) reportMaintenance(ctx context.Context, d *HostDetail, keep bool) error {
	vols, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}})
	if err != nil {
		return err
	}
	vms, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	if err != nil {
		return err
	}
	if len(d.VMs) > 0 && keep {
		s.Say("these VMs will be down during the maintenance: %s", units.Some(d.VMs))
	}
	if held := manuallyAttached(d, vms.Vms); len(held) > 0 {
		s.Say("attached manually on this host, and unavailable while it is down: %s; move one with `cairn volume "+
			"attach %s --host … --hand-over`", units.Some(held), held[0])
	}
	if only := inSyncOnlyOn(d.Name, vols.Volumes); len(only) > 0 {
		s.Say("warning: these volumes have no other in-sync replica and will be unavailable while the host is down: %s", units.Some(only))
	}
	return nil
}

// manuallyAttached returns the volumes attached on a host that are not a VM's disk.
func manuallyAttached(d *HostDetail, vms []*pb.VM) []string {
	return slices.DeleteFunc(slices.Clone(d.Volumes), func(v string) bool {
		return slices.ContainsFunc(vms, func(vm *pb.VM) bool { return vm.Volume == v || slices.Contains(vm.Disks, v) })
	})
}

// inSyncOnlyOn returns the volumes whose in-sync replicas are all on one host.
func inSyncOnlyOn(host string, vs []*pb.Volume) (names []string) {
	for _, v := range vs {
		here, elsewhere := false, false
		for _, m := range v.Members {
			here, elsewhere = here || m.InSync && m.Host == host, elsewhere || m.InSync && m.Host != host
		}
		if here && !elsewhere {
			names = append(names, v.Name)
		}
	}
	return names
}
