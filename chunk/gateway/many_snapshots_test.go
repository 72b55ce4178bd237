package gateway

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func (r *rig) attachNamed(name string) *Volume {
	r.t.Helper()
	v, err := r.g.Attach(r.patience(), name, false)
	r.must(err)
	r.must(v.WaitServing(r.patience()))
	return v
}

func (r *rig) snapshotOf(volume, name string) {
	r.t.Helper()
	r.must(r.g.PrepareFreeze(r.patience(), volume, nil))
	f, err := r.g.Freeze(r.patience(), volume, 0)
	r.must(err)
	cut := &pb.Cut{VolumeId: uint64(f.Volume), Layer: uint32(f.Layer), SizeBytes: f.Size}
	r.meta.ok(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: name, Cuts: []*pb.Cut{cut}}}})
}

func layersOf(v *Volume) ([]*pb.Layer, ids.LayerID) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Layers()
}

// When hundreds of layers have the same blocks, a range has more entries than one reply holds.
func TestDiffOfMoreEntriesThanOneReplyHolds(t *testing.T) {
	r := newRig(t, "", state.Format)
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h1", DataAddr: "h1:1", Features: state.Features()}}}})
	v := r.attach()
	const blocks = 256 // of a chunk
	r.write(v, 0, 1)
	for i := range wire.MaxEntries/blocks + 2 {
		w := make(waiter, 1)
		v.Submit([]*volume.Op{{Kind: volume.OpZero, Len: blocks * ids.BlockSize, User: w}})
		if k := <-w; k != status.OK {
			t.Fatal(k)
		}
		r.snapshot(fmt.Sprint("s", i))
	}
	r.write(v, 200, 7)
	thin := r.volume() // as in the reply to a heartbeat
	thin.Layers = nil
	v.step(&volume.Refresh{Volume: thin})
	if all, _ := layersOf(v); len(all) == 0 {
		t.Error("the engine has forgotten its layers")
	}
	var got []string
	r.must(r.g.Diff(r.patience(), "v", "", "", func(ranges []*pb.Range) error {
		for _, x := range ranges {
			got = append(got, fmt.Sprint(x.Offset/ids.BlockSize, x.Length/ids.BlockSize, x.Zero))
		}
		return nil
	}))
	if want := "[0 200 true 200 1 false 201 55 true]"; fmt.Sprint(got) != want {
		t.Errorf("ranges %v, want %s", got, want)
	}
	r.expect(v, 200, 7)
	r.expect(v, 0, 0)
}

// A store's replica of each origin must be confirmed by metadata once. The reads that wait for that
// share their queries.
func TestFlattenOfDeepCloneSharesQueries(t *testing.T) {
	r := newRig(t, "", state.Format)
	r.meta.ok(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "c0", SizeBytes: 4 << 20, Replicas: 1}}})
	const depth, apart = state.MaxCloneDepth, 50
	for i := range depth {
		name := fmt.Sprint("c", i)
		r.write(r.attachNamed(name), uint64(i*apart), byte(i+1))
		r.snapshotOf(name, "s")
		r.must(r.g.Detach(r.patience(), name, false))
		r.meta.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: name, Snapshot: "s", Name: fmt.Sprint("c", i+1)}}})
	}
	var queries atomic.Int64
	r.inject(faults{
		request: func(q *wire.Request) status.Kind {
			if q.Kind == wire.List && q.Chunk == 0 { // so that nothing is confirmed before the flatten
				return status.Unavailable
			}
			return status.OK
		},
		query: func(q *pb.QueryRequest) {
			if q.GetWithOrigins() {
				queries.Add(1)
			}
		}})
	c := r.attachNamed(fmt.Sprint("c", depth))
	r.write(c, depth*apart, 99) // the first write connects to the store again, which ends all confirmations
	r.must(r.g.Flatten(r.patience(), c.Name(), nil))
	if n := queries.Load(); n > 3*depth {
		t.Errorf("%d queries for %d origins", n, depth)
	}
	for i := range depth {
		r.expect(c, uint64(i*apart), byte(i+1))
		r.expect(c, uint64(i*apart+1), 0)
	}
}
