// This file implements shared images: base images of no tenant that tenants may clone.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A base image is a volume with the tag ImageTag and a snapshot named ImageSnapshot.
const (
	ImageTag      = "cairn.image" // its value is the name of the source file
	ImageSnapshot = "image"
)

// AllTenants stands for every tenant in pb.Volume.shared_with. It is not a valid name.
const AllTenants = "*"

const maxSharedWith = 256 // named tenants of one image

func (a *apply) shareImage(op *pb.ShareImage) (*pb.Result, error) {
	v, err := a.find(op.Volume)
	if err != nil {
		return nil, err
	}
	tenants := slices.Compact(slices.Sorted(slices.Values(op.Tenants)))
	if len(tenants) > 0 {
		if err := cmp.Or(checkShareable(v), a.checkSharedWith(tenants)); err != nil {
			return nil, err
		}
	}
	v.SharedWith = tenants
	put(a.kv, key(tVolume, v.Id), v)
	switch {
	case len(tenants) == 0:
		a.event("image %s is not shared", v.Name)
	case tenants[0] == AllTenants:
		a.event("image %s is shared with all tenants", v.Name)
	default:
		a.event("image %s is shared with %s", v.Name, listed(tenants))
	}
	return &pb.Result{Volume: v}, nil
}

func checkShareable(v *pb.Volume) error {
	if _, tagged := v.Tags[ImageTag]; !tagged || snapshot(v, ImageSnapshot) == nil {
		return status.Errorf(status.Invalid, "%s is a volume, not an image: `cairn image ls` lists the images", v.Name)
	}
	if v.Tenant != "" {
		return status.Errorf(status.Invalid, "image %s belongs to tenant %s, whose users can change it: "+
			"take it from them first with `cairn volume set %[1]s --tenant=`", v.Name, v.Tenant)
	}
	return nil
}

func (a *apply) checkSharedWith(tenants []string) error {
	if slices.Equal(tenants, []string{AllTenants}) {
		return nil
	}
	if len(tenants) > maxSharedWith {
		return status.Errorf(status.TooBig, "an image can be shared with at most %d named tenants: share it with all", maxSharedWith)
	}
	for _, name := range tenants {
		if !validName(name) || a.kv.Get(key(tTenant, name)) == nil {
			return status.Errorf(status.NotFound, "there is no tenant %.64q: `cairn tenant ls` lists them", name)
		}
	}
	return nil
}

// unshareWith takes a removed tenant off all images, so that a new tenant of that name inherits none.
func (a *apply) unshareWith(tenant string) {
	if FormatOf(a.kv) < 7 {
		return
	}
	var images []*pb.Volume
	a.kv.Scan(key(tVolume), nil, func(_, row []byte) bool {
		v := &pb.Volume{}
		if decode(row, v); slices.Contains(v.SharedWith, tenant) {
			images = append(images, v)
		}
		return true
	})
	for _, v := range images {
		v.SharedWith = slices.DeleteFunc(v.SharedWith, func(name string) bool { return name == tenant })
		put(a.kv, key(tVolume, v.Id), v)
	}
}

// sharedView returns all that a tenant's users may know about v, or nil unless it is an image that is
// shared with the tenant. v may be nil.
func sharedView(v *pb.Volume, tenant string) *pb.Volume {
	if !slices.Contains(v.GetSharedWith(), AllTenants) && !slices.Contains(v.GetSharedWith(), tenant) || v.DeletedUnixNs > 0 || checkShareable(v) != nil {
		return nil
	}
	return &pb.Volume{Id: v.Id, Name: v.Name, SizeBytes: snapshot(v, ImageSnapshot).SizeBytes, CreatedUnixNs: v.CreatedUnixNs,
		Tags: map[string]string{ImageTag: ""}, SharedWith: []string{cmp.Or(tenant, AllTenants)},
		Layers: []*pb.Layer{{Id: snapshot(v, ImageSnapshot).Id, Name: ImageSnapshot, State: pb.LayerState_LAYER_STATE_SNAPSHOT}}}
}

// SharedImages answers a query for the images that are shared with a tenant: for all of them if name
// is "". The images are not the tenant's volumes, so no other query or call reaches them.
func SharedImages(kv KV, tenant, name string, rep *pb.QueryReply) []*Rows {
	if name != "" {
		if v := sharedView(VolumeByName(kv, name), tenant); v != nil {
			rep.Volumes = []*pb.Volume{v}
		}
		return nil
	}
	var view *pb.Volume // of the most recently decoded row
	return []*Rows{{prefix: key(tVolume), field: rowVolumes, keep: func(row []byte) bool {
		v := &pb.Volume{}
		decode(row, v)
		view = sharedView(v, tenant)
		return view != nil
	}, complete: func(KV, []byte) []byte { return encode(view) }}}
}

// cloneSource allows a clone of the tenant's own volume or of a shared image. The clone is the tenant's.
func (s scope) cloneSource(op *pb.CloneVolume) error {
	if op.Snapshot != ImageSnapshot || sharedView(VolumeByName(s.kv, op.Volume), s.tenant) == nil {
		return s.volume(op.Volume)
	}
	op.Tenant = &s.tenant
	return nil
}
