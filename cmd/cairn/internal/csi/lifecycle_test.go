package csi

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func future() time.Time { return time.Now().Add(time.Hour) }

func TestControllerLifecycle(t *testing.T) {
	f := newFixture(t)
	for _, c := range []struct {
		name string
		test func(fixture)
	}{
		{"foreign handles", foreignHandles}, {"bare handles", bareHandles}, {"snapshot outlives its claim", snapshotOutlivesClaim},
		{"backed up claim", backedUpClaim}, {"last clone is flattened", lastCloneIsFlattened}, {"unfinished snapshot", flattenAfterUnfinishedSnapshot},
		{"clones share a snapshot", clonesShareSnapshot},
		{"crowded parent", crowdedParent}, {"generations", generations}, {"undelete", undeleteClaim}, {"static volume", staticVolume},
		{"late unpublish", lateUnpublish}, {"racing publish", racingPublish}, {"snapshot during deletion", snapshotDuringDeletion}, {"paging", paging},
		{"interrupted group deletion", func(f fixture) { interrupt(f, "delete a group", killAndRepeat) }},
		{"leftovers", leftovers}, {"read-only publish", readOnlyPublish}, {"undelete of an adopted claim", undeleteAdopted},
		{"failed undelete", failedUndelete}, {"another driver's sweep", sweepOfAnotherDriver},
		{"undelete during a sweep", undeleteDuringSweep},
		{"tenant's login", tenantsLogin},
	} {
		f.run(c.name, func(f fixture) {
			c.test(f)
			f.deleteAll()
		})
	}
}

func (f fixture) refused(code codes.Code, err error) {
	f.Helper()
	if err == nil || gstatus.Code(toGRPCError(err)) != code {
		f.Errorf("got %v, want %s", err, code)
	}
}

func foreignHandles(f fixture) {
	id := f.create("")
	_, name, _ := strings.Cut(f.snapshot(id), "@")
	h, _ := parseHandle(id)
	for _, foreign := range []string{handle{volume: h.volume}.String(), handle{h.volume, "3a6be464-8258-463d-b4fe-c8bf4df02f1e"}.String()} {
		f.refused(codes.FailedPrecondition, remove(f.Context(), f.d, foreign))
		f.refused(codes.FailedPrecondition, remove(f.Context(), f.d, foreign+"@"+name))
		f.refused(codes.NotFound, f.publish(f.Context(), f.d, foreign, "a"))
		f.refused(codes.NotFound, errOf(f.d.CreateVolume(f.Context(), f.request(foreign))))
	}
	f.expectSnapshots(1, id)
}

// bareHandles uses a volume as the releases have made it.
func bareHandles(f fixture) {
	r := f.request("")
	v, err := volumeops.Volumes(f.d.s).Create(f.Context(), volumeops.CreateVolume{Name: prefix + hashed(r.Name), SizeBytes: 1 << 20, Tags: map[string]string{nameTag: r.Name}})
	f.must(err)
	id := fmt.Sprint(v.Id)
	f.must(f.publish(f.Context(), f.d, id, "a"))
	if again, listed := f.createFor(r), f.listed()[0].Volume.VolumeId; again != id || listed != id {
		f.Errorf("volume %s is created as %s and listed as %s", id, again, listed)
	}
	_, name, _ := strings.Cut(f.snapshot(id), "@")
	f.remove(f.create(id+"@"+name), id+"@"+name)
	f.expectSnapshots(0, id)
}

func snapshotOutlivesClaim(f fixture) {
	r := f.request("")
	id := f.createFor(r)
	f.write(id, 1)
	first := f.snapshot(id)
	f.write(id, 2)
	second := f.snapshot(id)
	f.remove(id, first)
	f.must(f.d.sweep(f.Context(), future()))
	if n := len(f.listed()); n != 0 {
		f.Errorf("%d volumes are listed", n)
	}
	f.refused(codes.NotFound, f.publish(f.Context(), f.d, id, "a"))
	f.expect(f.createFor(r), 0) // a new volume of the same name
	restored := f.create(second)
	f.expect(restored, 2)
	f.remove(restored, second)
	f.settle(func(*inventory) string { return f.unless(f.get(id).DeletedUnixNs > 0, id) })
}

func (f fixture) unless(ok bool, id string) string {
	if ok {
		return ""
	}
	return f.get(id).String()
}

func backedUpClaim(f fixture) {
	id := f.written(1)
	f.cairn("backup", "create", "id:"+id, f.TempDir()+"/repo")
	f.remove(id)
	if v := f.get(id); v.DeletedUnixNs == 0 || state.CountSnapshots(v).Others != 1 {
		f.Errorf("it is not deleted with the backup's snapshot: %v", v)
	}
}

// lastCloneIsFlattened checks that deletions copy nothing, and that the copy needs no driver.
func lastCloneIsFlattened(f fixture) {
	id := f.written(1)
	s := f.snapshot(id)
	clone, other := f.create(s), f.create(s)
	f.remove(s, id)
	f.must(f.d.sweep(f.Context(), future()))
	f.remove(other)
	if v := f.get(clone); v.Origin == nil || v.ChunkCount > 0 {
		f.Errorf("data was copied: %v", v)
	}
	f.must(f.d.sweep(f.Context(), future()))
	f.must(f.c.Await(f.Context(), "the task", func(context.Context) (bool, string, error) { return f.get(clone).Origin == nil, "still a clone", nil }))
	f.settle(func(*inventory) string { return f.unless(f.get(id).DeletedUnixNs > 0, id) })
	f.expect(clone, 1)
}

// A snapshot whose command has died does not keep a clone on its deleted parent.
func flattenAfterUnfinishedSnapshot(f fixture) {
	id := f.written(1)
	clone := f.create(id)
	f.remove(id)
	name := f.get(clone).Name
	_, err := f.c.Cairn(f.Context(), "volume", "attach", name)
	f.must(err)
	_, err = metaclient.OnHost(f.Context(), f.d.s.Meta, f.get(clone).HolderHost, pb.HostControlClient.PrepareCut, &pb.CutRequest{Volume: name})
	f.must(err)
	f.must(f.d.sweep(f.Context(), future()))
	f.must(f.c.Await(f.Context(), "the task", func(context.Context) (bool, string, error) { return f.get(clone).Origin == nil, "still a clone", nil }))
	_, err = f.c.Cairn(f.Context(), "volume", "detach", name)
	f.must(err)
	f.expect(clone, 1)
}

func (f fixture) withLimits(l cloneLimits) fixture {
	f.d = f.driver()
	f.d.limits = l
	return f
}

func clonesShareSnapshot(f fixture) {
	f = f.withLimits(cloneLimits{share: 1, crowded: 99, deep: 99})
	id := f.written(1)
	f.remove(f.create(id))
	same := f.create(id)
	f.write(id, 2)
	changed := f.create(id)
	if n := state.CountSnapshots(f.get(id)).Clones; n != 2 {
		f.Errorf("two states of a volume have %d snapshots", n)
	}
	f.expect(same, 1)
	f.expect(changed, 2)
}

func crowdedParent(f fixture) {
	f = f.withLimits(cloneLimits{share: 99, crowded: 1, deep: 99})
	id := f.create("")
	for i := range byte(3) {
		f.write(id, i+1)
		f.remove(f.create(id))
	}
	if n := state.CountSnapshots(f.get(id)).Clones; n != 1 {
		f.Errorf("deleted clones keep %d snapshots", n)
	}
}

// generations restores a claim from its own snapshot again and again.
func generations(f fixture) {
	f = f.withLimits(cloneLimits{share: 99, crowded: 99, deep: 2})
	second := f.create(f.snapshot(f.written(1)))
	third := f.create(f.snapshot(second))
	f.expect(f.create(f.snapshot(third)), 1)
	if f.get(second).Origin == nil || f.get(third).Origin != nil {
		f.Error("only the third generation is to be flattened")
	}
}

// handleIn returns the handle in a manifest, and checks that the manifest binds a claim.
func (f fixture) handleIn(manifest, claim string) string {
	var pv, pvc struct {
		Metadata struct{ Name, Namespace string }
		Spec     struct {
			VolumeName string `yaml:"volumeName"`
			CSI        struct {
				Handle string `yaml:"volumeHandle"`
			}
		}
	}
	docs := yaml.NewDecoder(bytes.NewReader([]byte(manifest)))
	f.must(docs.Decode(&pv))
	f.must(docs.Decode(&pvc))
	if pvc.Spec.VolumeName != pv.Metadata.Name || pvc.Metadata.Namespace+"/"+pvc.Metadata.Name != claim {
		f.Errorf("the manifest does not bind %s:\n%s", claim, manifest)
	}
	return pv.Spec.CSI.Handle
}

func undeleteClaim(f fixture) {
	parent := f.written(1)
	r := f.request(parent)
	r.Parameters = map[string]string{"keep": "3d", kubernetesPrefix + "pvc/name": "db", kubernetesPrefix + "pvc/namespace": "shop"}
	id := f.createFor(r)
	f.remove(id, parent)
	if v := f.get(id); time.Duration(v.PurgeUnixNs-v.DeletedUnixNs) != 72*time.Hour || f.get(parent).PurgeUnixNs <= v.PurgeUnixNs {
		f.Errorf("it is not kept for three days, with its parent: %v", v)
	}
	for range 2 { // the second time it is abandoned, not deleted
		if got := f.handleIn(f.cairn("csi", "undelete", "shop/db"), "shop/db"); got != id || len(f.listed()) != 1 {
			f.Errorf("%s is undeleted as %s, among %v", id, got, f.listed())
		}
		rep, err := f.d.CreateSnapshot(f.Context(), &csi.CreateSnapshotRequest{Name: f.name(), SourceVolumeId: id,
			Parameters: map[string]string{kubernetesPrefix + "volumesnapshot/name": "monday", kubernetesPrefix + "volumesnapshot/namespace": "shop"}})
		f.must(err)
		if out := f.cairn("snapshot", "ls", "id:"+id, "-o", "json"); !strings.Contains(out, "shop/monday") {
			f.Errorf("%s has no description: %s", rep.Snapshot.SnapshotId, out)
		}
		f.expect(id, 1)
		f.remove(id)
	}
	f.deleteAll()
	f.cairn("volume", "undelete", "id:"+parent) // which must not be swept again
	f.must(f.d.sweep(f.Context(), future()))
	f.expect(parent, 1)
}

// A sweep has read an abandoned volume, which is undeleted before the sweep deletes it.
func undeleteDuringSweep(f fixture) {
	id := f.written(1)
	snapshot := f.snapshot(id)
	f.remove(id)
	stale, err := f.d.read(f.Context(), "id:"+id)
	f.must(err)
	f.cairn("csi", "undelete", "id:"+id)
	f.remove(snapshot)
	if err := f.d.releaseAndRemove(f.Context(), stale); err == nil {
		f.Fatal("the undeleted volume is deleted")
	}
	f.expect(id, 1)
}

func staticVolume(f fixture) {
	v, err := volumeops.Volumes(f.d.s).Create(f.Context(), volumeops.CreateVolume{Name: "existing", SizeBytes: 1 << 20})
	f.must(err)
	id := f.handleIn(f.cairn("csi", "pv", "existing", "--claim", "shop/old", "--read-only"), "shop/old")
	f.refused(codes.FailedPrecondition, remove(f.Context(), f.d, id))
	f.attach(id, "outsider")
	f.refused(codes.FailedPrecondition, f.publish(f.Context(), f.d, id, "a"))
	f.cairn("volume", "detach", "existing", "--force")
	f.must(f.publish(f.Context(), f.d, id, "a"))
	if listed := f.listed(); len(listed) != 1 || listed[0].Volume.VolumeId != id {
		f.Errorf("%s is listed as %v", id, listed)
	}
	f.cairn("csi", "pv", "existing", "--delete")
	f.refused(codes.FailedPrecondition, remove(f.Context(), f.d, fmt.Sprint(v.Id)))
	f.remove(id)
	if f.get(id).DeletedUnixNs == 0 {
		f.Error("a volume that was handed over is not deleted")
	}
}

func readOnlyPublish(f fixture) {
	r := &csi.ControllerPublishVolumeRequest{VolumeId: f.create(""), NodeId: f.node("a"), VolumeCapability: rawBlock, Readonly: true}
	for range 2 {
		rep, err := f.d.ControllerPublishVolume(f.Context(), r)
		f.must(err)
		s, err := parseStaging(&csi.NodeStageVolumeRequest{VolumeId: r.VolumeId, VolumeCapability: rawBlock, PublishContext: rep.PublishContext})
		if f.must(err); !s.options.readOnly() {
			f.Errorf("the node may write with the context %v", rep.PublishContext)
		}
	}
}

func tenantsLogin(f fixture) {
	f.cairn("tenant", "set", "acme", "--logical", "1G")
	var err error
	f.login, err = userops.NewLogin(f.Context(), f.cairn("user", "add", "driver", "--tenant", "acme"), f.TempDir()+"/login")
	f.must(err)
	ctx, cancel := context.WithTimeout(f.Context(), callWait)
	defer cancel()
	f.refused(codes.PermissionDenied, errOf(f.driver().CreateVolume(ctx, f.request(""))))
}

// between makes a call once for each of its steps, and runs other at that step. try sets both up,
// and returns a check that gets the call's result.
func between(f fixture, try func() (do func(*driver) error, other func(), check func(error))) {
	for at, reached := 1, true; reached; at++ {
		do, other, check := try()
		reached = false
		err := do(f.driver(atStep(func(step int) error {
			if step == at {
				reached = true
				other()
			}
			return nil
		})...))
		if reached {
			check(err)
		}
	}
}

// lateUnpublish checks that a deposed controller does not fence the next node.
func lateUnpublish(f fixture) {
	ctx := f.Context()
	between(f, func() (func(*driver) error, func(), func(error)) {
		id := f.create("")
		f.must(f.publish(ctx, f.d, id, "a"))
		f.attach(id, "a")
		return func(d *driver) error { return f.unpublish(ctx, d, id, "a") }, func() {
				f.must(f.unpublish(ctx, f.d, id, "a"))
				f.must(f.publish(ctx, f.d, id, "b"))
				f.attach(id, "b")
			}, func(err error) {
				if v := f.get(id); err != nil || !inUse(v) || v.Tags[nodeTag] != f.node("b") {
					f.Errorf("node b has lost %v: %v", v, err)
				}
			}
	})
}

func racingPublish(f fixture) {
	between(f, func() (func(*driver) error, func(), func(error)) {
		id := f.create("")
		var other error
		return func(d *driver) error { return f.publish(f.Context(), d, id, "a") }, func() { other = f.publish(f.Context(), f.d, id, "b") }, func(err error) {
			if (err == nil) == (other == nil) {
				f.Errorf("one node is to get the volume: %v, %v", err, other)
			}
		}
	})
}

func snapshotDuringDeletion(f fixture) {
	between(f, func() (func(*driver) error, func(), func(error)) {
		id := f.create("")
		var taken *csi.CreateSnapshotResponse
		return func(d *driver) error { return remove(f.Context(), d, id) }, func() {
				taken, _ = f.d.CreateSnapshot(f.Context(), &csi.CreateSnapshotRequest{Name: f.name(), SourceVolumeId: id}) // it may be too late
			}, func(err error) {
				f.must(err)
				if taken != nil {
					f.create(taken.Snapshot.SnapshotId)
				}
			}
	})
}

// paging checks that a deletion between two pages hides no other volume.
func paging(f fixture) {
	first, second := f.create(""), f.create("")
	rep, err := f.d.ListVolumes(f.Context(), &csi.ListVolumesRequest{MaxEntries: 1})
	f.must(err)
	f.remove(first)
	rep, err = f.d.ListVolumes(f.Context(), &csi.ListVolumesRequest{StartingToken: rep.NextToken})
	if f.must(err); len(rep.Entries) != 1 || rep.Entries[0].Volume.VolumeId != second {
		f.Errorf("the second page is %v", rep)
	}
}

// leftovers checks that the snapshot and the clone of interrupted calls are removed, but not while a
// call may still be using them.
func leftovers(f fixture) {
	ctx, id := f.Context(), f.written(1)
	_, err := f.d.takeBase(ctx, f.get(id))
	f.must(err)
	f.must(f.d.clone(ctx, &volumeops.CreateVolume{Name: prefix + hashed("unfinished")}, &contentSource{volume: f.get(id)}))
	f.must(f.d.sweep(ctx, time.Now().Add(-leftoverAge)))
	if _, err := f.d.read(ctx, prefix+hashed("unfinished")); err != nil || state.CountSnapshots(f.get(id)).Clones != 2 {
		f.Errorf("new objects were removed: %v", err)
	}
	f.settle(leftover)
	if _, err := f.d.read(ctx, prefix+hashed("unfinished")); status.Of(err) != status.NotFound || state.CountSnapshots(f.get(id)).Clones != 0 {
		f.Errorf("old objects remain: %v", err)
	}
}

// One claim has 200 clones at once, and then more than state.MaxCloneSnapshots come and go within
// the minimum undelete period.
func TestLongClonesOfOneClaim(t *testing.T) {
	testenv.Long(t)
	for _, writes := range []bool{false, true} {
		t.Run(fmt.Sprint("writes=", writes), func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			id, data := f.written(1), byte(1)
			clone := func() string {
				if writes {
					data++
					f.write(id, data)
				}
				return f.create(id)
			}
			var alive []string
			var want []byte
			for range 200 {
				alive = append(alive, clone())
				want = append(want, data)
			}
			for i, c := range alive {
				f.expect(c, want[i])
			}
			f.remove(alive...)
			for range 100 {
				c := clone()
				f.expect(c, data)
				f.remove(c)
			}
			f.expect(f.create(f.snapshot(id)), data)
			f.deleteAll()
		})
	}
}

func TestXFSClaimIsRoundedUp(t *testing.T) {
	xfs := []*csi.VolumeCapability{{AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: "xfs"}}}}
	var sizes []uint64
	for _, r := range []*csi.CapacityRange{{RequiredBytes: 100 << 20}, {RequiredBytes: 400 << 20}, nil, {LimitBytes: 100 << 20}} {
		n, _ := sizeFor(&csi.CreateVolumeRequest{CapacityRange: r, VolumeCapabilities: xfs}, 0) // 0 if refused
		sizes = append(sizes, n)
	}
	if !slices.Equal(sizes, []uint64{300 << 20, 400 << 20, defaultBytes, 0}) {
		t.Errorf("the sizes are %v", sizes)
	}
}

func TestErrorsAreNotNested(t *testing.T) {
	inner := gstatus.Error(codes.NotFound, "there is no volume")
	for _, err := range []error{inner, fmt.Errorf("cannot clone: %w", inner)} {
		if s := gstatus.Convert(toGRPCError(err)); s.Code() != codes.NotFound || strings.Contains(s.Message(), "rpc error") {
			t.Errorf("%v becomes %v", err, s)
		}
	}
}
