// This file manages base images, from which the disks of new VMs are cloned.

package volumeops

import (
	"context"
	"errors"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A base image is a volume with a snapshot named ImageSnapshot, from which new disks are cloned.
// The tag ImageTag is set last, so a volume that has it is complete.
const (
	ImageTag      = state.ImageTag
	ImageSnapshot = state.ImageSnapshot
)

// Golden is the JSON form of a base image.
type Golden struct {
	_ struct{} `doc:"a base image"`

	Name      string   `json:"name" doc:"name"`
	SizeBytes uint64   `json:"sizeBytes" doc:"size in bytes"`
	Created   string   `json:"created" doc:"when it was created, in RFC 3339"`
	From      string   `json:"from" doc:"name of the file that it was imported from"`
	Clones    []string `json:"clones" doc:"volumes that are cloned from it"`
	// SharedWith lists the tenants that may use it, or "*" for all. A tenant's users see only their own.
	SharedWith []string `json:"sharedWith,omitempty" doc:"tenants that may use it, or * for all"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// OfImages reports whether v is a base image or a VM's auxiliary volume, which have their own
// commands.
func OfImages(v *pb.Volume) bool {
	_, image := v.Tags[ImageTag]
	_, seed := v.Tags[SeedTag]
	return image || seed
}

// ImportImage describes a new base image.
type ImportImage struct {
	request.Creates

	Name     string `json:"name" doc:"name"`
	Path     string `json:"url" sample:"https://example.net/debian.qcow2" doc:"HTTP or HTTPS URL without a password or a query, which a host downloads"`
	SHA256   string `json:"sha256,omitempty" flag:"sha256" doc:"expected SHA-256 checksum of the file"`
	Format   string `json:"format,omitempty" flag:"format" sample:"qcow2" doc:"format of the image, such as qcow2 or raw.gz; raw imports the bytes unchanged (default: the one that the file's name stands for, or raw)"`
	Replicas uint32 `json:"replicas,omitempty" flag:"replicas" doc:"number of replicas, 1 to 5 (default 3; with fewer failure domains, the rest are added when domains become available)"`
}

// Import creates a base image from a file, a URL or standard input.
func (s ImageService) Import(ctx context.Context, r ImportImage) error {
	return s.importImage(ctx, r, image.Source{In: os.Stdin, Say: s.Say}, false)
}

// ImportOnHost is Import for a server, whose files and network its callers may not use: only a task
// downloads the image.
func (s ImageService) ImportOnHost(ctx context.Context, r ImportImage) error {
	if !image.IsHTTP(r.Path) {
		return status.Errorf(status.Invalid, "%.80q is not an HTTP or HTTPS URL", image.ShownPath(r.Path))
	}
	return s.importImage(ctx, r, image.Source{}, true)
}

func (s ImageService) importImage(ctx context.Context, r ImportImage, src image.Source, onlyTask bool) (err error) {
	if src.Path, src.Format, src.Web = r.Path, r.Format, true; r.SHA256 != "" {
		if src.SHA256, err = image.ParseSHA256(r.SHA256); err != nil {
			return err
		}
	}
	return Volumes(s.Session).startImport(ctx, importArgs{Name: r.Name, Replicas: r.Replicas, Image: true, onlyTask: onlyTask}, src)
}

// finishImage turns an imported volume into a base image. It can be repeated.
func (s ImageService) finishImage(ctx context.Context, name, from string) error {
	if s.TaskRun == nil {
		var cancel context.CancelFunc
		ctx, cancel = admin.Uninterruptible(ctx)
		defer cancel()
	}
	v, err := s.Meta.Volume(ctx, name)
	if err == nil && !slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool { return l.Name == ImageSnapshot }) {
		_, err = Snapshots(s.Session).Create(ctx, CreateSnapshot{Name: ImageSnapshot, Volumes: []string{name}})
	}
	if err == nil {
		err = Volumes(s.Session).Tag(ctx, name, ImageTag, fileName(from))
	}
	if err != nil && s.TaskRun == nil {
		return errors.Join(err, Volumes(s.Session).DiscardVolume(name))
	}
	return err
}

func (s VolumeService) Tag(ctx context.Context, volume, name, value string) error {
	op := &pb.UpdateVolume{Volume: volume, SetTags: map[string]string{name: value}}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: op}})
}

// fileName returns the last element of a path or URL, without the query string, truncated to fit in
// a tag.
func fileName(from string) string {
	if from == "-" {
		return "standard input"
	}
	from = path.Base(image.ShownPath(from))
	return strings.ToValidUTF8(from[:min(len(from), 200)], "")
}

// Find returns the volume of a base image, which may be a shared one.
func (s ImageService) Find(ctx context.Context, name string) (*pb.Volume, error) {
	v, err := s.volumeOrShared(ctx, name)
	if status.Of(err) == status.NotFound {
		return nil, status.Errorf(status.NotFound, "there is no image %q: `cairn image ls` lists them", name)
	}
	if err != nil {
		return nil, err
	}
	if _, ok := v.Tags[ImageTag]; !ok {
		return nil, status.Errorf(status.Invalid, "%s is a volume, not an image: `cairn image ls` lists the images", name)
	}
	return v, nil
}

// Each calls take for each base image, including those that are shared with the caller's tenant.
func (s ImageService) Each(ctx context.Context, take func(Golden)) error {
	clones, err := Snapshots(s.Session).Clones(ctx)
	if err != nil {
		return err
	}
	each := func(v *pb.Volume) error {
		from, ok := v.Tags[ImageTag]
		if !ok {
			return nil
		}
		g := Golden{Name: v.Name, SizeBytes: v.SizeBytes, Created: units.Time(v.CreatedUnixNs), From: from, Clones: []string{}, SharedWith: v.SharedWith, ETag: etag.Of(v)}
		for _, l := range v.Layers {
			g.Clones = append(g.Clones, clones[SnapshotKey{v.Id, l.Id}]...)
		}
		take(g)
		return nil
	}
	if err := Volumes(s.Session).Each(ctx, AllVolumes(), each); err != nil {
		return err
	}
	return s.eachShared(ctx, "", each)
}

// RemoveImage names the image to delete.
type RemoveImage struct {
	request.Removes `kind:"image"`

	Name string `json:"-" path:"name" doc:"name"`
}

// Remove removes a base image that has no clones.
func (s ImageService) Remove(ctx context.Context, r RemoveImage) error {
	v, err := s.Find(ctx, r.Name)
	if err != nil {
		return err
	}
	if s.Meta.ForTenant() && v.Tenant == "" {
		return status.Errorf(status.Permission, "image %s is only shared with your tenant: ask an operator to remove it", v.Name)
	}
	return Volumes(s.Session).Remove(ctx, RemoveVolume{Name: r.Name, Keep: request.Span(DefaultKeep)})
}

func init() { admin.ObjectKinds["image"] = admin.ObjectKind{Read: readImage} }

func readImage(ctx context.Context, s *admin.Session, name string) (any, error) {
	v, err := admin.LookedUp(Images(s).Find(ctx, name))
	return etag.Settings(v), err
}

// Clone creates a volume from a base image. A size of 0 keeps the image's size, and an empty tenant
// keeps the image's tenant.
func (s ImageService) Clone(ctx context.Context, golden, name, tenant, wrappedBy string, size uint64) (*pb.Volume, error) {
	g, err := s.Find(ctx, golden)
	if err != nil {
		return nil, err
	}
	op := &pb.CloneVolume{Volume: golden, Snapshot: ImageSnapshot, Name: name, WrappedBy: wrappedBy}
	if tenant != "" && tenant != g.Tenant {
		op.Tenant = &tenant
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: op}})
	if err != nil {
		return nil, err
	}
	switch has := res.Volume.SizeBytes; {
	case size == 0 || size == has:
		return res.Volume, nil
	case size < has:
		err = status.Errorf(status.Invalid, "a disk of %s is too small for image %s, which is %s", ids.FormatSize(size), golden, ids.FormatSize(has))
	default:
		err = Volumes(s.Session).Grow(ctx, name, size)
	}
	if err != nil {
		return nil, errors.Join(err, Volumes(s.Session).DiscardVolume(name))
	}
	return res.Volume, nil
}
