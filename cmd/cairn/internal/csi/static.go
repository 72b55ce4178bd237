// This file prepares existing and deleted volumes for use as PersistentVolumes.

package csi

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"slices"
	"strings"
	"text/template"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Static describes a PersistentVolume for an existing volume. Empty fields default to what the volume's
// former claim had.
type Static struct {
	Volume   string // a name or id:N
	Claim    string // NAMESPACE/NAME of a claim to bind to it
	Class    string // StorageClass
	Format   string // ext4, xfs or block
	ReadOnly bool
	Delete   bool // the driver deletes the volume with its claim
}

//go:embed static.yaml.tmpl
var staticText string

// Check refuses a description that is invalid for any volume.
func (r Static) Check() error {
	namespace, claim, _ := strings.Cut(r.Claim, "/")
	switch {
	case r.Claim != "" && (namespace == "" || claim == "" || strings.Contains(claim, "/")):
		return status.Errorf(status.Invalid, "%q is not a valid claim: use NAMESPACE/NAME", r.Claim)
	case !slices.Contains([]string{"", "ext4", "xfs", "block"}, r.Format):
		return status.Errorf(status.Invalid, "%q is not a valid format: use ext4, xfs or block", r.Format)
	case r.ReadOnly && r.Format == "block":
		return status.Errorf(status.Invalid, "a raw block volume cannot be read-only: use a clone of it")
	}
	return nil
}

// Manifest returns a PersistentVolume and its claim as YAML. With r.Delete it hands the volume over to
// the driver; otherwise it changes nothing.
func Manifest(ctx context.Context, s *admin.Session, r Static) (string, error) {
	d := newDriver(Config{Cluster: s})
	v, err := d.read(ctx, r.Volume)
	if err != nil {
		return "", err
	}
	if v.DeletedUnixNs > 0 || abandoned(v.Volume) {
		return "", status.Errorf(status.NotFound, "volume %s was deleted: `cairn csi undelete id:%d` restores it", v.Name, v.Id)
	}
	r.Format = cmp.Or(r.Format, v.Tags[formatTag], "ext4")
	if err := r.Check(); err != nil {
		return "", err
	}
	cluster, err := d.cluster(ctx)
	if err != nil {
		return "", err
	}
	namespace, claim, _ := strings.Cut(cmp.Or(r.Claim, claimOf(v.Volume)), "/")
	if r.Delete {
		tags := map[string]string{adoptedTag: "true", formatTag: r.Format} // Undelete needs the format and the claim
		if claim != "" {
			tags[namespaceTag], tags[claimTag] = shortened(namespace, maxTagBytes-len(namespaceTag)), shortened(claim, maxTagBytes-len(claimTag))
		}
		if err := volumeops.Volumes(s).Update(ctx, volumeops.UpdateVolume{Name: byID(v.Volume), SetTags: tags}); err != nil {
			return "", err
		}
	}
	var out strings.Builder
	err = template.Must(template.New("").Parse(staticText)).Execute(&out, map[string]any{"R": r, "Name": fmt.Sprintf("cairn-%d-%.8s", v.Id, cmp.Or(v.cluster, "0")), "Handle": v.handle().String(),
		"Bytes": fmt.Sprint(v.SizeBytes), "Driver": Name, "Key": topologyKey, "Cluster": cluster, "Namespace": namespace, "Claim": claim})
	return out.String(), err
}

// claimOf returns NAMESPACE/NAME of the claim for which the driver has made or adopted v, or "".
func claimOf(v *pb.Volume) string {
	if v.Tags[claimTag] == "" {
		return ""
	}
	return v.Tags[namespaceTag] + "/" + v.Tags[claimTag]
}

// Undelete restores a volume that Kubernetes has deleted, and returns it as id:N. which is the claim's
// NAMESPACE/NAME, the PersistentVolume's name, or the volume's name or id:N.
func Undelete(ctx context.Context, s *admin.Session, which string) (string, error) {
	v, err := findDeleted(ctx, s, which)
	if err != nil {
		return "", err
	}
	// A deleted clone needs its parents, which become abandoned volumes again.
	chain := []*pb.Volume{v}
	for c := v; c.DeletedUnixNs > 0 && c.Origin != nil; {
		var err error
		c, err = s.Meta.Volume(ctx, handle{volume: c.Origin.VolumeId}.ref())
		if err != nil && status.Of(err) != status.NotFound { // NotFound: another tenant's
			return "", err
		}
		if c.GetDeletedUnixNs() == 0 {
			break
		}
		chain = append(chain, c)
	}
	var parents []*pb.Volume // that have been undeleted
	for _, c := range slices.Backward(chain) {
		if err == nil && c.DeletedUnixNs > 0 {
			if err = volumeops.Volumes(s).Undelete(ctx, volumeops.UndeleteVolume{Name: byID(c)}); err == nil && c != v {
				parents = append(parents, c)
			}
		}
	}
	for _, parent := range parents { // also after a failure, or nothing would delete them again
		if cmp.Or(parent.Tags[nameTag], parent.Tags[adoptedTag]) == "" {
			s.Say("volume %s is undeleted too, because the claim is a clone of it", parent.Name)
		} else {
			err = cmp.Or(err, volumeops.Volumes(s).Update(ctx, volumeops.UpdateVolume{Name: byID(parent), SetTags: deletedNow()}))
		}
	}
	if err != nil {
		return "", err
	}
	return byID(v), volumeops.Volumes(s).Update(ctx, volumeops.UpdateVolume{Name: byID(v), RemoveTags: append([]string{deletedTag}, publishTags...)})
}

func findDeleted(ctx context.Context, s *admin.Session, which string) (*pb.Volume, error) {
	id := uint64(0)
	if strings.HasPrefix(which, "id:") {
		v, err := s.Meta.Volume(ctx, which)
		if err != nil {
			return nil, err
		}
		id = v.Id
	}
	var matches []*pb.Volume
	var names []string
	for _, q := range []*pb.QueryRequest{volumeops.AllVolumes(), volumeops.DeletedVolumes()} {
		err := volumeops.Volumes(s).Each(ctx, q, func(v *pb.Volume) error {
			if (v.DeletedUnixNs > 0 || abandoned(v)) && (v.Id == id || which != "" && slices.Contains([]string{claimOf(v), v.Tags[nameTag], v.Name}, which)) {
				matches = append(matches, v)
				names = append(names, fmt.Sprintf("id:%d (deleted %s)", v.Id, cmp.Or(v.Tags[deletedTag], units.Time(v.DeletedUnixNs))))
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	switch len(matches) {
	case 0:
		return nil, status.Errorf(status.NotFound, "there is no deleted claim or volume %q: `cairn volume ls --deleted` lists what can be undeleted, "+
			"and `cairn csi pv` prints the manifest for a volume that exists", which)
	case 1:
		return matches[0], nil
	}
	return nil, status.Errorf(status.Conflict, "%d deleted volumes match %s: specify one of %s", len(matches), which, strings.Join(names, ", "))
}
