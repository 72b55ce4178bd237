package testkit

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/proto/pb"
)

// removeObjects empties the local cluster in dir. It calls the services directly, because a command
// for each object would cost more than a new cluster. Objects depend on each other, as a clone does on
// its parent, so it repeats until a pass finds nothing.
func removeObjects(dir string) error {
	l, err := local.Open(dir)
	if err != nil {
		return err
	}
	s := command.NewSession(l.MetaAddrs(), nil, command.GiveUp)
	s.Say = func(string, ...any) {}
	ctx := context.Background() // the test's has ended
	err = machines.Wait{Every: pauseMin, Timeout: Timeout}.Until(ctx, "the shared cluster is empty", func() error {
		return errors.Join(removeProtection(ctx, s), removeVMs(ctx, s), removeVolumes(ctx, s), removeTenants(ctx, s))
	})
	return errors.Join(err, s.Meta.Close())
}

// found adds an object that still existed in this pass to errs, with the outcome of its removal.
func found(errs error, kind, name string, removal ...error) error {
	return errors.Join(errs, fmt.Errorf("%s %s was left (removal: %v)", kind, name, removal))
}

func removeProtection(ctx context.Context, s *admin.Session) (errs error) {
	protection, err := backupops.Policies(s).List(ctx)
	if err != nil {
		return err
	}
	for _, p := range protection.Policies {
		_, err := backupops.Policies(s).Remove(ctx, backupops.RemovePolicy{Name: p.Name})
		errs = found(errs, "policy", p.Name, err)
	}
	repos, err := backupops.Repositories(s).List(ctx)
	for _, r := range repos {
		errs = found(errs, "repository", r.Name, backupops.Repositories(s).Remove(ctx, backupops.RemoveRepository{Name: r.Name, ForgetKey: true}))
	}
	return errors.Join(errs, err)
}

func removeVMs(ctx context.Context, s *admin.Session) error {
	vms, errs := vmops.VMs(s).List(ctx)
	for _, vm := range vms {
		errs = found(errs, "VM", vm.Name, vmops.VMs(s).Stop(ctx, vmops.StopVM{VM: vm.Name, Force: true}),
			vmops.VMs(s).Remove(ctx, vmops.RemoveVM{VM: vm.Name, Now: true, DeleteTPM: true}))
	}
	networks, err := vmops.Networks(s).List(ctx)
	for _, n := range networks {
		errs = found(errs, "network", n.Name, vmops.Networks(s).Remove(ctx, vmops.RemoveVMNetwork{Name: n.Name}))
	}
	return errors.Join(errs, err)
}

func removeVolumes(ctx context.Context, s *admin.Session) error {
	live, errs := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}})
	for _, v := range live.GetVolumes() {
		errs = found(errs, "volume", v.Name, volumeops.Volumes(s).Detach(ctx, volumeops.DetachVolume{Name: v.Name, Force: true}), volumeops.Volumes(s).Remove(ctx, volumeops.RemoveVolume{Name: v.Name, Force: true}))
	}
	deleted, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}})
	for _, v := range deleted.GetVolumes() {
		errs = found(errs, "deleted volume", v.Name, volumeops.Volumes(s).Purge(ctx, volumeops.PurgeVolume{Name: fmt.Sprint("id:", v.Id)}))
	}
	return errors.Join(errs, err)
}

func removeTenants(ctx context.Context, s *admin.Session) error {
	tenants, errs := userops.Tenants(s).List(ctx)
	for _, t := range tenants {
		errs = found(errs, "tenant", t.Name, userops.Tenants(s).Remove(ctx, userops.RemoveTenant{Name: t.Name}))
	}
	return errs
}
