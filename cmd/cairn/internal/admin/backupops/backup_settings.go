// This file records a volume's settings in its backups, and applies them to a restored volume.

package backupops

import (
	"cmp"
	"context"
	"maps"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// settingsOf returns the settings of v that a restore applies.
func settingsOf(v *pb.Volume) *backup.VolumeSettings {
	tags := maps.Clone(v.Tags)
	maps.DeleteFunc(tags, func(name, _ string) bool { return describesIdentity(name) })
	q := state.OwnQos(v)
	return &backup.VolumeSettings{Replicas: max(v.Replicas, v.ReplicasWanted), Domain: v.Domain, Tenant: v.Tenant, Thick: v.Thick, Uncompressed: v.Uncompressed, Key: v.WrappedBy, Tags: tags,
		QoS: backup.VolumeQoS{MaxIOPS: q.GetIopsMax(), MinIOPS: q.GetIopsMin(), MaxBandwidth: q.GetBytesPerSecondMax(), MinBandwidth: q.GetBytesPerSecondMin(), BurstMs: q.GetBurstMs()}}
}

// describesIdentity reports whether cairn uses a tag to recognise one particular volume, such as an
// image or the volume of a Kubernetes claim. A copy must not have it.
func describesIdentity(tag string) bool {
	return tag == volumeops.RestoredFrom || strings.HasPrefix(tag, "cairn.") || strings.HasPrefix(tag, "csi-")
}

// restoredVolume returns the name, tenant and key of the volume that r creates, and the replica count
// if r gives one. As with a clone, a volume that changes its tenant does not keep the old tenant's
// key: destroying either tenant's key must affect that tenant's volumes and no others.
func (s BackupService) restoredVolume(ctx context.Context, r RestoreBackup, was backup.VolumeSettings) (volumeops.CreateVolume, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	if err == nil && r.Tenant != nil && s.TaskRun == nil {
		err = userops.Tenants(s.Session).CheckKnown(ctx, *r.Tenant)
	}
	if err != nil {
		return volumeops.CreateVolume{}, err
	}
	tenant := was.Tenant
	if len(rep.Tenants) == 1 && rep.Pool.GetCapacityBytes() == 0 { // a tenant's user sees that tenant only, and no capacity
		tenant = rep.Tenants[0].Name
	}
	v := volumeops.CreateVolume{Name: r.Name, Replicas: r.Replicas, Tenant: admin.ValueOr(r.Tenant, tenant)}
	if was.Uncompressed && rep.StateVersion >= state.CompressionFormat { // before that, nothing is compressed
		v.Compression = "off"
	}
	for _, t := range rep.Tenants {
		if t.Name == v.Tenant {
			v.WrappedBy = t.WrappedBy
		}
	}
	switch {
	case v.WrappedBy != "" && (r.Key == "" || r.Key == vault.Default): // the tenant's key
	case r.Key != "":
		v.WrappedBy = r.Key
	case r.Unencrypted || was.Key == "":
	case v.Tenant == was.Tenant:
		v.WrappedBy = was.Key
	default:
		v.WrappedBy = vault.Default
	}
	return v, nil
}

// restoreChoices returns the volumes that a restore tries to create, best first. A smaller cluster
// may not be able to place the volume as it was, and that must not keep the data from coming back.
func restoreChoices(v volumeops.CreateVolume, was backup.VolumeSettings) (choices []volumeops.CreateVolume) {
	given := v.Replicas
	add := func(domain string, replicas uint32) {
		if v.Domain == domain && v.Replicas == replicas {
			return
		}
		v.Domain, v.Replicas = domain, replicas
		if v.Thick = was.Thick; v.Thick {
			choices = append(choices, v)
		}
		v.Thick = false
		choices = append(choices, v)
	}
	replicas := cmp.Or(given, was.Replicas)
	add(cmp.Or(was.Domain, "host"), replicas)
	add("host", replicas)
	if given == 0 && was.Replicas > 1 {
		add("host", 0)
	}
	return choices
}

// warnOfDifferences reports the settings that a restored volume v does not get.
func (s BackupService) warnOfDifferences(r RestoreBackup, was backup.VolumeSettings, v *pb.Volume) {
	if r.Replicas == 0 && was.Replicas > v.Replicas {
		s.Say("warning: the volume had %s, but this cluster can place only %d for now", units.Count(was.Replicas, "replica"), v.Replicas)
	}
	if was.Domain != "" && was.Domain != v.Domain {
		s.Say("warning: the volume had one replica per %s, but this cluster has too few; it gets one per host", was.Domain)
	}
	if was.Thick && !v.Thick {
		s.Say("warning: the volume was thick, but its space cannot be reserved; it is restored as a thin volume")
	}
}

// applyTagsAndQoS runs after the data is written, so that the limits do not slow the restore down.
// A setting that the user may not make is reported and left out.
func (s BackupService) applyTagsAndQoS(ctx context.Context, id uint64, was backup.VolumeSettings) error {
	updates := map[string]*pb.UpdateVolume{}
	tags := maps.Clone(was.Tags)
	if delete(tags, volumeops.PartOf); len(tags) > 0 { // see applyPartOf
		updates["tags"] = &pb.UpdateVolume{Volume: volumeops.ByID(id), SetTags: tags}
	}
	if q := was.QoS; q != (backup.VolumeQoS{}) {
		updates["I/O limits"] = &pb.UpdateVolume{Volume: volumeops.ByID(id),
			Qos: &pb.Qos{IopsMax: q.MaxIOPS, IopsMin: q.MinIOPS, BytesPerSecondMax: q.MaxBandwidth, BytesPerSecondMin: q.MinBandwidth, BurstMs: q.BurstMs}}
	}
	for what, op := range updates {
		switch err := s.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: op}}); status.Of(err) {
		case status.OK:
		case status.Permission, status.TooBig, status.Invalid:
			s.Say("warning: the volume's %s were not restored: %v", what, err)
		default:
			return err
		}
	}
	return nil
}

// applyPartOf restores a user's tag named PartOf, once the volume no longer needs that name to mark it
// as unfinished.
func (s BackupService) applyPartOf(ctx context.Context, volume string, was backup.VolumeSettings) error {
	value, has := was.Tags[volumeops.PartOf]
	if !has {
		return nil
	}
	err := volumeops.Volumes(s.Session).Tag(ctx, volume, volumeops.PartOf, value)
	if kind := status.Of(err); kind == status.TooBig || kind == status.Invalid {
		s.Say("warning: the volume's tag %s was not restored: %v", volumeops.PartOf, err)
		return nil
	}
	return err
}
