package gateway

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// rig is one host in memory: a real gateway, store and metadata state, and a volume "v".
type rig struct {
	t     *testing.T
	meta  *memMeta
	keys  map[string]vault.Key
	mem   *disk.Mem
	boots int
	dir   string
	*process
}

// process is the state that a power loss destroys. It sits between the gateway and both the store
// and metadata.
type process struct {
	*memMeta
	g     *Gateway
	store *store.Store
	dead  chan struct{}
	stop  func()

	waiting sync.Map // describes the requests without a reply, by their ID

	mu     sync.Mutex // guards the fields below
	faults faults
}

// faults alter the replies that the gateway receives.
type faults struct {
	request func(*wire.Request) status.Kind         // sees each request; a result other than OK replaces the store's reply
	batch   func([]*wire.Request)                   // sees the requests that are sent together
	reply   func(*wire.Reply)                       // sees each reply of the store before the gateway does
	command func(*pb.Command) error                 // sees each command before it is applied
	applied func(*pb.Command) error                 // and after
	query   func(*pb.QueryRequest)                  // sees each query
	renew   func(context.Context, *pb.RenewRequest) // sees each heartbeat
	room    wire.Room                               // free space that the store reports; 0: the real value
}

var rigStore = ids.StoreID{1}

// newRig creates the volume at a state version, with a wrapping key or unencrypted. The host has
// the keys "old" and "new".
func newRig(t *testing.T, wrappedBy string, format uint32) *rig {
	r := &rig{t: t, meta: &memMeta{t: t, kv: state.NewMem()}, keys: map[string]vault.Key{}, mem: disk.NewMem(128 << 20)}
	r.dir = t.TempDir()
	for _, name := range []string{"old", "new"} {
		r.keys[name] = vault.Key{Name: name, File: filepath.Join(r.dir, name)}
		r.must(vault.NewFile(r.keys[name].File))
	}
	r.raise(format)
	state.Apply(r.meta.kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	host := &pb.Host{Name: "h1", DataAddr: "h1:1", KeepsTags: true, Features: []string{state.FeatureHeaderMAC}, Wraps: map[string]string{"old": "service", "new": "service"}}
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: rigStore[:], Incarnation: 1, Host: "h1", CapacityBytes: 1 << 40}}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 2 << 20, ChunkBytes: 1 << 20, Replicas: 1, WrappedBy: wrappedBy}}})
	r.must(store.Make(r.mem, store.Format{ID: rigStore, Incarnation: 1, SegmentBytes: 1 << 20}))
	r.start("old", "new")
	t.Cleanup(func() { r.stop() })
	return r
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) raise(format uint32) {
	r.meta.mu.Lock()
	defer r.meta.mu.Unlock()
	state.Apply(r.meta.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: format}}})
}

// start starts a process that has the named key files.
func (r *rig) start(names ...string) {
	r.boots++
	s, err := store.Open(store.Config{Disk: r.mem, BootID: fmt.Sprint(r.boots)})
	r.must(err)
	var keys []vault.Key
	for _, name := range names {
		keys = append(keys, r.keys[name])
	}
	p := &process{memMeta: r.meta, store: s, dead: make(chan struct{})}
	p.g = withoutHeartbeat(Config{Host: "h1", Meta: p, Alone: true, Views: filepath.Join(r.dir, "views.json"), Survivors: filepath.Join(r.dir, fmt.Sprint("boot", r.boots)), Vault: vault.New(keys), Local: func(id ids.StoreID) client.Submitter { return map[ids.StoreID]client.Submitter{rigStore: p}[id] }, Log: slog.New(slog.DiscardHandler)})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for linux.Sleep(ctx, 2*time.Millisecond) == nil {
			s.Step(linux.SinceBoot())
			_, _ = p.g.renew() // fails only when the process is dead
		}
	})
	p.stop = func() {
		p.kill()
		cancel()
		wg.Wait()
		_ = p.g.Close(ctx) // nothing can be flushed any more
		p.g.survivors.awaitSaved(context.Background())
	}
	r.process = p
}

// restart cuts the power and starts again with the named key files.
func (r *rig) restart(names ...string) {
	r.stop()
	r.mem = r.mem.Crash(1, 0)
	r.start(names...)
}

func (p *process) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.killed() {
		close(p.dead)
	}
}

func (p *process) killed() bool {
	select {
	case <-p.dead:
		return true
	default:
		return false
	}
}

func (p *process) inject(f faults) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.faults = f
}

func (p *process) injected() faults {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.faults
}

// Submit implements client.Submitter.
func (p *process) Submit(reqs []*wire.Request, sink wire.Sink) {
	f := p.injected()
	sink = roomSink{sink, p}
	if f.batch != nil {
		f.batch(reqs)
	}
	for _, q := range reqs {
		p.waiting.Store(q.ID, fmt.Sprintf("%v of chunk %v, block %d, version %v", q.Kind, q.Chunk, q.Block, q.Version))
		k := status.OK
		if f.request != nil {
			k = f.request(q)
		}
		switch {
		case p.killed():
		case k != status.OK:
			sink.Replies([]*wire.Reply{{ID: q.ID, Kind: q.Kind, Status: k}})
		default:
			p.store.Submit([]*wire.Request{q}, sink)
		}
	}
}

type roomSink struct {
	wire.Sink
	p *process
}

func (s roomSink) Replies(rs []*wire.Reply) {
	for _, rep := range rs {
		s.p.waiting.Delete(rep.ID)
		if see := s.p.injected().reply; see != nil {
			see(rep)
		}
		if room := s.p.injected().room; room != wire.RoomUnknown {
			rep.Flags = rep.Flags&^wire.FlagRoom | uint16(room)
		}
	}
	s.Sink.Replies(rs)
}

var errKilled = status.New(status.Shutdown, "the process is dead")

// Do implements Meta. It places chunks as a leader does.
func (p *process) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	f := p.injected()
	if f.command != nil {
		if err := f.command(cmd); err != nil {
			return nil, err
		}
	}
	if p.killed() {
		return nil, errKilled
	}
	if at := cmd.GetAttach(); at != nil {
		at.MapApart = false
	}
	for _, i := range cmd.GetAllocate().GetIndices() {
		cmd.GetAllocate().Chunks = append(cmd.GetAllocate().Chunks, &pb.Chunk{Index: i, Stores: [][]byte{rigStore[:]}})
	}
	res, err := p.memMeta.Do(ctx, cmd)
	if f.applied != nil && err == nil {
		if err = f.applied(cmd); err == nil && ctx.Err() != nil { // as the real client reports it
			return nil, status.New(status.Unknown, "interrupted before the reply")
		}
	}
	return res, err
}

// Query implements Meta.
func (p *process) Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	if f := p.injected(); f.query != nil {
		f.query(q)
	}
	return p.memMeta.Query(ctx, q)
}

// Renew implements Meta.
func (p *process) Renew(ctx context.Context, req *pb.RenewRequest) (*pb.RenewReply, error) {
	if f := p.injected(); f.renew != nil {
		f.renew(ctx, req)
	}
	rep, err := p.Query(ctx, nil)
	return &pb.RenewReply{LeaseMs: 1 << 30, Volumes: rep.GetVolumes()}, err
}

// volume returns the volume's metadata record.
func (r *rig) volume() *pb.Volume {
	r.meta.mu.Lock()
	defer r.meta.mu.Unlock()
	return state.VolumeByName(r.meta.kv, "v")
}

// named lists the keys that the metadata names for the volume itself.
func (r *rig) named() []string {
	v := r.volume()
	return slices.DeleteFunc(append([]string{v.WrappedBy}, v.OtherKeys...), func(s string) bool { return s == "" })
}

// patience returns a context with a timeout, so that a test fails instead of hanging.
func (r *rig) patience() context.Context {
	ctx, cancel := context.WithTimeout(r.t.Context(), 30*time.Second)
	r.t.Cleanup(cancel)
	return ctx
}

func (r *rig) until(what string, done func() bool) {
	r.t.Helper()
	for ctx := r.patience(); !done(); {
		if linux.Sleep(ctx, time.Millisecond) != nil {
			r.t.Fatalf("never: %s; the metadata has %v", what, r.volume())
		}
	}
}

func (r *rig) attach() *Volume {
	r.t.Helper()
	v, err := r.g.Attach(r.patience(), "v", false)
	r.must(err)
	r.must(v.WaitServing(r.patience()))
	return v
}

// settled waits until no work on the volume's keys is left.
func (r *rig) settled(v *Volume) {
	r.t.Helper()
	r.until("the keys are reconciled", func() bool {
		vol := r.volume()
		return !vol.Rekeying && !vol.KeysUnverified && v.keys.running.Load() == 0 && (vol.WrappedBy == "" || !v.keys.differs.Load())
	})
}

// do runs an operation on one block.
func (r *rig) do(v *Volume, kind volume.OpKind, block uint64, data []byte) status.Kind {
	r.t.Helper()
	w := make(waiter, 1)
	v.Submit([]*volume.Op{{Kind: kind, FUA: kind != volume.OpRead, Off: block * ids.BlockSize, Len: ids.BlockSize, Data: data, User: w}})
	select {
	case k := <-w:
		return k
	case <-r.patience().Done():
		r.t.Fatalf("no answer to operation %d on block %d: %s", kind, block, r.dump(v))
		return status.Timeout
	}
}

// dump describes what a volume is waiting for.
func (r *rig) dump(v *Volume) string {
	text := fmt.Sprintf("the process is dead: %v\n", r.killed())
	for _, request := range r.waiting.Range {
		text += fmt.Sprintln("the store has not answered", request)
	}
	if v.mu.TryLock() { // otherwise the stacks show who has the lock
		text += fmt.Sprintf("engine: %+v\n", v.engine.Info())
		v.mu.Unlock()
	}
	stacks := make([]byte, 1<<20)
	return text + string(stacks[:runtime.Stack(stacks, true)])
}

func filled(value byte) []byte { return bytes.Repeat([]byte{value}, ids.BlockSize) }

func (r *rig) write(v *Volume, block uint64, value byte) {
	r.t.Helper()
	if k := r.do(v, volume.OpWrite, block, filled(value)); k != status.OK {
		r.t.Fatalf("write of block %d: %v", block, k)
	}
}

func (r *rig) expect(v *Volume, block uint64, value byte) {
	r.t.Helper()
	got := filled(^value)
	if k := r.do(v, volume.OpRead, block, got); k != status.OK || !bytes.Equal(got, filled(value)) {
		r.t.Fatalf("block %d reads %d instead of %d: %v", block, got[0], value, k)
	}
}

func (r *rig) snapshot(name string) {
	r.t.Helper()
	r.must(r.g.PrepareFreeze(r.patience(), "v", nil))
	f, err := r.g.Freeze(r.patience(), "v", 0)
	r.must(err)
	cut := &pb.Cut{VolumeId: uint64(f.Volume), Layer: uint32(f.Layer), SizeBytes: f.Size}
	r.meta.ok(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: name, Cuts: []*pb.Cut{cut}}}})
}

func (r *rig) rollback(name string) {
	r.t.Helper()
	r.must(r.g.Detach(r.patience(), "v", false))
	r.meta.ok(&pb.Command{Op: &pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{Volume: "v", Snapshot: name}}})
}
