package csi

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// atStep returns options that call hook before each request to cairn, and after its reply. The steps
// are numbered from 1. An error of hook takes the place of the request or the reply.
func atStep(hook func(step int) error) []grpc.DialOption {
	var steps atomic.Int64
	step := func() error { return hook(int(steps.Add(1))) }
	unary := func(ctx context.Context, method string, req, rep any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, o ...grpc.CallOption) error {
		if err := step(); err != nil {
			return err
		}
		if err := invoke(ctx, method, req, rep, cc, o...); err != nil {
			return err
		}
		return step()
	}
	stream := func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
		if err := step(); err != nil {
			return nil, err
		}
		s, err := open(ctx, desc, cc, method, o...)
		return steppedStream{s, step}, err
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream)}
}

type steppedStream struct {
	grpc.ClientStream
	step func() error
}

func (s steppedStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	return s.step()
}

// call is a controller call whose objects have been set up.
type call struct {
	do    func(context.Context, *driver) error
	check func() // after do has succeeded
}

func createCall(f fixture, from string, data byte) call {
	r := f.request(from)
	r.CapacityRange.RequiredBytes, r.MutableParameters = 2<<20, map[string]string{"iops": "700"}
	before := len(f.listed())
	return call{func(ctx context.Context, d *driver) error { return errOf(d.CreateVolume(ctx, r)) }, func() {
		v, err := f.d.read(f.Context(), prefix+hashed(r.Name))
		f.must(err)
		if n := len(f.listed()); n != before+1 || v.SizeBytes != 2<<20 || v.Qos.GetIopsMax() != 700 {
			f.Errorf("%d new volumes: %v", n-before, v.Volume)
		}
		f.expect(v.handle().String(), data)
	}}
}

func deleteCall(f fixture, id string, survivor func()) call {
	return call{func(ctx context.Context, d *driver) error { return remove(ctx, d, id) }, func() {
		_, err := f.d.volume(f.Context(), id)
		if _, serr := f.d.snapshot(f.Context(), id); err == nil || serr == nil {
			f.Errorf("%s still exists", id)
		}
		survivor()
	}}
}

func (f fixture) listed() []*csi.ListVolumesResponse_Entry {
	rep, err := f.d.ListVolumes(f.Context(), &csi.ListVolumesRequest{})
	f.must(err)
	return rep.Entries
}

func (f fixture) written(b byte) string {
	id := f.create("")
	f.write(id, b)
	return id
}

func (f fixture) expectSnapshots(n int, volumes ...string) {
	for _, id := range volumes {
		if v := f.get(id); state.CountSnapshots(v).Users != n {
			f.Errorf("want %d snapshots: %v", n, v)
		}
	}
}

var calls = map[string]func(fixture) call{
	"create":  func(f fixture) call { return createCall(f, "", 0) },
	"clone":   func(f fixture) call { return createCall(f, f.written(1), 1) },
	"restore": func(f fixture) call { return createCall(f, f.snapshot(f.written(2)), 2) },
	"delete":  func(f fixture) call { return deleteCall(f, f.create(""), func() {}) },
	"delete a volume with a snapshot": func(f fixture) call {
		id := f.written(3)
		s := f.snapshot(id)
		return deleteCall(f, id, func() { f.expect(f.create(s), 3) })
	},
	"delete a volume with a clone": func(f fixture) call {
		id := f.written(4)
		clone := f.create(id)
		return deleteCall(f, id, func() { f.expect(clone, 4) })
	},
	"delete a snapshot with a clone": func(f fixture) call {
		s := f.snapshot(f.written(5))
		clone := f.create(s)
		return deleteCall(f, s, func() { f.expect(clone, 5) })
	},
	"snapshot": func(f fixture) call {
		r := &csi.CreateSnapshotRequest{Name: f.name(), SourceVolumeId: f.create("")}
		return call{func(ctx context.Context, d *driver) error { return errOf(d.CreateSnapshot(ctx, r)) }, func() { f.expectSnapshots(1, r.SourceVolumeId) }}
	},
	"group": func(f fixture) call {
		r := &csi.CreateVolumeGroupSnapshotRequest{Name: f.name(), SourceVolumeIds: []string{f.create(""), f.create("")}}
		return call{func(ctx context.Context, d *driver) error { return errOf(d.CreateVolumeGroupSnapshot(ctx, r)) }, func() { f.expectSnapshots(1, r.SourceVolumeIds...) }}
	},
	"delete a group": func(f fixture) call {
		ids := []string{f.create(""), f.create("")}
		rep, err := f.d.CreateVolumeGroupSnapshot(f.Context(), &csi.CreateVolumeGroupSnapshotRequest{Name: f.name(), SourceVolumeIds: ids})
		f.must(err)
		g := rep.GroupSnapshot
		r := &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: g.GroupSnapshotId, SnapshotIds: []string{g.Snapshots[0].SnapshotId, g.Snapshots[1].SnapshotId}}
		return call{func(ctx context.Context, d *driver) error { return errOf(d.DeleteVolumeGroupSnapshot(ctx, r)) }, func() { f.expectSnapshots(0, ids...) }}
	},
	"publish": func(f fixture) call {
		id := f.create("")
		return call{func(ctx context.Context, d *driver) error { return f.publish(ctx, d, id, "a") }, func() {
			if at := f.get(id).Tags[nodeTag]; at != f.node("a") {
				f.Errorf("it is published to %q", at)
			}
		}}
	},
	"unpublish": func(f fixture) call {
		id := f.create("")
		f.must(f.publish(f.Context(), f.d, id, "a"))
		f.attach(id, "a")
		return call{func(ctx context.Context, d *driver) error { return f.unpublish(ctx, d, id, "a") }, func() {
			if v := f.get(id); v.Tags[nodeTag] != "" || inUse(v) {
				f.Errorf("the node still has it: %v", v)
			}
		}}
	},
	"expand": func(f fixture) call {
		r := &csi.ControllerExpandVolumeRequest{VolumeId: f.create(""), CapacityRange: &csi.CapacityRange{RequiredBytes: 3 << 20}}
		return call{func(ctx context.Context, d *driver) error { return errOf(d.ControllerExpandVolume(ctx, r)) }, func() {
			if n := f.get(r.VolumeId).SizeBytes; n != 3<<20 {
				f.Errorf("its size is %d", n)
			}
		}}
	},
	"modify": func(f fixture) call {
		r := &csi.ControllerModifyVolumeRequest{VolumeId: f.create(""), MutableParameters: map[string]string{"iops": "900", "replicas": "1", kubernetesPrefix + "pvc/name": "db"}}
		return call{func(ctx context.Context, d *driver) error { return errOf(d.ControllerModifyVolume(ctx, r)) }, func() {
			if v := f.get(r.VolumeId); v.Qos.GetIopsMax() != 900 || v.Replicas != 1 || v.ReplicasWanted != 0 {
				f.Errorf("it is not modified: %v", v)
			}
		}}
	},
	"sweep": func(f fixture) call {
		id := f.written(6)
		clone := f.create(id)
		s := f.snapshot(clone)
		f.remove(id, clone)
		f.remove(f.create(s))
		return call{func(ctx context.Context, d *driver) error { return d.sweep(ctx, future()) }, func() { f.expect(f.create(s), 6) }}
	},
}

// An interruption runs a call up to a step, and then does something else. It reports whether the call
// has that many steps.
type interruption func(f fixture, c call, step int) (reached bool)

// kill makes a call with a driver that dies at a step, and so cleans up nothing.
func kill(f fixture, c call, at int) bool {
	ctx, cancel := context.WithCancel(f.Context())
	defer cancel()
	err := c.do(ctx, f.driver(atStep(func(step int) error {
		if step < at {
			return nil
		}
		cancel()
		return gstatus.Error(codes.PermissionDenied, "the driver has died") // which the client does not retry
	})...))
	if ctx.Err() == nil {
		f.must(err)
	}
	return ctx.Err() != nil
}

// repeat makes a call until it succeeds, as the sidecars do.
func repeat(f fixture, c call) {
	f.must(f.c.Await(f.Context(), "the repeated call", func(ctx context.Context) (bool, string, error) {
		err := c.do(ctx, f.d)
		if k := status.Of(err); k == status.NotFound || k == status.Exists || k == status.Invalid {
			return false, "", err
		}
		return err == nil, fmt.Sprint(err), nil
	}))
}

func killAndRepeat(f fixture, c call, step int) bool {
	reached := kill(f, c, step)
	repeat(f, c)
	f.settle(leftover)
	c.check()
	return reached
}

// killAndGiveUp leaves the opposite calls to deleteAll.
func killAndGiveUp(f fixture, c call, step int) bool {
	reached := kill(f, c, step)
	f.settle(leftover)
	return reached
}

// overtake lets a new leader make the same call while the old one is between two steps.
func overtake(f fixture, c call, at int) bool {
	stalled, resume, done := make(chan struct{}), make(chan struct{}), make(chan struct{})
	old := f.driver(atStep(func(step int) error {
		if step == at {
			close(stalled)
			<-resume
		}
		return nil
	})...)
	go func() {
		defer close(done)
		_ = c.do(f.Context(), old) // nobody listens to the old leader
	}()
	select {
	case <-done:
		return false
	case <-stalled:
	}
	func() {
		defer close(resume)
		repeat(f, c)
	}()
	<-done
	f.settle(leftover)
	c.check()
	return true
}

func interrupt(f fixture, name string, how interruption) {
	f.run(name, func(f fixture) {
		for step, reached := 1, true; reached && !f.Failed(); step++ {
			reached = false
			f.run(fmt.Sprint("step ", step), func(f fixture) {
				if reached = how(f, calls[name](f), step); !reached && step < 4 {
					f.Error("the call's requests are not intercepted")
				}
				f.deleteAll()
			})
		}
	})
}

// Every call is interrupted before each of its requests to cairn, and after each with the reply lost.
func TestLongEveryCallIsInterrupted(t *testing.T) {
	testenv.Long(t)
	for name, how := range map[string]interruption{"repeated": killAndRepeat, "given up": killAndGiveUp, "overtaken": overtake} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			for name := range calls {
				interrupt(f, name, how)
			}
		})
	}
}
