package volumeops

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RekeyVolume names a volume that gets a new key.
type RekeyVolume struct {
	request.Acts

	Name      string `json:"-" path:"name" doc:"name"`
	WrappedBy string `json:"key,omitempty" flag:"encrypt,joined" doc:"name of the [[key]] that wraps the volume's keys (default: the current one, or \"default\")"`
}

// Rekey makes a volume's gateway rotate its encryption key. r.WrappedBy names the key that wraps the new
// one; if it is empty, the tenant's key is used, or else the current wrapping key.
func (s VolumeService) Rekey(ctx context.Context, r RekeyVolume) error {
	v, err := s.Meta.Volume(ctx, r.Name)
	if err != nil {
		return err
	}
	plain, err := s.plainAuxiliary(ctx, v)
	if err != nil {
		return err
	}
	for _, aux := range plain { // first, because they are small and the command may not wait for v
		if err := s.encryptAuxiliary(ctx, aux, cmp.Or(r.WrappedBy, v.WrappedBy)); err != nil {
			return fmt.Errorf("cannot encrypt volume %s, which belongs to the same VM: %w", aux.Name, err)
		}
	}
	return admin.Tasks(s.Session).Run(ctx, rekeyTask(v, r.WrappedBy), nil)
}

// plainAuxiliary returns the unencrypted seeds, UEFI variables and TPM states of the VMs whose first disk is v.
func (s VolumeService) plainAuxiliary(ctx context.Context, v *pb.Volume) (plain []*pb.Volume, err error) {
	vms, err := s.Meta.VMs(ctx)
	for _, vm := range vms {
		for _, name := range vm.Disks {
			if role := vm.Roles[name]; vm.Volume != v.Name || role == "" || role == state.RoleCDROM {
				continue
			}
			aux, err := s.Meta.Volume(ctx, name)
			if err != nil {
				return nil, err
			}
			if aux.WrappedBy == "" {
				plain = append(plain, aux)
			}
		}
	}
	return plain, err
}

// encryptAuxiliary waits for its task, unless the command is detached.
func (s VolumeService) encryptAuxiliary(ctx context.Context, v *pb.Volume, key string) error {
	t, err := admin.Tasks(s.Session).Start(ctx, rekeyTask(v, key))
	if err != nil {
		return err
	}
	if s.Say("task %d is encrypting volume %s of the same VM", t.Id, v.Name); !s.TaskOptions.Detach {
		_, err = admin.Tasks(s.Session).Wait(ctx, t.Id)
	}
	return err
}

func rekeyTask(v *pb.Volume, key string) admin.TaskSpec {
	return admin.TaskSpec{Kind: "rekey", Arguments: rekeyArgs{v.Id, key}, Summary: "rekey volume " + v.Name,
		Scope: &pb.TaskScope{WriteVolumes: []uint64{v.Id}}, Join: true}
}

// startTenantRekey starts a task that gives a volume its tenant's key, unless it has that key.
func (s VolumeService) startTenantRekey(ctx context.Context, v *pb.Volume) error {
	tenant, err := userops.Tenants(s.Session).Named(ctx, v.Tenant)
	if err != nil || tenant.GetWrappedBy() == "" || tenant.WrappedBy == v.WrappedBy {
		return err
	}
	t, err := admin.Tasks(s.Session).Start(ctx, rekeyTask(v, ""))
	switch status.Of(err) {
	case status.OK:
		s.Say("task %d is encrypting volume %s with key %s of its tenant", t.Id, v.Name, tenant.WrappedBy)
	case status.Unsupported:
		s.Say("warning: volume %s does not have its tenant's key: run `cairn volume rekey %[1]s`", v.Name)
	default:
		return fmt.Errorf("volume %s belongs to tenant %s, but does not have its key: %w; run `cairn volume rekey %[1]s`", v.Name, v.Tenant, err)
	}
	return nil
}

// rekeyArgs are the arguments of a rekey task.
type rekeyArgs struct {
	Volume uint64 `json:"volume"`
	Key    string `json:"key"` // "" for the tenant's key, or else the volume's when the task runs, which an earlier task may have changed
}

// stepRewrite is the step of a rekey task once the new key is in use.
const stepRewrite = "rewrite"

func init() { admin.TaskKinds["rekey"] = runRekey }

func runRekey(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args rekeyArgs
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	v, err := run.Meta.Volume(ctx, ByID(args.Volume))
	if err != nil {
		return nil, err
	}
	tenant, err := userops.Tenants(run.Session).Named(ctx, v.Tenant)
	if err != nil {
		return nil, err
	}
	if args.Key, err = state.KeyForRekey(tenant, v, args.Key, run.Task().GetTenant() != "" || run.Meta.ForTenant()); err != nil {
		return nil, err
	}
	return nil, run.FailEarly(Volumes(run.Session).WhileAttached(ctx, v.Name, func(host string) error {
		if run.ID() != 0 {
			return rekeyInHalves(ctx, run, v, host, args.Key)
		}
		return metaclient.TellHost(ctx, run.Meta, host, pb.HostControlClient.RotateVolumeKey, &pb.RekeyRequest{Volume: v.Name, WrappedBy: args.Key})
	}, args.Key))
}

// rekeyInHalves commits a step between changing the key and rewriting the data. A later attempt
// that changed the key again would have to rewrite everything again.
func rekeyInHalves(ctx context.Context, run *admin.TaskRun, v *pb.Volume, host, key string) error {
	rotate := func(r *pb.RekeyRequest) error {
		return metaclient.TellHost(ctx, run.Meta, host, pb.HostControlClient.RotateVolumeKey, r)
	}
	if run.Step() != stepRewrite {
		if err := rotate(&pb.RekeyRequest{Volume: v.Name, WrappedBy: key, BeginOnly: true}); err != nil {
			return err
		}
		if err := run.Commit(ctx, stepRewrite, nil); err != nil {
			return err
		}
	}
	return whileCopying(ctx, run, "rekeying", v, host, func() error {
		if err := rotate(&pb.RekeyRequest{Volume: v.Name, WrappedBy: key, FinishOnly: true}); err != nil {
			return err
		}
		now, err := run.Meta.Volume(ctx, ByID(v.Id))
		if now.GetRekeying() {
			return status.Errorf(status.Unavailable, "volume %s has its new key, but host %s stopped before all older blocks were rewritten", v.Name, host)
		}
		return err
	})
}
