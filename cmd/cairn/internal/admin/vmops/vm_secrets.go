// This file protects a VM's secrets: its TPM state, which may hold the only key to its disks, and its
// cloud-init seed.

package vmops

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// isUnwritten reports whether a volume has no data of its own.
func isUnwritten(v *pb.Volume) bool {
	return v.ChunkCount == 0 || v.ChunkCount == 1 && v.WrappedBy != "" && !v.WasPlain // the one chunk is its header
}

// usedTPM returns the name of the volume with a VM's TPM state, or "" unless that has data and would be deleted
// on leaving the VM.
func (s VMService) usedTPM(ctx context.Context, vm *pb.VM) (string, error) {
	name := state.VolumeWithRole(vm, state.RoleTPM)
	if name == "" {
		return "", nil
	}
	v, err := s.Meta.Volume(ctx, name)
	if status.Of(err) == status.NotFound || err == nil && (v.Tags[state.AuxiliaryTag] != vm.Name || isUnwritten(v) && v.Origin == nil) {
		return "", nil
	}
	return name, err
}

// checkNoUsedTPM refuses a change that would delete a used TPM state. otherwise ends the advice.
func (s VMService) checkNoUsedTPM(ctx context.Context, vm *pb.VM, otherwise string) error {
	name, err := s.usedTPM(ctx, vm)
	if err != nil || name == "" {
		return err
	}
	return status.Errorf(status.Held, "this would delete the TPM state of VM %s, which may hold the only key to its disks: "+
		"keep it as an ordinary volume with `cairn vm disk rm %[1]s %s`%s", vm.Name, name, otherwise)
}

// CheckSecretsStay refuses to give another tenant a copy of a VM's seed or, unless newTPM is set, of its TPM state.
func (c VMCopy) CheckSecretsStay(vm string, original *pb.VM, newTPM bool) error {
	if to := admin.ValueOr(c.Tenant, ""); to == "" || to == original.GetNeeds().GetTenant() || c.CopySecrets {
		return nil
	}
	secrets := slices.DeleteFunc(state.VolumesOf(original), func(name string) bool {
		role := original.Roles[name]
		return role != state.RoleSeed && (role != state.RoleTPM || newTPM) || slices.Contains(c.Without, name)
	})
	if len(secrets) == 0 {
		return nil
	}
	return status.Errorf(status.Conflict, "tenant %s would get the secrets of VM %s (TPM keys, or cloud-init user data and authorized SSH keys): "+
		"leave them out with --without %s, or add --copy-secrets", *c.Tenant, vm, strings.Join(secrets, ","))
}
