// This file finds volumes by their handles, and defines the names and tags that the driver gives them.

package csi

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Kubernetes names are longer than cairn's names and allow other characters. Volumes and snapshots
// are therefore named after a hash of their Kubernetes name.
const (
	prefix      = "csi-"       // prefix of the volumes and snapshots that this driver creates
	basePrefix  = "csi-base-"  // prefix of the internal snapshot from which a volume is cloned
	groupPrefix = "csi-group-" // prefix of group snapshots
)

func hashed(name string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(name)))[:40] }

// The tags of volumes. Backups leave out all that begin with "csi-".
const (
	nameTag      = "csi-name"          // the PersistentVolume for which the driver has made it
	claimTag     = "csi-pvc-name"      // its claim
	namespaceTag = "csi-pvc-namespace" // its claim's namespace
	formatTag    = "csi-format"        // what its claim asked for: ext4, xfs or block
	clusterTag   = "csi-cluster"       // the cluster's ID, if the driver has never issued a bare handle for it
	sourceTag    = "csi-source"        // its content source
	keepTag      = "csi-keep"          // for how long it can be undeleted, if its StorageClass says so or it was abandoned
	flattenTag   = "csi-flatten"       // it is a clone that must become independent of its parent
	adoptedTag   = "csi-adopted"       // the driver did not make it, but a user has allowed it to delete it
	nodeTag      = "csi-node"          // the node to which it is published
	modeTag      = "csi-mode"          // the mode in which it is published
	handleTag    = "csi-handle"        // the handle by which it is published; absent if that is bare
	deletedTag   = state.AbandonedTag  // when Kubernetes deleted it; it remains for its snapshots or clones
)

// maxTagBytes is cairn's limit for a tag's name and value together.
const maxTagBytes = 256

// shortened cuts text to at most n bytes.
func shortened(text string, n int) string { return strings.ToValidUTF8(text[:min(len(text), n)], "") }

// abandoned reports whether Kubernetes has deleted a volume that still exists.
func abandoned(v *pb.Volume) bool { return v.Tags[deletedTag] != "" }

// byID returns the name that refers to v even if it is renamed or its name is reused.
func byID(v *pb.Volume) string { return handle{volume: v.Id}.ref() }

// found is a volume, with the ID of its cluster.
type found struct {
	*pb.Volume
	cluster string
}

// handle returns the handle with the cluster's ID, which is valid for any volume.
func (v found) handle() handle { return handle{v.Id, v.cluster} }

// issued returns the handle that CreateVolume has returned, if the driver has made the volume.
func (v found) issued() handle {
	if v.Tags[nameTag] != "" && v.Tags[clusterTag] == "" {
		return handle{volume: v.Id}
	}
	return v.handle()
}

// has reports whether id is a handle of the volume.
func (v found) has(id string) bool {
	return id == v.handle().String() || v.Tags[clusterTag] == "" && id == handle{volume: v.Id}.String()
}

// read returns the volume with a name or an id:N, which may be deleted.
func (d *driver) read(ctx context.Context, name string) (found, error) {
	rep, err := d.s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}})
	if err != nil {
		return found{}, err
	}
	if len(rep.Volumes) != 1 {
		return found{}, state.NoVolume(name)
	}
	return found{rep.Volumes[0], rep.ClusterUuid}, nil
}

// clusterID returns the cluster's random ID, or "" if it has none yet.
func (d *driver) clusterID(ctx context.Context) (string, error) {
	rep, err := d.s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}}) // every reply carries the ID
	return rep.GetClusterUuid(), err
}

// foreignHandle is the error for a handle that another cluster has issued. Its kind is NotFound.
type foreignHandle struct{ error }

func (e foreignHandle) Unwrap() error { return e.error }

func otherCluster(id, cluster string) error {
	return foreignHandle{status.Errorf(status.NotFound, "handle %s is of another cairn cluster than the driver's (%s): give the driver a login for "+
		"that cluster, or remove the Kubernetes object and its finalizers", id, cluster)}
}

// lookup returns the volume with a CSI volume ID, even if it is abandoned.
func (d *driver) lookup(ctx context.Context, id string) (found, error) {
	h, ok := parseHandle(id)
	if !ok {
		return found{}, status.Errorf(status.NotFound, "there is no volume %q: `cairn csi pv VOLUME` shows a volume's handle", id)
	}
	v, err := d.read(ctx, handle{volume: h.volume}.ref())
	if status.Of(err) == status.NotFound && h.cluster != "" {
		v.cluster, err = d.clusterID(ctx)
	}
	switch {
	case err != nil:
		return found{}, err
	case h.cluster != "" && h.cluster != v.cluster:
		return found{}, otherCluster(id, v.cluster)
	case v.Volume == nil || v.DeletedUnixNs > 0:
		return found{}, status.Errorf(status.NotFound, "there is no volume %s", id)
	case h.cluster == "" && v.Tags[clusterTag] != "":
		return found{}, foreignHandle{status.Errorf(status.NotFound, "handle %s was not issued by this cairn cluster, whose volume id:%[1]s has the handle %s: "+
			"check the driver's login, or remove the Kubernetes object and its finalizers", id, v.handle())}
	}
	return v, nil
}

// volume returns the volume with a CSI volume ID, unless Kubernetes has deleted it.
func (d *driver) volume(ctx context.Context, id string) (found, error) {
	v, err := d.lookup(ctx, id)
	if err == nil && abandoned(v.Volume) {
		return found{}, status.Errorf(status.NotFound, "volume %s was deleted: `cairn csi undelete id:%d` restores it", id, v.Id)
	}
	return v, err
}

// unlessGone returns the result of a deletion whose object could not be found. Another cluster's
// object is not gone, and Kubernetes must not forget it.
func unlessGone(err error) error {
	if _, foreign := err.(foreignHandle); foreign {
		return gstatus.Error(codes.FailedPrecondition, err.Error())
	}
	if status.Of(err) == status.NotFound {
		return nil
	}
	return err
}
