package gateway

import (
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func (r *rig) attachClone() *Volume {
	r.t.Helper()
	c, err := r.g.Attach(r.patience(), "c", true)
	r.must(err)
	r.must(c.WaitServing(r.patience()))
	return c
}

// A flatten that is repeated on another host reads only what is still missing.
func TestRepeatedFlattenSkipsWhatItHasCopied(t *testing.T) {
	r := newRig(t, "", state.Format)
	v := r.attach()
	const perChunk = 256
	for block := range uint64(2 * perChunk) {
		r.write(v, block, byte(block%251+1))
	}
	r.snapshot("s")
	r.meta.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "s", Name: "c"}}})
	c := r.attachClone()
	r.must(c.copyUp(r.patience(), 0, 1<<20))
	r.write(c, perChunk, 0xff) // the clone's own blocks must not hide the rest of their chunk
	r.write(c, perChunk+7, 0xff)
	r.restart()

	c = r.attachClone()
	todo, size, err := c.planFlatten(r.patience())
	r.must(err)
	if first := c.leftToFlatten(r.patience(), todo, size)(0); first != 1<<20+4096 || c.CopyOffset() != uint64(first) {
		t.Errorf("the flatten resumes at offset %d, and reports %d", first, c.CopyOffset())
	}
	r.must(r.g.Flatten(r.patience(), "c", nil))
	r.restart()
	c = r.attachClone()
	if now, err := c.recorded(r.patience()); err != nil || now.Origin != nil {
		t.Fatalf("after the flatten: %v, %v", now, err)
	}
	for block := range uint64(2 * perChunk) {
		want := byte(block%251 + 1)
		if block == perChunk || block == perChunk+7 {
			want = 0xff
		}
		r.expect(c, block, want)
	}
}

func TestFlattenKeepsTheParentUntilItsCopyIsReadable(t *testing.T) {
	r := cloneRig(t)
	c := r.attachClone()
	var failed atomic.Int32
	r.inject(faults{request: func(q *wire.Request) status.Kind {
		if q.Kind == wire.Read && q.Volume == c.id && q.Flags&wire.FlagDirect != 0 && failed.Add(1) <= 10 {
			return status.Corrupt
		}
		return status.OK
	}, command: func(cmd *pb.Command) error {
		if cmd.GetFlattenVolume() != nil && failed.Load() <= 10 {
			t.Error("the parent is given up before the copy could be read")
		}
		return nil
	}})
	r.must(r.g.Flatten(r.patience(), "c", nil))
	r.expect(c, 0, 1)
}

func TestRepeatedFlattenSkipsWhatItHasReadBack(t *testing.T) {
	r := cloneRig(t)
	c := r.attachClone()
	r.must(c.copyUp(r.patience(), 0, 1<<20))
	todo, _, err := c.planFlatten(r.patience())
	r.must(err)
	r.must(c.readBack(r.patience(), todo))
	r.inject(faults{request: func(q *wire.Request) status.Kind {
		if q.Kind == wire.Read && q.Volume == c.id && q.Flags&wire.FlagDirect != 0 {
			t.Error("a chunk is read back twice")
		}
		return status.OK
	}})
	r.must(r.g.Flatten(r.patience(), "c", nil))
}

func TestRepeatedFlattenReadsBackAgainAfterALongPause(t *testing.T) {
	r := cloneRig(t)
	c := r.attachClone()
	r.must(c.copyUp(r.patience(), 0, 1<<20))
	todo, _, err := c.planFlatten(r.patience())
	r.must(err)
	r.must(c.readBack(r.patience(), todo))
	if c.checkedAt.Load() == 0 {
		t.Error("the progress has no time")
	}
	c.checkedAt.Add(-int64(2 * readBackExpiry))
	var read atomic.Bool
	r.inject(faults{request: func(q *wire.Request) status.Kind {
		if q.Kind == wire.Read && q.Volume == c.id && q.Flags&wire.FlagDirect != 0 {
			read.Store(true)
		}
		return status.OK
	}})
	if r.must(r.g.Flatten(r.patience(), "c", nil)); !read.Load() {
		t.Error("the parent is given up on an old read-back")
	}
}

// The second half of a rekey reports why it cannot finish, works after a restart, and adds no key.
func TestRekeyInHalves(t *testing.T) {
	for _, first := range []string{"", "old"} {
		r := newRig(t, first, state.Format)
		v := r.attach()
		r.write(v, 0, 1)
		var begun atomic.Bool
		r.inject(faults{request: func(q *wire.Request) status.Kind {
			if q.Kind == wire.List {
				return status.IO
			}
			return status.OK
		}, applied: func(cmd *pb.Command) error {
			begun.Store(begun.Load() || cmd.GetBeginRekey() != nil)
			return nil
		}})
		r.must(r.g.BeginRekey(r.patience(), "v", "new"))
		from := v.keyFrom()
		if err := r.g.FinishRekey(r.patience(), "v"); err == nil || !begun.Load() || !r.volume().Rekeying {
			t.Fatalf("key %q: without a list of the blocks: %v, %v", first, err, r.volume())
		}
		r.restart("old", "new")
		v = r.attach()
		r.must(r.g.FinishRekey(r.patience(), "v"))
		older, err := v.showsOlder(r.patience(), from)
		if vol := r.volume(); err != nil || older || vol.Rekeying || vol.WrappedBy != "new" || v.keyFrom() != from {
			t.Errorf("key %q: older blocks: %v, %v; key from %v, was %v; %v", first, older, err, v.keyFrom(), from, vol)
		}
		r.expect(v, 0, 1)
	}
}
