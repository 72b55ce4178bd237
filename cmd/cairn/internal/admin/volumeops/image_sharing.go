// This file shares base images with tenants, and finds the images that are shared with the caller.

package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ShareImage describes who may use an image.
type ShareImage struct {
	request.Sets `kind:"image"`

	Name    string   `json:"-" path:"name" doc:"name"`
	Tenants []string `json:"tenants,omitempty" flag:"tenant,list" doc:"tenants that may use it"`
	All     bool     `json:"all,omitempty" flag:"all" doc:"share it with all tenants, including future ones"`
}

// Share lets exactly these tenants create VMs and clones from an image, or all tenants.
func (s ImageService) Share(ctx context.Context, r ShareImage) error {
	if r.All == (len(r.Tenants) > 0) {
		return status.Errorf(status.Invalid, "say who may read image %s: give either --tenant with their names, or --all", r.Name)
	}
	if r.All {
		r.Tenants = []string{state.AllTenants}
	}
	return s.shareWith(ctx, r.Name, r.Tenants)
}

// Unshare hides an image from all tenants. Their clones keep reading from it.
func (s ImageService) Unshare(ctx context.Context, name string) error {
	return s.shareWith(ctx, name, nil)
}

func (s ImageService) shareWith(ctx context.Context, name string, tenants []string) error {
	v, err := s.Find(ctx, name)
	if err != nil {
		return err
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_ShareImage{ShareImage: &pb.ShareImage{Volume: v.Name, Tenants: tenants}}})
}

// eachShared calls take for the named image, or for each one if name is "", that is shared with the
// caller's tenant. Other callers see the images as volumes, and get none here.
func (s ImageService) eachShared(ctx context.Context, name string, take func(*pb.Volume) error) error {
	if !s.Meta.ForTenant() {
		return nil
	}
	return Volumes(s.Session).Each(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_SharedImages{SharedImages: name}}, take)
}

// volumeOrShared returns a volume that the caller can see, or else the shared image of that name.
func (s ImageService) volumeOrShared(ctx context.Context, name string) (*pb.Volume, error) {
	v, err := s.Meta.Volume(ctx, name)
	if status.Of(err) != status.NotFound || name == "" {
		return v, err
	}
	if serr := s.eachShared(ctx, name, func(image *pb.Volume) error { v, err = image, nil; return nil }); serr != nil {
		return nil, serr
	}
	return v, err
}
