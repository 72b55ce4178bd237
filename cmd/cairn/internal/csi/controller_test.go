package csi

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/nbd/client"
)

// kubernetes exercises the controller features that the official sanity suite does not cover.
type kubernetes struct {
	c    *cluster.Cluster
	conn *grpc.ClientConn
}

func (k *kubernetes) claim(t *testing.T, name string, class map[string]string, from *csi.VolumeContentSource) (id string) {
	t.Helper()
	block := &csi.VolumeCapability{AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER}}
	rep, err := csi.NewControllerClient(k.conn).CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: name, Parameters: class, VolumeContentSource: from,
		VolumeCapabilities: []*csi.VolumeCapability{block}, CapacityRange: &csi.CapacityRange{RequiredBytes: 64 << 20}})
	if err != nil {
		t.Fatal(err)
	}
	return rep.Volume.VolumeId
}

func (k *kubernetes) cairn(t *testing.T, args ...string) []byte {
	t.Helper()
	out, err := k.c.Cairn(t.Context(), args...)
	if err != nil {
		t.Fatal(err)
	}
	return bytes.TrimSpace([]byte(out))
}

// offsets returns the offsets of a stream's ranges, each of which must be one block long.
func offsets[M any, P interface {
	*M
	GetBlockMetadata() []*csi.BlockMetadata
}](t *testing.T, stream grpc.ServerStreamingClient[M], err error) (out []int64) {
	t.Helper()
	for err == nil {
		var m P
		m, err = stream.Recv()
		for _, b := range m.GetBlockMetadata() {
			if out = append(out, b.ByteOffset); b.SizeBytes != 4096 {
				t.Errorf("one block was written at %d, not %d bytes", b.ByteOffset, b.SizeBytes)
			}
		}
	}
	if !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	return out
}

// changedBlocks checks that a backup program can list a snapshot's allocated blocks and the changes
// between two snapshots, and can resume from an offset.
func (k *kubernetes) changedBlocks(t *testing.T) {
	id := k.claim(t, "changed", nil, nil)
	uri := string(k.cairn(t, "volume", "attach", prefix+hashed("changed")))
	snapshotAfter := func(name string, writes ...int64) string {
		dev, err := client.Dial(t.Context(), uri, nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, off := range writes {
			_, werr := dev.WriteAt(bytes.Repeat([]byte{1}, 4096), off)
			err = errors.Join(err, werr)
		}
		if err = errors.Join(err, dev.Flush(), dev.Close()); err != nil {
			t.Fatal(err)
		}
		rep, err := csi.NewControllerClient(k.conn).CreateSnapshot(t.Context(), &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: name})
		if err != nil {
			t.Fatal(err)
		}
		return rep.Snapshot.SnapshotId
	}
	const m = 1 << 20
	first, second := snapshotAfter("first", 1*m, 5*m), snapshotAfter("second", 3*m, 7*m)
	service := csi.NewSnapshotMetadataClient(k.conn)
	all, err := service.GetMetadataAllocated(t.Context(), &csi.GetMetadataAllocatedRequest{SnapshotId: second, StartingOffset: 2 * m, MaxResults: 2})
	if got := offsets(t, all, err); !slices.Equal(got, []int64{3 * m, 5 * m, 7 * m}) {
		t.Errorf("allocated from 2 MiB on: %v", got)
	}
	delta, err := service.GetMetadataDelta(t.Context(), &csi.GetMetadataDeltaRequest{BaseSnapshotId: first, TargetSnapshotId: second})
	if got := offsets(t, delta, err); !slices.Equal(got, []int64{3 * m, 7 * m}) {
		t.Errorf("changed: %v", got)
	}
}

// cloneUsesOwnClass checks that a cloned claim gets the tenant, key and limits of its own
// StorageClass.
func (k *kubernetes) cloneUsesOwnClass(t *testing.T) {
	k.cairn(t, "tenant", "set", "acme", "--logical", "1G")
	from := &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: k.claim(t, "plain", nil, nil)}}}
	id := k.claim(t, "clone", map[string]string{"tenant": "acme", "encrypt": "default", "iops": "500"}, from)
	var v health.Volume
	if err := json.Unmarshal(k.cairn(t, "volume", "show", "id:"+id, "-o", "json"), &v); err != nil {
		t.Fatal(err)
	}
	if v.Tenant != "acme" || v.Key != "default" || v.Qos == nil || v.Qos.IOPS != 500 {
		t.Errorf("the clone is of tenant %q, with key %q and limits %+v", v.Tenant, v.Key, v.Qos)
	}
	_, err := csi.NewControllerClient(k.conn).CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: "racked", Parameters: map[string]string{"domain": "rack"},
		VolumeContentSource: from, VolumeCapabilities: []*csi.VolumeCapability{rawBlock}})
	if err == nil || !strings.Contains(err.Error(), "not per rack") {
		t.Errorf("a clone whose class asks for another failure domain: %v", err)
	}
}

// deletedHandle checks that the handle of a volume that an administrator has removed does not refer
// to a new volume of the same name.
func (k *kubernetes) deletedHandle(t *testing.T) {
	name := prefix + hashed("reused")
	old := k.claim(t, "reused", nil, nil)
	k.cairn(t, "volume", "rm", name)
	k.claim(t, "reused", nil, nil)
	if _, err := csi.NewControllerClient(k.conn).DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: old}); err != nil {
		t.Fatal(err)
	}
	k.cairn(t, "volume", "show", name)
}

// interruptedClone checks that a request stays idempotent after it has completed the clone that an
// earlier attempt left without tags.
func (k *kubernetes) interruptedClone(t *testing.T) {
	id := k.claim(t, "origin", nil, nil)
	snapshot := prefix + hashed("origin") + "@base"
	k.cairn(t, "snapshot", "create", snapshot)
	k.cairn(t, "snapshot", "clone", snapshot, prefix+hashed("resumed"))
	from := &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: id + "@base"}}}
	if first, second := k.claim(t, "resumed", nil, from), k.claim(t, "resumed", nil, from); first != second {
		t.Errorf("the same request returned volumes %s and %s", first, second)
	}
}

// repeatedClone checks that a clone has its source's present data, although the minimum undelete period
// keeps an earlier clone of the same name. The kept clones must not hold up the source's deletion.
func (k *kubernetes) repeatedClone(t *testing.T) {
	source := k.claim(t, "source", nil, nil)
	from := &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: source}}}
	remove := func(id string) {
		if _, err := csi.NewControllerClient(k.conn).DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: id}); err != nil {
			t.Fatal(err)
		}
	}
	first := k.claim(t, "again", nil, from)
	remove(first)
	second := k.claim(t, "again", nil, from)
	var v health.Volume
	if err := json.Unmarshal(k.cairn(t, "volume", "show", "id:"+source, "-o", "json"), &v); err != nil {
		t.Fatal(err)
	}
	if len(v.Snapshots) != 2 {
		t.Errorf("two clones that were made at different times have the snapshots %v", v.Snapshots)
	}
	remove(second)
	remove(source)
	k.cairn(t, "volume", "undelete", "id:"+source)
	k.cairn(t, "volume", "undelete", "id:"+first)
}
