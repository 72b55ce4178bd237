// This file declares a host permanently lost. It combines a drain, forced detaches and recoveries, and
// has no state of its own, so an interrupted call is completed by repeating it.

package clusterops

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// LoseHost names a host that will not return.
type LoseHost struct {
	request.Acts

	Name   string `json:"-" path:"name" doc:"name"`
	DryRun bool   `json:"dryRun,omitempty" flag:"dry-run" doc:"only report what would happen to each volume"`
	Accept string `json:"accept,omitempty" flag:"accept" doc:"token of the preview whose data loss you accept"`
}

// DeclareLost gives up a host that is down. If that loses data, it changes nothing unless r.Accept is the
// token of the preview, which it then returns together with the error. The failure of one volume is part
// of the result, and does not stop the others.
func (s HostService) DeclareLost(ctx context.Context, r LoseHost) (*HostLoss, error) {
	h, err := s.Meta.Host(ctx, r.Name)
	if err != nil {
		return nil, err
	}
	if h.Up {
		return nil, s.refuseRunning(ctx, r.Name, r.DryRun)
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	stores := classifyStores(hosts, r.Name)
	w, err := s.planLoss(ctx, r.Name, stores)
	if err != nil {
		return nil, err
	}
	if err := s.warnStuck(ctx, func(x *risk.Store) bool { return x.Host.Name == r.Name }); err != nil || r.DryRun {
		return w, err
	}
	if w.Token != "" && r.Accept != w.Token {
		why := "that loses data"
		if r.Accept != "" {
			why = "the loss differs from the one that you accepted"
		}
		return w, status.Errorf(status.Conflict, "host %s was not given up, because %s: to accept the loss, run `cairn host lost %[1]s --accept %[3]s`", r.Name, why, w.Token)
	}
	if err := s.setHost(ctx, &pb.SetHost{Host: r.Name, Drained: true}); err != nil {
		return nil, err
	}
	w.Declared = true
	for i := range w.Volumes {
		if err := s.continueWithout(ctx, r.Name, &w.Volumes[i], stores); ctx.Err() != nil {
			return nil, ctx.Err()
		} else if err != nil {
			w.Volumes[i].Failure = status.Plain(err)
		}
	}
	return w, nil
}

// refuseRunning advises a drain, unless the caller's role allows neither command.
func (s HostService) refuseRunning(ctx context.Context, name string, dryRun bool) error {
	if !dryRun {
		if err := s.setHost(ctx, &pb.SetHost{}); status.Of(err) == status.Permission { // it names no host, so it changes nothing
			return err
		}
	}
	return status.Errorf(status.Conflict, "host %s is up, so it is not lost: `cairn host drain %[1]s` moves its data away", name)
}

// continueWithout carries out the plan for one volume. A recovered volume stays detached, so that no
// client continues on older data.
func (s HostService) continueWithout(ctx context.Context, host string, l *LostVolume, stores lostStores) (err error) {
	if l.v.HolderHost == host {
		err = volumeops.Volumes(s.Session).ForceDetach(ctx, l.v, host)
		if k := status.Of(err); k == status.Fenced || k == status.Held && l.Action != lossRecover { // it has moved, or will move with its VM
			l.Detach, err = false, nil
		}
	} else if l.Detach {
		ctx, cancel := context.WithTimeout(ctx, admin.ShortWait+volumeops.FenceWait)
		defer cancel()
		err = volumeops.Volumes(s.Session).Detach(ctx, volumeops.DetachVolume{Name: l.Volume, Force: true})
	}
	if err = volumeops.EvenUnfenced(err); err != nil || l.Action != lossRecover {
		return err
	}
	if slices.ContainsFunc(l.v.Members, func(m *pb.Member) bool { return state.Diverged(m) && !stores.gone[string(m.Store)] }) {
		return status.Errorf(status.Conflict, "it has a diverged replica, which a recovery would use: decide with `cairn volume recover %s`", l.Volume)
	}
	r := &pb.RecoverVolumeRequest{Volume: l.Volume, Who: s.Who}
	for _, m := range l.v.Members {
		if stores.gone[string(m.Store)] {
			r.Without = append(r.Without, m.Store)
		}
	}
	report, err := volumeops.Volumes(s.Session).Recover(ctx, r)
	if err != nil {
		return err
	}
	if l.exceededBy(report, stores) {
		return status.Errorf(status.Conflict, "it would lose more than you accepted (%s): decide with `cairn volume recover %s`", report.Loss, l.Volume)
	}
	r.Accept = report.Token
	_, err = volumeops.Volumes(s.Session).Recover(ctx, r)
	return err
}

// exceededBy reports whether a comparison of the replicas has found a loss that the metadata did not show.
func (l *LostVolume) exceededBy(report *pb.RecoveryReport, stores lostStores) bool {
	return report.LostBytes > l.lostBytes ||
		slices.ContainsFunc(report.Copies, func(c *pb.RecoveryCopy) bool { return !c.Reached && stores.up[string(c.Store)] })
}
