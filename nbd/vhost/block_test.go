package vhost

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/virtio"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
)

func TestReadAndWrite(t *testing.T) {
	r := start(t, virtio.Config{})
	var many []virtio.Range
	for i := range ringMax - 2 {
		many = append(many, r.data(8*kib*(ringMax-i), 512))
	}
	for _, c := range []struct {
		name string
		off  uint64
		data []virtio.Range
		ops  int
	}{
		{"a block", 4 * kib, []virtio.Range{r.data(0, 4*kib)}, 1},
		{"a sector inside a block", 9 * 512, []virtio.Range{r.data(3, 512)}, 1},
		{"ranges of odd sizes", 512, []virtio.Range{r.data(kib, 1), r.data(0, 1023)}, 1},
		{"a range in two regions", 0, []virtio.Range{r.data(4*mib-100, 4*kib)}, 1},
		{"the most ranges", mib, many, 1},
		{"several pieces", 512, []virtio.Range{r.data(3*mib, 4*mib), r.data(0, mib)}, 3},
		{"the last sector", 16*mib - 512, []virtio.Range{r.data(0, 512)}, 1},
	} {
		var want, got []byte
		for _, x := range c.data {
			want = append(want, r.mem(r.random(x))...)
		}
		if a := r.ok(virtio.Write, c.off, c.data...); a.Written != 1 || !bytes.Equal(r.vol.data[c.off:][:len(want)], want) {
			t.Errorf("%s: the volume does not have the data; answer %+v", c.name, a)
		}
		if ops := r.vol.submitted(); len(ops) != c.ops || ops[0].FUA {
			t.Errorf("%s: %d operations, FUA %v; want %d without FUA", c.name, len(ops), ops[0].FUA, c.ops)
		}
		clear(r.m.Memory[r.m.Data:])
		a := r.ok(virtio.Read, c.off, c.data...)
		for _, x := range c.data {
			got = append(got, r.mem(x)...)
		}
		if int(a.Written) != len(want)+1 || !bytes.Equal(got, want) {
			t.Errorf("%s: the guest does not read its data; answer %+v", c.name, a)
		}
		r.vol.submitted()
	}
}

func TestRequestsBecomeOperations(t *testing.T) {
	r := start(t, virtio.Config{})
	for _, c := range []struct {
		kind, flags uint32
		want        []volume.Op
	}{
		{virtio.Discard, 0, []volume.Op{{Kind: volume.OpTrim, Off: 512, Len: 3 * mib}}},
		{virtio.WriteZeroes, rangeUnmap, []volume.Op{{Kind: volume.OpZero, Off: 512, Len: 3 * mib}}},
		{virtio.WriteZeroes, 0, []volume.Op{{Kind: volume.OpZero, Allocate: true, Off: 512, Len: 3 * mib}}},
	} {
		r.ok(virtio.Write, 0, r.random(r.data(0, 4*mib)))
		r.vol.submitted()
		r.ok(c.kind, 0, r.span(512, 3*mib, c.flags))
		same := func(a, b volume.Op) bool {
			return a.Kind == b.Kind && a.Allocate == b.Allocate && a.Off == b.Off && a.Len == b.Len
		}
		if !slices.EqualFunc(r.vol.submitted(), c.want, same) || !bytes.Equal(r.vol.data[512:][:3*mib], make([]byte, 3*mib)) {
			t.Errorf("type %d with flags %d: wrong operations, or the range is not zero", c.kind, c.flags)
		}
	}
	r.ok(virtio.Flush, 0)
	if ops := r.vol.submitted(); len(ops) != 1 || ops[0].Kind != volume.OpFlush {
		t.Errorf("a flush became %+v", ops)
	}
	id := r.random(r.data(0, serialBytes))
	if a := r.ok(virtio.GetID, 0, id); a.Written != serialBytes+1 || string(bytes.TrimRight(r.mem(id), "\x00")) != "serial-of-v" {
		t.Errorf("the serial is %q; answer %+v", r.mem(id), a)
	}
	x := r.srv.Stats("v")
	if w := x.Ops[nbd.ClassWrite]; x.Connections != 1 || w.Done != 3 || w.Bytes != 12*mib || x.Ops[nbd.ClassZero].Done != 2 || x.Ops[nbd.ClassTrim].Done != 1 || x.Ops[nbd.ClassFlush].Done != 1 {
		t.Errorf("wrong statistics: %d connections, %d writes of %d bytes", x.Connections, w.Done, w.Bytes)
	}
}

func TestInvalidRequestsFail(t *testing.T) {
	r := start(t, virtio.Config{})
	for name, c := range map[string]struct {
		do   func() virtio.Answer
		want byte
	}{
		"read beyond the end":   {func() virtio.Answer { return r.do(virtio.Read, 16*mib-512, r.data(0, kib)) }, resultIOError},
		"write far beyond it":   {func() virtio.Answer { return r.do(virtio.Write, 1<<64-512, r.data(0, kib)) }, resultIOError},
		"part of a sector":      {func() virtio.Answer { return r.do(virtio.Write, 0, r.data(0, 100)) }, resultIOError},
		"discard beyond it":     {func() virtio.Answer { return r.do(virtio.Discard, 0, r.span(15*mib, 2*mib, 0)) }, resultIOError},
		"discard with flags":    {func() virtio.Answer { return r.do(virtio.Discard, 0, r.span(0, mib, rangeUnmap)) }, resultUnsupported},
		"discard of two ranges": {func() virtio.Answer { return r.do(virtio.Discard, 0, r.data(0, 2*rangeBytes)) }, resultUnsupported},
		"unknown type":          {func() virtio.Answer { return r.do(99, 0) }, resultUnsupported},
		"empty write":           {func() virtio.Answer { return r.do(virtio.Write, 0) }, resultOK},
	} {
		if a, ops := c.do(), r.vol.submitted(); a.Result != c.want || len(ops) > 0 {
			t.Errorf("%s: result %d and %d operations; want %d and none", name, a.Result, len(ops), c.want)
		}
	}
}

func TestReadOnlyDisk(t *testing.T) {
	r := newRig(t, virtio.Config{})
	r.vol.readOnly = true
	r.connect()
	if r.m.Features&virtio.FeatureReadOnly == 0 {
		t.Error("the disk is not offered as read-only")
	}
	for kind, data := range map[uint32]virtio.Range{virtio.Write: r.data(0, 512), virtio.Discard: r.span(0, mib, 0), virtio.WriteZeroes: r.span(0, mib, 0)} {
		if a := r.do(kind, 0, data); a.Result != resultIOError || len(r.vol.submitted()) > 0 {
			t.Errorf("type %d: result %d", kind, a.Result)
		}
	}
	r.ok(virtio.Read, 0, r.data(0, 512))
}

func TestWritesAreDurableForDriverWithoutFlush(t *testing.T) {
	r := start(t, virtio.Config{Without: virtio.FeatureFlush})
	r.ok(virtio.Write, 0, r.data(0, 512))
	if !r.vol.submitted()[0].FUA {
		t.Error("the write has no FUA")
	}
}

func TestVolumeNeverSeesGuestMemory(t *testing.T) {
	r := start(t, virtio.Config{})
	r.vol.with(func() { r.vol.keep = true })
	written, read := r.random(r.data(0, 4*kib)), r.data(4*kib, 4*kib)
	want := bytes.Clone(r.mem(written))
	r.add(0, virtio.Write, 0, written)
	r.add(1, virtio.Read, mib, read)
	ops := r.awaitKept(2)
	r.random(written)
	if ops[1].Data[0] = 1; !bytes.Equal(ops[0].Data, want) || r.mem(read)[0] != 0 {
		t.Error("an operation's data is the guest's memory")
	}
	if got := r.srv.Using("v"); !slices.Equal(got, []string{"VM m"}) {
		t.Errorf("the clients are %v", got)
	}
}

func TestMemoryForRequestsIsBounded(t *testing.T) {
	for name, c := range map[string]struct{ maxHeld, want int64 }{"by the device": {1 << 40, deviceBytes}, "by the server": {5 * mib, 4 * mib}, "to one piece": {0, pieceBytes}} {
		r := newRig(t, virtio.Config{})
		r.srv.cfg.MaxHeld, r.vol.keep = c.maxHeld, true
		r.connect()
		for slot := range virtio.Slots {
			r.q.Add(slot, virtio.Request{Type: virtio.Write, Data: []virtio.Range{r.data(0, pieceBytes)}})
		}
		must(t, r.q.Kick())
		r.awaitKept(int(c.want / pieceBytes))
		if x := r.srv.Stats("v"); int64(x.InFlightBytes) != c.want || x.InFlight != virtio.Slots {
			t.Errorf("%s: %d requests hold %d bytes, want %d", name, x.InFlight, x.InFlightBytes, c.want)
		}
		r.vol.release()
		r.answers(virtio.Slots)
		if held := r.srv.cfg.Held.Load(); held != 0 {
			t.Errorf("%s: %d bytes are still held", name, held)
		}
	}
}

func TestLargeReadsAreSubmittedInTurns(t *testing.T) {
	r := newRig(t, virtio.Config{})
	r.vol.keep = true
	r.connect()
	sizes := []int{mib, mib, turnBytes / 2, turnBytes / 2, 4 * kib}
	for slot, n := range sizes {
		r.q.Add(slot, virtio.Request{Type: virtio.Read, Data: []virtio.Range{r.data(slot*mib, n)}})
	}
	must(t, r.q.Kick())
	r.awaitKept(len(sizes)) // none waits for an earlier one to complete
	r.vol.release()
	r.answers(len(sizes))
	if want := []int{1, 1, 2, 1}; !slices.Equal(r.vol.batches, want) {
		t.Errorf("the volume got batches of %v, want %v", r.vol.batches, want)
	}
}

// load keeps a queue busy with writes and reads of one block for each slot, and checks that each read
// returns the write before it. After count requests, it ends once more returns false.
func (r *rig) load(queue, count int, more func() bool) error {
	const depth = 16
	q := r.m.Queues[queue]
	var stamps [depth]uint64
	var reading [depth]bool
	block := func(slot int) virtio.Range { return r.data((queue*depth+slot)*4*kib, 4*kib) }
	next := func(slot int) {
		kind, stamp := uint32(virtio.Read), uint64(0)
		if !reading[slot] {
			stamps[slot] = rand.Uint64()
			kind, stamp = virtio.Write, stamps[slot]
		}
		le.PutUint64(r.mem(block(slot)), stamp)
		q.Add(slot, virtio.Request{Type: kind, Offset: uint64(queue*depth+slot) * 4 * kib, Data: []virtio.Range{block(slot)}})
	}
	for slot := range depth {
		next(slot)
	}
	for flying := depth; flying > 0; {
		if err := q.Kick(); err != nil {
			return err
		}
		answers, err := q.Wait(r.ctx)
		if err != nil {
			return err
		}
		for _, a := range answers {
			if got := le.Uint64(r.mem(block(a.Slot))); a.Result != resultOK || got != stamps[a.Slot] {
				return fmt.Errorf("queue %d: %+v has %#x, want %#x", queue, a, got, stamps[a.Slot])
			}
			if count--; count > 0 || more() {
				reading[a.Slot] = !reading[a.Slot]
				next(a.Slot)
			} else {
				flying--
			}
		}
	}
	return nil
}

// The ring indexes wrap around, and no kick or interrupt is lost with either kind of notification.
func TestSeveralQueuesUnderLoad(t *testing.T) {
	for _, without := range []uint64{0, virtio.FeatureEventIdx} {
		r := start(t, virtio.Config{Queues: 3, Without: without})
		var wg sync.WaitGroup
		for queue, count := range []int{70_000, 5000, 5000} {
			wg.Go(func() {
				if err := r.load(queue, count, func() bool { return false }); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
	}
}

// BenchmarkRead measures the transport alone: reads at depth 1 from a volume that only copies from memory.
func BenchmarkRead(b *testing.B) {
	r := start(b, virtio.Config{})
	data := []virtio.Range{r.data(0, 4*kib)}
	for b.Loop() {
		r.q.Add(0, virtio.Request{Type: virtio.Read, Offset: rand.Uint64N(4096) * 4 * kib, Data: data})
		err := r.q.Kick()
		if err == nil {
			_, err = r.q.Wait(r.ctx)
		}
		if err != nil {
			b.Fatal(err)
		}
		r.vol.with(func() { r.vol.seen, r.vol.batches = r.vol.seen[:0], r.vol.batches[:0] })
	}
}
