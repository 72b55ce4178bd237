// This file predicts what stops working without some hosts, for --if-lost, maintenance, drains and upgrades.

package clusterops

import (
	"cmp"
	"context"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// forecast calls take for each volume, with its risk once suppose has changed the stores. It returns the
// hosts on which that is based. prepare may change a volume first, or be nil.
func (s HostService) forecast(ctx context.Context, suppose func(*risk.Store), prepare func(*pb.Volume), take func(*pb.Volume, risk.Risk)) ([]health.Host, error) {
	var volumes []*pb.Volume
	q := volumeops.AssessedVolumes() // a new leader answers this only when it knows which hosts are up
	q.WithLayouts = true
	if err := volumeops.Volumes(s.Session).Each(ctx, q, func(v *pb.Volume) error { v.Layers, volumes = nil, append(volumes, v); return nil }); err != nil {
		return nil, err
	}
	states, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	c, hosts := risk.New(states), []health.Host{}
	for _, h := range states {
		hosts = append(hosts, health.ViewHost(h))
		for _, st := range h.Stores {
			x := c.Store(st.Store.Id)
			x.Up = x.Up && h.LastSeenMs >= 0
			suppose(x)
		}
	}
	risks := map[uint64]risk.Risk{}
	for _, v := range volumes { // a parent comes before its clones
		if prepare != nil {
			prepare(v)
		}
		r := c.Assess(v, v.Health.GetLayouts(), nil)
		if parent, ok := risks[v.Origin.GetVolumeId()]; ok {
			r = r.WithParent(parent)
		}
		risks[v.Id] = r
		take(v, r)
	}
	return hosts, nil
}

// IfLost reports what each volume would have left if the host failed now, the worst first.
func (s HostService) IfLost(ctx context.Context, name string) ([]health.Without, error) {
	if _, err := s.Meta.Host(ctx, name); err != nil {
		return nil, err
	}
	hosts, err := s.HostViews(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := s.Meta.Members(ctx); err != nil { // a tenant may not see them
		return nil, err
	}
	w, out := &health.Cluster{Hosts: hosts, Meta: MetaNodes(s.Session).List(ctx)}, []health.Without{}
	noQuorum := w.QuorumNeeds(name, nil)
	if noQuorum {
		s.Say("warning: without the machine of host %s, %s", name, health.Outage{NoQuorum: true})
	} else if doubt := w.QuorumDoubt(name, nil); doubt != "" {
		s.Say("warning: %s", doubt)
	}
	stranded, err := s.announceStranded(ctx, name)
	if err != nil {
		return nil, err
	}
	_, err = s.forecast(ctx, func(x *risk.Store) { x.Stopping = x.Host.Name == name }, nil, func(v *pb.Volume, r risk.Risk) {
		if row, affected := health.WithoutHost(name, v, r, noQuorum); affected {
			row.StrandedVM, row.StrandedReason = stranded[v.Name].GetVm(), stranded[v.Name].GetReason()
			out = append(out, row)
		}
	})
	slices.SortStableFunc(out, func(a, b health.Without) int { return cmp.Compare(a.Left, b.Left) })
	return out, err
}

// stranded returns the VMs that would find no place if a host failed, or any one host if that is "".
func (s HostService) stranded(ctx context.Context, host string) ([]*pb.StrandedVM, error) {
	ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Failover: true, FailoverOf: host})
	if kind := status.Of(err); kind == status.NotFound || kind == status.Permission { // a leader of 1.2.0, or a tenant
		return nil, nil
	}
	return ans.GetStranded(), err
}

// announceStranded warns of each VM that would find no place without a host, and returns them by their volumes.
func (s HostService) announceStranded(ctx context.Context, host string) (map[string]*pb.StrandedVM, error) {
	all, err := s.stranded(ctx, host)
	if len(all) == 0 {
		return nil, err
	}
	byName, byVolume := map[string]*pb.StrandedVM{}, map[string]*pb.StrandedVM{}
	for _, x := range all {
		s.Say("warning: VM %s could not fail over, because no host fits it (%s)", x.Vm, x.Reason)
		byName[x.Vm] = x
	}
	vms, err := s.AllVMs(ctx)
	for _, vm := range vms {
		for _, disk := range state.VolumesOf(vm) {
			byVolume[disk] = cmp.Or(byName[vm.Name], byVolume[disk])
		}
	}
	return byVolume, err
}

// clearance is the result of the check before a maintenance.
type clearance struct {
	stops  string   // why the host cannot be spared, or ""
	loses  string   // why its restart may lose data, or ""
	doubt  string   // what may stop as well, or ""
	spared []string // the hosts that count as down: this one, and those in maintenance
	alone  bool     // the cluster has no other host
}

// checkSpare finds out whether the cluster can do without a host's machine. See Maintenance for separateMeta.
func (s HostService) checkSpare(ctx context.Context, name string, separateMeta bool) (c clearance, err error) {
	var outage health.Outage
	w := &health.Cluster{}
	w.Hosts, err = s.forecast(ctx, func(x *risk.Store) {
		x.Stopping = x.Host.Name == name
		x.Up = x.Up && (x.Stopping || !x.Away())
	}, nil, outage.Add)
	if err != nil {
		return c, err
	}
	h, err := s.Meta.Host(ctx, name)
	if err != nil {
		return c, err
	}
	(&hostReports{HostPoll: s.PollHosts(ctx, []*pb.HostState{h}, &pb.HostStatusRequest{})}).mergeInto(w.Hosts)
	w.Meta = MetaNodes(s.Session).List(ctx)
	return clearanceOf(w, name, outage, separateMeta), ctx.Err()
}

func clearanceOf(w *health.Cluster, name string, outage health.Outage, separateMeta bool) (c clearance) {
	var missing []string
	for _, h := range w.Hosts {
		switch {
		case h.Name == name:
		case h.Away != "":
			c.spared, missing = append(c.spared, h.Name), append(missing, h.Name+" is in maintenance")
		case !h.Up:
			missing = append(missing, h.Name+" is down")
		}
	}
	for _, n := range w.Meta {
		if n.State == "unreachable" {
			missing = append(missing, n.Name+" is unreachable")
		}
	}
	if outage.NoQuorum = w.QuorumNeeds(name, c.spared); !separateMeta {
		c.doubt = w.QuorumDoubt(name, c.spared)
	}
	if c.doubt != "" {
		c.doubt += "; if they do not, add --separate-meta"
	}
	if c.stops = outage.String(); c.stops == "" && w.QuorumIsRedundant() { // with fewer voters, every host would always be refused
		c.stops, c.doubt = c.doubt, ""
	}
	if c.stops != "" && len(missing) > 0 {
		c.stops += " (" + units.Some(missing) + ")"
	}
	c.spared, c.alone, c.loses = append(c.spared, name), len(w.Hosts) == 1, w.MachineOf(name).RestartLoses()
	return c
}

// warnStuck warns about the replicas that would have nowhere to go if some stores were drained.
func (s HostService) warnStuck(ctx context.Context, drained func(*risk.Store) bool) error {
	w, taken, stuck := &health.Cluster{}, map[string]bool{}, map[pb.VolumeHealth_Repair][]string{}
	hosts, err := s.forecast(ctx, func(x *risk.Store) {
		taken[x.ID] = drained(x)
		x.Draining = x.Draining || taken[x.ID]
	}, nil, func(v *pb.Volume, r risk.Risk) {
		w.Volumes = append(w.Volumes, health.Volume{Name: v.Name, Replicas: v.Replicas, Domain: v.Domain})
		if slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return taken[string(m.Store)] }) {
			stuck[r.Repair] = append(stuck[r.Repair], v.Name)
		}
	})
	if err != nil {
		return err
	}
	w.Hosts = hosts
	if short, in := w.ShortWithout(taken); len(short) > 0 { // this also concerns volumes that have no data yet
		s.Say("warning: %s: more replicas than the %s that remain in service; replicas with no other failure "+
			"domain to move to stay where they are, and still receive new chunks", units.Some(short), in)
	}
	for _, why := range []pb.VolumeHealth_Repair{pb.VolumeHealth_NO_ROOM, pb.VolumeHealth_NO_SOURCE} {
		if names := stuck[why]; len(names) > 0 {
			s.Say("warning: replicas of %s cannot move: %s", units.Some(names), health.Obstacle(why))
		}
	}
	return nil
}
