// This file puts hosts into maintenance and drains them.

package clusterops

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Maintenance describes a planned downtime of a host's machine.
type Maintenance struct {
	request.Acts

	Evacuation
	For          request.Span `json:"for,omitempty" flag:"for" typical:"true" sample:"30m" doc:"duration of the maintenance, such as 30m or 2h"`
	End          bool         `json:"end,omitempty" flag:"end" doc:"end the maintenance now"`
	KeepVMs      bool         `json:"keepVMs,omitempty" flag:"keep-vms" doc:"leave the VMs on the host and restart them there"`
	Force        bool         `json:"force,omitempty" flag:"force" doc:"begin even if the quorum or a volume depends on the host's machine"`
	Wait         request.Span `json:"wait,omitempty" flag:"wait" doc:"wait up to this long until the cluster can spare the host"`
	SeparateMeta bool         `json:"separateMeta,omitempty" flag:"separate-meta" doc:"metadata nodes whose addresses match no host have machines of their own"`
}

// sparePoll is the interval of checks whether a host can be spared.
const sparePoll = time.Second

// Validate checks what needs no cluster.
func (how Maintenance) Validate() error {
	switch {
	case how.End && (how.For != 0 || how.KeepVMs || how.DryRun):
		return status.Errorf(status.Invalid, "--end cannot be combined with --for, --keep-vms or --dry-run")
	case !how.End && !how.DryRun && how.For.Duration() < time.Second:
		return status.Errorf(status.Invalid, "host maintenance needs --for with a duration of at least one second, such as 30m or 2h")
	}
	return nil
}

// Maintain announces that a host will be down for a while, and reports the consequences. It
// refuses a host that the cluster cannot spare, unless it is the only one.
func (s HostService) Maintain(ctx context.Context, how Maintenance) error {
	if err := how.Validate(); err != nil {
		return err
	}
	if how.End {
		return s.maintain(ctx, &pb.MaintainHost{Host: how.Name})
	}
	if how.KeepVMs && how.AllowRestart {
		return status.Errorf(status.Invalid, "VMs that are kept on host %s cannot also be restarted on other hosts: choose one of the two", how.Name)
	}
	for until := time.Now().Add(how.Wait.Duration()); ; {
		c, err := s.awaitSpare(ctx, how.Name, how, until)
		if err == nil {
			err = s.beginMaintenance(ctx, how.Name, how, c)
		}
		if status.Of(err) != status.Held { // otherwise another host has entered maintenance since the check
			return err
		}
	}
}

// awaitSpare returns when a maintenance may begin, or refuses it at the given time.
func (s HostService) awaitSpare(ctx context.Context, name string, how Maintenance, until time.Time) (clearance, error) {
	for told := ""; ; {
		c, err := s.checkSpare(ctx, name, how.SeparateMeta)
		switch {
		case c.loses != "" && !how.DryRun: // scripts need Force for every host with an only replica
			return c, status.Errorf(status.Conflict, "%s: follow the advice of `cairn status`", c.loses)
		case err != nil || c.stops == "" || c.alone || how.Force || how.DryRun && how.Wait.Duration() == 0:
			return c, err
		case how.Wait.Duration() > 0 && !time.Now().Before(until):
			return c, status.Errorf(status.Conflict, "the cluster still cannot spare host %s after %v: without it, %s; follow the advice of `cairn status`",
				name, how.Wait.Duration(), c.stops)
		case how.Wait.Duration() <= 0:
			return c, status.Errorf(status.Conflict, "the cluster cannot spare host %s: without it, %s; add --wait 30m to begin when "+
				"it is safe, or --force if I/O may stop", name, c.stops)
		case c.stops != told:
			told = c.stops
			s.Say("waiting: without host %s, %s", name, told)
		}
		_ = linux.Sleep(ctx, sparePoll) // the next check notices the end of ctx
	}
}

func (s HostService) beginMaintenance(ctx context.Context, name string, how Maintenance, c clearance) error {
	d, err := s.Show(ctx, name)
	if err != nil {
		return err
	}
	stay := 0
	if !how.KeepVMs {
		if stay, err = s.announceDepartures(ctx, d, how.Evacuation); err != nil {
			return err
		}
	}
	if !how.DryRun {
		if err := s.maintain(ctx, &pb.MaintainHost{Host: name, Seconds: units.Seconds(how.For.Duration()), KeepVms: how.KeepVMs, RestartVms: how.AllowRestart, Spared: c.spared}); err != nil {
			return err
		}
	}
	if c.stops != "" {
		s.Say("warning: without host %s, %s", name, c.stops)
	}
	for _, warning := range []string{c.doubt, c.loses} {
		if warning != "" {
			s.Say("warning: %s", warning)
		}
	}
	switch {
	case c.loses != "":
		s.Say("dry run: host %s is unchanged; its maintenance would be refused", name)
	case how.DryRun && c.stops != "" && !c.alone && !how.Force:
		s.Say("dry run: host %s is unchanged; its maintenance would be refused unless forced", name)
	case how.DryRun:
		s.Say("dry run: host %s is unchanged", name)
	case len(d.VMs) > 0 && !how.KeepVMs:
		s.Say("host %s is in maintenance, and %d of its %s will leave it; before you shut it down, check with `cairn host show %s` that none remains",
			name, len(d.VMs)-stay, units.Count(len(d.VMs), "VM"), name)
	case c.stops != "" || c.doubt != "":
		s.Say("host %s is in maintenance", name)
	default:
		s.Say("host %s is in maintenance and can be shut down; its replicas will resync when it returns", name)
	}
	return s.reportMaintenance(ctx, d, how.KeepVMs)
}

// Drain starts to move everything off a host.
func (s HostService) Drain(ctx context.Context, how Evacuation) error {
	if err := s.warnStuck(ctx, func(x *risk.Store) bool { return x.Host.Name == how.Name }); err != nil {
		return err
	}
	d, err := s.Show(ctx, how.Name)
	if err != nil {
		return err
	}
	s.Say("%s", d.DrainPlan())
	if _, err := s.announceDepartures(ctx, d, how); err != nil || how.DryRun {
		return err
	}
	if err := s.setHost(ctx, &pb.SetHost{Host: how.Name, Drained: true, RestartVms: how.AllowRestart}); err != nil {
		return err
	}
	if d, err = s.Show(ctx, how.Name); err != nil {
		return err
	}
	s.Say("host %s is draining; remaining: %s, %s, replicas of %s", d.Name,
		units.Count(len(d.VMs), "VM"), units.Count(len(d.Volumes), "attached volume"), units.Count(len(d.Copies), "volume"))
	return nil
}

// reportMaintenance reports which VMs and volumes a host's downtime will affect.
func (s HostService) reportMaintenance(ctx context.Context, d *HostDetail, keep bool) error {
	vms, err := s.AllVMs(ctx)
	if err != nil {
		return err
	}
	if len(d.VMs) > 0 && keep {
		s.Say("these VMs will be down during the maintenance: %s", units.Some(d.VMs))
	}
	if held := manuallyAttached(d, vms); len(held) > 0 {
		s.Say("attached manually on this host, and unavailable while it is down: %s; move one with `cairn volume "+
			"attach %s --host … --hand-over`", units.Some(held), held[0])
	}
	return nil
}

// manuallyAttached returns the volumes attached on a host that are not a VM's disk.
func manuallyAttached(d *HostDetail, vms []*pb.VM) []string {
	return slices.DeleteFunc(slices.Clone(d.Volumes), func(v string) bool {
		return slices.ContainsFunc(vms, func(vm *pb.VM) bool { return vm.Volume == v || slices.Contains(vm.Disks, v) })
	})
}
