package vhost

import (
	"context"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/virtio"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	kib = 1 << 10
	mib = 1 << 20
)

// memVolume is a volume in memory that can fail its operations, or keep them until it is told.
type memVolume struct {
	mu       sync.Mutex
	data     []byte
	readOnly bool
	fail     status.Kind
	keep     bool
	kept     []*volume.Op
	seen     []volume.Op // every submitted operation
	batches  []int       // the number of operations in each call
}

func (v *memVolume) with(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f()
}

func (v *memVolume) Size() (n uint64) {
	v.with(func() { n = uint64(len(v.data)) })
	return n
}

func (v *memVolume) ReadOnly() bool                      { return v.readOnly }
func (v *memVolume) Extents(_, n uint64) []volume.Extent { return []volume.Extent{{Len: n}} }

func (v *memVolume) Submit(ops []*volume.Op) {
	v.with(func() { v.batches = append(v.batches, len(ops)) })
	for _, op := range ops {
		v.mu.Lock()
		v.seen = append(v.seen, *op)
		keep := v.keep
		if keep {
			v.kept = append(v.kept, op)
		}
		v.mu.Unlock()
		if !keep {
			v.perform(op)
		}
	}
}

func (v *memVolume) perform(op *volume.Op) {
	v.mu.Lock()
	result := v.fail
	switch part := v.data[op.Off : op.Off+op.Len]; {
	case result != status.OK:
	case op.Kind == volume.OpRead:
		copy(op.Data, part)
	case op.Kind == volume.OpWrite:
		copy(part, op.Data)
	default:
		clear(part)
	}
	v.mu.Unlock()
	op.User.(volume.Completer).Complete([]volume.Done{{Op: op, Status: result}})
}

// release performs the kept operations, and stops keeping new ones.
func (v *memVolume) release() {
	var ops []*volume.Op
	v.with(func() { ops, v.kept, v.keep = v.kept, nil, false })
	for _, op := range ops {
		v.perform(op)
	}
}

// submitted returns the operations since the last call.
func (v *memVolume) submitted() (ops []volume.Op) {
	v.with(func() { ops, v.seen = v.seen, nil })
	return ops
}

// rig is a device between a machine and a volume.
type rig struct {
	t   testing.TB
	ctx context.Context
	l   *net.UnixListener
	m   *virtio.Machine
	q   *virtio.Queue // the first
	srv *Server
	dev *Device

	mu  sync.Mutex
	vol *memVolume // what Open returns
}

func (r *rig) List() []string { return []string{"v"} }

func (r *rig) Open(string) (volume.Target, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.vol, nil
}

// reattach replaces the volume by one with the same data, as a new epoch does.
func (r *rig) reattach() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.vol = &memVolume{data: r.vol.data}
}

// newRig returns a rig whose device is not started yet.
func newRig(t testing.TB, cfg virtio.Config) *rig {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(cancel)
	dir, err := os.MkdirTemp("", "vhost") // t.TempDir can be too long for a socket
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	r := &rig{t: t, ctx: ctx, vol: &memVolume{data: make([]byte, 16*mib)}}
	r.l, err = net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, "sock")})
	must(t, err)
	t.Cleanup(func() { must(t, r.l.Close()) })
	cfg.DataBytes, cfg.Queues = max(cfg.DataBytes, 8*mib), max(cfg.Queues, 1)
	r.m, err = virtio.New(cfg)
	must(t, err)
	t.Cleanup(func() { must(t, r.m.Close()) })
	r.q, r.srv = r.m.Queues[0], New(Config{Exports: r})
	return r
}

// start returns a rig with a running device.
func start(t testing.TB, cfg virtio.Config) *rig {
	t.Helper()
	r := newRig(t, cfg)
	r.connect()
	return r
}

// dial starts a device and returns the front end's side of its connection. At the end of the test,
// the device must have released everything.
func (r *rig) dial(onSilent func()) *net.UnixConn {
	r.t.Helper()
	dev, vol := r.srv.Connect(DeviceConfig{Export: "v", Socket: r.l.Addr().String(), Serial: "serial-of-v", Client: "VM m",
		MemoryBytes: uint64(len(r.m.Memory)), OnSilent: onSilent}), r.vol
	r.dev = dev
	r.t.Cleanup(func() {
		dev.Close()
		vol.release()
		r.await("the device ends", func() bool { return isClosed(dev.done) })
		if n, b := dev.requests.Load(), dev.bytes.Load(); n != 0 || b != 0 || dev.Status().Stalled {
			r.t.Errorf("a closed device has %d requests and %d bytes: %+v", n, b, dev.Status())
		}
	})
	return r.accept()
}

func (r *rig) accept() *net.UnixConn {
	r.t.Helper()
	deadline, _ := r.ctx.Deadline()
	must(r.t, r.l.SetDeadline(deadline))
	c, err := r.l.AcceptUnix()
	must(r.t, err)
	must(r.t, c.SetDeadline(deadline))
	return c
}

func (r *rig) connect() {
	r.t.Helper()
	must(r.t, r.m.Connect(r.dial(nil)))
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (r *rig) await(what string, ok func() bool) {
	r.t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-r.ctx.Done():
			r.t.Fatalf("never: %s; the device is %+v", what, r.dev.Status())
		}
	}
}

// awaitKept waits until the volume keeps n operations, and returns them.
func (r *rig) awaitKept(n int) (ops []*volume.Op) {
	r.t.Helper()
	r.await("the volume has the operations", func() bool {
		r.vol.with(func() { ops = r.vol.kept })
		return len(ops) >= n
	})
	return ops
}

// data returns a range of the memory for requests.
func (r *rig) data(off, n int) virtio.Range { return virtio.Range{Addr: r.m.Data + off, Bytes: n} }

func (r *rig) mem(x virtio.Range) []byte { return r.m.Memory[x.Addr:][:x.Bytes] }

// random fills a range with random bytes.
func (r *rig) random(x virtio.Range) virtio.Range {
	var seed [32]byte
	le.PutUint64(seed[:], rand.Uint64())
	_, _ = rand.NewChaCha8(seed).Read(r.mem(x)) // never fails
	return x
}

func (r *rig) add(slot int, kind uint32, off uint64, data ...virtio.Range) {
	r.t.Helper()
	r.q.Add(slot, virtio.Request{Type: kind, Offset: off, Data: data})
	must(r.t, r.q.Kick())
}

// answers waits for n answers.
func (r *rig) answers(n int) (all []virtio.Answer) {
	r.t.Helper()
	for len(all) < n {
		more, err := r.q.Wait(r.ctx)
		must(r.t, err)
		all = append(all, more...)
	}
	r.vol.with(func() {}) // the race detector does not see the order that shared memory gives
	return all
}

func (r *rig) noAnswer() {
	r.t.Helper()
	if got, err := r.q.Poll(); err != nil || len(got) > 0 {
		r.t.Fatalf("want no answer, got %v, %v", got, err)
	}
}

// do performs one request.
func (r *rig) do(kind uint32, off uint64, data ...virtio.Range) virtio.Answer {
	r.t.Helper()
	r.add(0, kind, off, data...)
	return r.answers(1)[0]
}

// ok performs a request that must succeed.
func (r *rig) ok(kind uint32, off uint64, data ...virtio.Range) virtio.Answer {
	r.t.Helper()
	a := r.do(kind, off, data...)
	if a.Result != resultOK {
		r.t.Fatalf("request of type %d at %d: result %d", kind, off, a.Result)
	}
	return a
}

// span returns the data of a discard or write-zeroes request.
func (r *rig) span(off, n uint64, flags uint32) virtio.Range {
	x := r.data(0, rangeBytes)
	le.PutUint64(r.mem(x), off/sectorBytes)
	le.PutUint64(r.mem(x)[8:], n/sectorBytes|uint64(flags)<<32)
	return x
}
