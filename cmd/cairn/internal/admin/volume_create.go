// This file creates volumes.

package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// CreateVolume describes a new volume.
type CreateVolume struct {
	Name      string
	SizeBytes uint64
	Replicas  uint32 // 0: three, or as many as the cluster has failure domains for
	Domain    string // failure domain: host (the default), rack or zone
	Tenant    string
	Thick     bool   // reserve space for the whole volume
	WrappedBy string // name of the encryption key that wraps the volume's key; "": the tenant's default
	Tags      map[string]string
	QoS       QoSChange
}

// proto converts the request and applies its defaults.
func (r CreateVolume) proto() *pb.CreateVolume {
	return &pb.CreateVolume{Name: r.Name, SizeBytes: r.SizeBytes, Replicas: r.Replicas, Domain: cmp.Or(r.Domain, "host"),
		Tenant: r.Tenant, Thick: r.Thick, WrappedBy: r.WrappedBy, Tags: r.Tags, Qos: r.QoS.applyTo(nil)}
}

// Create creates an empty volume.
func (s VolumeService) Create(ctx context.Context, r CreateVolume) (*pb.Volume, error) {
	res, err := s.create(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: r.proto()}})
	return res.GetVolume(), err
}

// CreateMany atomically creates one volume like r for each of names, which must not be empty.
// It ignores r.Name.
func (s VolumeService) CreateMany(ctx context.Context, names []string, r CreateVolume) ([]*pb.Volume, error) {
	r.Name = names[0]
	if len(names) == 1 { // metadata nodes before state version 5 do not support CreateVolumes
		v, err := s.Create(ctx, r)
		if err != nil {
			return nil, err
		}
		s.noteOversize(ctx, v)
		return []*pb.Volume{v}, nil
	}
	res, err := s.create(ctx, &pb.Command{Op: &pb.Command_CreateVolumes{CreateVolumes: &pb.CreateVolumes{Like: r.proto(), Names: names}}})
	if err == nil && len(res.Volumes) > 0 {
		s.noteOversize(ctx, res.Volumes[0])
	}
	return res.GetVolumes(), err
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
	if err := s.checkUserTags(ctx, "", cmp.Or(cmd.GetCreateVolume(), cmd.GetCreateVolumes().GetLike()).GetTags()); err != nil {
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
