// This file creates volumes.

package volumeops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// CreateVolume describes a new volume.
type CreateVolume struct {
	request.Creates

	Name      string            `json:"name" doc:"name"`
	SizeBytes uint64            `json:"sizeBytes" flag:"size,size,required" doc:"size of the volume, such as 512M, 10G or 1T; a multiple of 4096 bytes"`
	Replicas  uint32            `json:"replicas,omitempty" flag:"replicas" doc:"number of replicas, 1 to 5 (default 3; with fewer failure domains, the rest are added when domains become available)"`
	Domain    string            `json:"failureDomain,omitempty" flag:"domain" shown:"host" doc:"failure domain that no two replicas share: host, rack or zone"`
	Tenant    string            `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the volume and whose quotas apply"`
	Thick     bool              `json:"thick,omitempty" flag:"thick" doc:"reserve space for the whole volume (thick provisioning)"`
	WrappedBy string            `json:"encryptedWith,omitempty" flag:"encrypt,joined" doc:"encrypt the volume; the optional value names the [[key]] that wraps its key"`
	Tags      map[string]string `json:"tags,omitempty" flag:"tag" doc:"tag as name=value, with the value taken literally"`
	QoSChange

	Compression string `json:"compression,omitempty" flag:"compression,nonempty" enum:"on,off" doc:"off keeps the volume uncompressed; on, the default, follows the cluster's setting"`
}

// CheckCompression refuses a value other than on, off or none.
func CheckCompression(value string) error {
	if value != "" && value != "on" && value != "off" {
		return status.Errorf(status.Invalid, "invalid value %.40q for compression: use on or off", value)
	}
	return nil
}

// Proto converts the request and applies its defaults.
func (r CreateVolume) Proto() *pb.CreateVolume {
	return &pb.CreateVolume{Name: r.Name, SizeBytes: r.SizeBytes, Replicas: r.Replicas, Domain: cmp.Or(r.Domain, "host"),
		Tenant: r.Tenant, Thick: r.Thick, Uncompressed: r.Compression == "off", WrappedBy: r.WrappedBy, Tags: r.Tags, Qos: r.QoSChange.applyTo(nil)}
}

// Create creates an empty volume.
func (s VolumeService) Create(ctx context.Context, r CreateVolume) (*pb.Volume, error) {
	if err := CheckCompression(r.Compression); err != nil {
		return nil, err
	}
	if s.IfNotExists() {
		all, err := s.ensureMany(ctx, []string{r.Name}, r)
		return cmp.Or(all...), err
	}
	res, err := s.create(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: r.Proto()}})
	return res.GetVolume(), err
}

// CreateMany atomically creates one volume like r for each of names, which must not be empty.
// It ignores r.Name.
func (s VolumeService) CreateMany(ctx context.Context, names []string, r CreateVolume) ([]*pb.Volume, error) {
	if err := CheckCompression(r.Compression); err != nil {
		return nil, err
	}
	if s.IfNotExists() {
		return s.ensureMany(ctx, names, r)
	}
	r.Name = names[0]
	if len(names) == 1 { // metadata nodes before state version 5 do not support CreateVolumes
		v, err := s.Create(ctx, r)
		if err != nil {
			return nil, err
		}
		s.noteOversize(ctx, v)
		return []*pb.Volume{v}, nil
	}
	res, err := s.create(ctx, &pb.Command{Op: &pb.Command_CreateVolumes{CreateVolumes: &pb.CreateVolumes{Like: r.Proto(), Names: names}}})
	if err == nil && len(res.Volumes) > 0 {
		s.noteOversize(ctx, res.Volumes[0])
	}
	return res.GetVolumes(), err
}

// checkDomainsKnown refuses to spread replicas over racks or zones while a host does not say which it is in.
func (s VolumeService) checkDomainsKnown(ctx context.Context, op *pb.CreateVolume) error {
	if op.Domain != "rack" && op.Domain != "zone" || op.Replicas == 1 || s.Meta.ForTenant() { // a tenant's users see no hosts
		return nil
	}
	hosts, err := s.HostViews(ctx)
	if names := health.Unlabelled(hosts, op.Domain); len(names) > 0 {
		return status.Errorf(status.Conflict, "replicas could share a %[1]s, because these hosts have no %[1]s label: %s; set it under [labels] in "+
			"host.toml and restart them, or use --domain host", op.Domain, units.Some(names))
	}
	return err
}

// The first host of a new cluster registers its stores a few seconds after the metadata service
// starts. Creating the first volume waits and polls for it.
const (
	firstHostMaxWait = 15 * time.Second
	firstHostPoll    = 100 * time.Millisecond
)

// create submits a command that creates volumes. If the cluster has no store yet, it waits for the
// first.
func (s VolumeService) create(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	op := cmp.Or(cmd.GetCreateVolume(), cmd.GetCreateVolumes().GetLike())
	if err := cmp.Or(s.checkUserTags(ctx, "", op.Tags), userops.Tenants(s.Session).CheckKnown(ctx, op.Tenant), s.checkDomainsKnown(ctx, op)); err != nil {
		return nil, err
	}
	wait := time.NewTimer(firstHostMaxWait)
	defer wait.Stop()
	for told := false; ; told = true {
		res, err := s.Meta.Do(ctx, cmd)
		if status.Of(err) != status.NoSpace || s.Meta.ForTenant() { // a tenant's users see no stores
			return res, err
		}
		hosts, herr := s.Meta.Hosts(ctx)
		if herr != nil || slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return len(h.Stores) > 0 }) {
			return nil, err
		}
		if !told {
			s.Say("waiting for the cluster's first host")
		}
		select {
		case <-ctx.Done():
			return nil, err
		case <-wait.C:
			return nil, err
		case <-time.After(firstHostPoll):
		}
	}
}

// Complete returns a volume, unless something is still filling it.
func (s VolumeService) Complete(ctx context.Context, name string) (*pb.Volume, error) {
	if err := state.CheckName("volume", name); err != nil {
		return nil, err
	}
	v, err := liveVolume(ctx, s.Session, name)
	switch {
	case err != nil:
		return nil, err
	case v.Unfinished || v.Tags[state.UnfinishedTag] != "" || v.Tags[RestoringTag] != "":
		return nil, admin.Unfinished("volume "+name, "an import or a restore has not completed")
	case v.Owner != "":
		return nil, admin.Unfinished("volume "+name, "it belongs to "+v.Owner)
	}
	return v, nil
}

// CompareSettings compares the settings that want gives.
func CompareSettings(d *admin.Differences, prefix string, v *pb.Volume, want *pb.CreateVolume) {
	v = proto.CloneOf(v)
	v.Qos, v.Replicas = state.OwnQos(v), max(v.Replicas, v.ReplicasWanted)
	if v.Tags[ImageTag] != "" && want.Tags[ImageTag] == "" {
		*d = append(*d, "it is an image")
	}
	d.Fields(prefix, v, want)
}

// ensureMany creates those of the volumes that are missing, and none if another one differs.
func (s VolumeService) ensureMany(ctx context.Context, names []string, r CreateVolume) ([]*pb.Volume, error) {
	var all []*pb.Volume
	var missing []string
	find := func() error {
		all, missing = nil, nil
		for _, r.Name = range names {
			v, err := s.Complete(ctx, r.Name)
			if errors.Is(err, admin.ErrAbsent) {
				missing = append(missing, r.Name)
				continue
			} else if err != nil {
				return status.New(status.Of(err), err.Error()) // a creation completes nothing
			}
			var d admin.Differences
			want := r.Proto()
			want.Domain = r.Domain // without its default
			CompareSettings(&d, "", v, want)
			d.Tenant(s.Session, v.Tenant, r.Tenant)
			d.Removed(state.OwnQos(v), cmp.Or(r.QoSChange.applyTo(state.OwnQos(v)), state.OwnQos(v)))
			if all = append(all, v); len(d) > 0 {
				return d.Err("volume " + r.Name)
			}
		}
		if len(missing) > 0 {
			return admin.ErrAbsent
		}
		return nil
	}
	err := admin.EnsureDone(s.Session, "volume "+units.Some(names), find, func() error {
		made, err := s.CreateMany(ctx, missing, r)
		all = append(all, made...)
		return err
	})
	slices.SortFunc(all, func(a, b *pb.Volume) int { return slices.Index(names, a.Name) - slices.Index(names, b.Name) })
	return all, err
}
