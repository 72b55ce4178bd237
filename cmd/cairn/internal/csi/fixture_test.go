package csi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// fixture is a controller in this process, with an operator's credential for a new cluster. So the
// minimum undelete period applies to it. It sweeps only when a test says so.
type fixture struct {
	*testing.T
	c     *cluster.Cluster
	login *userops.Login
	d     *driver
	names *int
}

func newFixture(t *testing.T) fixture {
	c, err := cluster.Start(t.Context(), cluster.Config{Bin: testenv.Binary(t), Hosts: 1, Args: []string{"--meta-nodes", "1"}})
	f := fixture{T: t, c: c, names: new(int)}
	f.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Tail())
		}
		f.must(c.Close())
	})
	f.login, err = userops.NewLogin(t.Context(), f.cairn("user", "add", "kubernetes", "--role", "operator"), t.TempDir()+"/login")
	f.must(err)
	f.d = f.driver()
	return f
}

func (f fixture) run(name string, test func(fixture)) {
	f.Run(name, func(t *testing.T) {
		f.T = t
		test(f)
	})
}

// driver returns another controller.
func (f fixture) driver(options ...grpc.DialOption) *driver {
	meta := metaclient.New(metaclient.Config{Addrs: f.login.Meta, Keys: f.login.Keys, Who: "test", DialOptions: options})
	f.Cleanup(func() { f.must(meta.Close()) })
	return newDriver(Config{Cluster: &admin.Session{Meta: meta, Who: "test", Say: func(string, ...any) {}}, Keep: volumeops.DefaultKeep, Log: slog.New(slog.DiscardHandler)})
}

func (f fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func errOf[T any](_ T, err error) error { return err }

func (f fixture) cairn(args ...string) string {
	f.Helper()
	out, err := f.c.Cairn(f.Context(), args...)
	f.must(err)
	return strings.TrimSpace(out)
}

func (f fixture) name() string {
	*f.names++
	return fmt.Sprint("object-", *f.names)
}

var rawBlock = &csi.VolumeCapability{AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
	AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER}}

// request asks for a new volume. from is "", or the handle of a volume or a snapshot.
func (f fixture) request(from string) *csi.CreateVolumeRequest {
	r := &csi.CreateVolumeRequest{Name: f.name(), VolumeCapabilities: []*csi.VolumeCapability{rawBlock}, CapacityRange: &csi.CapacityRange{RequiredBytes: 1 << 20}}
	if strings.Contains(from, "@") {
		r.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: from}}}
	} else if from != "" {
		r.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: from}}}
	}
	return r
}

func (f fixture) createFor(r *csi.CreateVolumeRequest) string {
	f.Helper()
	rep, err := f.d.CreateVolume(f.Context(), r)
	f.must(err)
	return rep.Volume.VolumeId
}

func (f fixture) create(from string) string {
	f.Helper()
	return f.createFor(f.request(from))
}

func (f fixture) snapshot(volume string) string {
	f.Helper()
	rep, err := f.d.CreateSnapshot(f.Context(), &csi.CreateSnapshotRequest{Name: f.name(), SourceVolumeId: volume})
	f.must(err)
	return rep.Snapshot.SnapshotId
}

// remove deletes a volume or a snapshot.
func remove(ctx context.Context, d *driver, id string) error {
	if strings.Contains(id, "@") {
		return errOf(d.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: id}))
	}
	return errOf(d.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: id}))
}

func (f fixture) remove(ids ...string) {
	f.Helper()
	for _, id := range ids {
		f.must(remove(f.Context(), f.d, id))
	}
}

func (f fixture) node(name string) string { return name + nodeIDSuffix(f.login.Cluster) }

func (f fixture) publish(ctx context.Context, d *driver, id, node string) error {
	return errOf(d.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{VolumeId: id, NodeId: f.node(node), VolumeCapability: rawBlock}))
}

func (f fixture) unpublish(ctx context.Context, d *driver, id, node string) error {
	return errOf(d.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: id, NodeId: f.node(node)}))
}

func (f fixture) get(id string) *pb.Volume {
	f.Helper()
	v, err := f.d.s.Meta.Volume(f.Context(), "id:"+id)
	f.must(err)
	return v
}

// attach attaches a volume for an external client, or for a local one if that is "".
func (f fixture) attach(id, external string) (uri string) {
	f.Helper()
	rep, err := metaclient.OnHost(f.Context(), f.d.s.Meta, "host-1", pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: f.get(id).Name, Client: external})
	f.must(err)
	return rep.Uri
}

func (f fixture) withDevice(id string, use func(*client.Client) error) {
	f.Helper()
	dev, err := client.Dial(f.Context(), f.attach(id, ""), nil)
	f.must(err)
	f.must(errors.Join(use(dev), dev.Close(), volumeops.Volumes(f.d.s).Detach(f.Context(), volumeops.DetachVolume{Name: f.get(id).Name, Force: true})))
}

// write fills a volume's first block with b.
func (f fixture) write(id string, b byte) {
	f.Helper()
	f.withDevice(id, func(dev *client.Client) error {
		return errors.Join(errOf(dev.WriteAt(bytes.Repeat([]byte{b}, 4096), 0)), dev.Flush())
	})
}

func (f fixture) expect(id string, b byte) {
	f.Helper()
	got := make([]byte, 4096)
	f.withDevice(id, func(dev *client.Client) error { return errOf(dev.ReadAt(got, 0)) })
	if !bytes.Equal(got, bytes.Repeat([]byte{b}, 4096)) {
		f.Errorf("volume %s holds %d, want %d", id, got[0], b)
	}
}

// settle sweeps, as if all leftovers were old, until problem returns "".
func (f fixture) settle(problem func(*inventory) string) {
	f.Helper()
	f.must(f.c.Await(f.Context(), "the sweep", func(ctx context.Context) (bool, string, error) {
		serr := f.d.sweep(ctx, future())
		x, err := f.d.takeInventory(ctx)
		if err != nil {
			return false, "", err
		}
		why := problem(x)
		return why == "", fmt.Sprint(why, "; ", serr), nil
	}))
}

// leftover describes an object that no call has completed, or that nothing needs.
func leftover(x *inventory) string {
	for _, v := range x.volumes {
		orphan := slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool {
			return isBase(l) && !x.cloned[volumeops.SnapshotKey{Volume: v.Id, Layer: l.Id}]
		})
		if orphan || len(v.Tags) == 0 || v.Borrowed {
			return fmt.Sprint("left over: ", v)
		}
	}
	return ""
}

// deleteAll deletes all that Kubernetes can see, volumes first, and checks that nothing else remains.
func (f fixture) deleteAll() {
	f.Helper()
	ctx := f.Context()
	volumes, err := f.d.ListVolumes(ctx, &csi.ListVolumesRequest{})
	f.must(err)
	for _, e := range volumes.Entries {
		f.must(errOf(f.d.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: e.Volume.VolumeId})))
		f.remove(e.Volume.VolumeId)
	}
	snapshots, err := f.d.ListSnapshots(ctx, &csi.ListSnapshotsRequest{})
	f.must(err)
	for _, e := range snapshots.Entries {
		if group := e.Snapshot.GroupSnapshotId; group != "" {
			f.must(errOf(f.d.DeleteVolumeGroupSnapshot(ctx, &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: group})))
		} else {
			f.remove(e.Snapshot.SnapshotId)
		}
	}
	f.settle(func(x *inventory) string {
		if len(x.volumes) > 0 {
			return fmt.Sprint("left behind: ", x.volumes)
		}
		return ""
	})
}
