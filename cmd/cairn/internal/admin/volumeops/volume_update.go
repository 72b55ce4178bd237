// This file changes a volume's name, tags, tenant, QoS, compression and replica count.

package volumeops

import (
	"cmp"
	"context"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// QoSChange changes a volume's QoS limits and reservations. A nil field keeps its current
// value, and zero removes the limit or reservation.
type QoSChange struct {
	MaxIOPS      *uint64 `json:"iopsMax,omitempty" flag:"iops" doc:"IOPS limit; 0 for none"`
	MinIOPS      *uint64 `json:"iopsMin,omitempty" flag:"min-iops" doc:"IOPS reservation, which takes priority over other volumes on the same host"`
	MaxBandwidth *uint64 `json:"bytesPerSecondMax,omitempty" flag:"bandwidth,rate" doc:"throughput limit in bytes per second, such as 100M; 0 for none"`
	MinBandwidth *uint64 `json:"bytesPerSecondMin,omitempty" flag:"min-bandwidth,rate" doc:"throughput reservation in bytes per second, which takes priority over other volumes on the same host"`
	BurstMs      *uint32 `json:"burstMs,omitempty" flag:"burst,ms" doc:"time for which I/O may burst above the limit (default 1s)"`
}

// IsZero reports whether c changes nothing.
func (c QoSChange) IsZero() bool { return c == QoSChange{} }

// Check refuses a change that would give v invalid settings.
func (c QoSChange) Check(v *pb.Volume) error { return state.CheckQos(c.applyTo(state.OwnQos(v))) }

// applyTo returns current with the changes applied, or nil if c changes nothing.
func (c QoSChange) applyTo(current *pb.Qos) *pb.Qos {
	if c.IsZero() {
		return nil
	}
	q := &pb.Qos{
		IopsMax:           admin.ValueOr(c.MaxIOPS, current.GetIopsMax()),
		IopsMin:           admin.ValueOr(c.MinIOPS, current.GetIopsMin()),
		BytesPerSecondMax: admin.ValueOr(c.MaxBandwidth, current.GetBytesPerSecondMax()),
		BytesPerSecondMin: admin.ValueOr(c.MinBandwidth, current.GetBytesPerSecondMin()),
		BurstMs:           admin.ValueOr(c.BurstMs, current.GetBurstMs()),
	}
	return q
}

// UpdateVolume describes changes to a volume. Zero fields change nothing.
type UpdateVolume struct {
	request.Sets `kind:"volume" tells:"true"`

	Name       string            `json:"-" path:"name" doc:"name"`
	Replicas   uint32            `json:"replicas,omitempty" flag:"replicas" doc:"number of replicas, 1 to 5"`
	Tenant     *string           `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the volume; empty for none"`
	SetTags    map[string]string `json:"tags,omitempty" flag:"tag" typical:"true" doc:"tag as name=value, with the value taken literally"`
	RemoveTags []string          `json:"removeTags,omitempty" flag:"untag" doc:"name of a tag to remove"`
	QoSChange
	Compression   string `json:"compression,omitempty" flag:"compression,nonempty" enum:"on,off" doc:"off stops compressing the volume's blocks; on follows the cluster's setting"`
	AcrossTenants bool   `json:"acrossTenants,omitempty" flag:"across-tenants" doc:"allow --tenant for a disk of another tenant's VM"`
	// IfTags are the values that tags must have, "" if absent; otherwise the tags, tenant and QoS stay as
	// they are, and the error is status.Conflict.
	IfTags map[string]string `json:"-"`

	WarnMissingTags bool `json:"-"` // report each of RemoveTags that the volume does not have
}

// Update changes the replica count first, and then everything else in one atomic step.
func (s VolumeService) Update(ctx context.Context, r UpdateVolume) error {
	if err := cmp.Or(CheckCompression(r.Compression), s.checkUserTags(ctx, r.Name, r.SetTags)); err != nil {
		return err
	}
	if to := admin.ValueOr(r.Tenant, ""); to != "" && !r.AcrossTenants && s.TaskRun == nil { // a task changes only its own volumes
		if err := s.checkNewOwner(ctx, r.Name, to); err != nil {
			return err
		}
	}
	if r.Replicas != 0 {
		if err := s.SetReplicas(ctx, r.Name, r.Replicas); err != nil {
			return err
		}
	}
	if r.Tenant == nil && len(r.SetTags)+len(r.RemoveTags) == 0 && r.QoSChange.IsZero() && r.Compression == "" {
		if r.Replicas != 0 {
			return nil
		}
		_, err := s.Meta.Volume(ctx, r.Name) // nothing to change, but the volume must exist
		return err
	}
	if r.WarnMissingTags {
		if err := s.warnMissingTags(ctx, r.Name, r.RemoveTags); err != nil {
			return err
		}
	}
	op := &pb.UpdateVolume{Volume: r.Name, SetTags: r.SetTags, RemoveTags: r.RemoveTags, Tenant: r.Tenant, IfTags: r.IfTags}
	if r.Compression != "" {
		op.Uncompressed = new(r.Compression == "off")
	}
	if !r.QoSChange.IsZero() {
		v, err := s.Meta.Volume(ctx, r.Name)
		if err != nil {
			return err
		}
		op.Qos = r.QoSChange.applyTo(state.OwnQos(v))
	}
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: op}})
	if err != nil || r.Tenant == nil || s.TaskRun != nil { // a task creates its volumes with the right key
		return err
	}
	return s.startTenantRekey(ctx, res.Volume)
}

// warnMissingTags reports each of the named tags that a volume does not have.
func (s VolumeService) warnMissingTags(ctx context.Context, volume string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	v, err := s.Meta.Volume(ctx, volume)
	if err != nil {
		return err
	}
	for _, n := range names {
		if _, ok := v.Tags[n]; !ok {
			s.Say("volume %s has no tag %s", v.Name, units.Shown(n))
		}
	}
	return nil
}

// SetReplicas changes a volume's replica count. Replicas are added or removed in the background.
func (s VolumeService) SetReplicas(ctx context.Context, name string, replicas uint32) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: name, Replicas: replicas}}})
}

// Rename renames a detached volume.
func (s VolumeService) Rename(ctx context.Context, name, newName string) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: name, Name: newName}}})
}

// liveVolume returns a volume that is not deleted, which id:N also finds.
func liveVolume(ctx context.Context, s *admin.Session, name string) (*pb.Volume, error) {
	v, err := admin.LookedUp(s.Meta.Volume(ctx, name))
	if v.GetDeletedUnixNs() != 0 {
		return nil, admin.ErrAbsent
	}
	return v, err
}

func init() {
	admin.ObjectKinds["volume"] = admin.ObjectKind{Read: readVolume, CheckGone: checkVolumesGone}
}

func readVolume(ctx context.Context, s *admin.Session, name string) (any, error) {
	if ids.IsSnapshot(name) {
		return nil, status.Errorf(status.Invalid, "%s names a snapshot, not a volume: see `cairn snapshot --help`", name)
	}
	v, err := liveVolume(ctx, s, name)
	return etag.Settings(v), err
}

// checkNewOwner refuses to give a tenant a volume that is a disk of another tenant's VM, or of a VM that has another tenant's disk.
func (s VolumeService) checkNewOwner(ctx context.Context, volume, tenant string) error {
	v, err := s.Meta.Volume(ctx, volume)
	if err != nil || v.Tenant == tenant {
		return err
	}
	vms, err := s.Meta.VMs(ctx)
	for _, vm := range vms {
		if !slices.Contains(state.VolumesOf(vm), v.Name) {
			continue
		}
		has, err := s.tenantBeside(ctx, vm, v.Name, tenant)
		if err != nil {
			return err
		} else if has != "" && has != tenant {
			return status.Errorf(status.Held, "volume %s is a disk of VM %s, which has the data of tenant %s, whose users could read the data of tenant %s: remove it from that VM, or add --across-tenants",
				v.Name, vm.Name, has, tenant)
		}
	}
	return err
}

// tenantBeside returns the tenant of a VM, or else that of another of its disks if it is not the given one.
func (s VolumeService) tenantBeside(ctx context.Context, vm *pb.VM, disk, tenant string) (string, error) {
	has := vm.GetNeeds().GetTenant()
	for _, name := range append([]string{vm.Volume}, vm.Disks...) {
		if has != "" || tenant == "" || name == "" || name == disk {
			continue
		}
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return "", err
		} else if v.Tenant != tenant {
			has = v.Tenant
		}
	}
	return has, nil
}
