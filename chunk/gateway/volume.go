package gateway

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Volume is one attached volume: an engine, and the machinery that performs its actions.
type Volume struct {
	g     *Gateway
	name  string
	id    ids.VolumeID
	epoch ids.Epoch

	chunkBytes uint64
	clone      bool // the volume has an origin
	atAttach   ids.Binding
	flushed    ids.Epoch // an earlier epoch on this host whose clients have left no unflushed writes, or 0
	lossEpoch  ids.Epoch // the last epoch that gave up unflushed writes with a missing replica
	outside    outside
	heat       placement.Meter
	originHeat map[ids.VolumeID]*originHeat // owned by renewLoop
	readMarks  readMarks
	troubled   troubled

	ctx    context.Context
	cancel context.CancelFunc
	links  *linkWorker
	conns  client.Pool
	ended  chan struct{} // closed when the engine has ended
	wg     workGroup

	endedFor  atomic.Value // the behalf.User who waits for its detach or recovery
	shrinking sync.Mutex   // serializes shrinks
	keys      keyWork
	locked    locked
	holding

	size     atomic.Uint64
	state    atomic.Uint32 // volume.State
	resting  atomic.Bool   // the engine's last Resting result
	leased   atomic.Int64  // end of the metadata lease, on CLOCK_BOOTTIME
	extended atomic.Int64  // the lease end last given to the engine

	recoveredAt int64       // its own last recovery before the attach, forced or not
	trusted     bool        // Volume.Recovered was clear at the attach
	untold      atomic.Bool // a client that has returned after a loss has yet to get its error

	recoveries originRecoveries
	noneIntact atomic.Bool   // the engine's MayHaveLostWrites
	copyOffset atomic.Uint64 // see CopyOffset
	checked    sync.Map      // the indexes of chunks that a flatten has read back
	checkedAt  atomic.Int64  // when the last one was added, since boot
	flattens   atomic.Int32  // in progress for commands; the metadata knows those of tasks

	preparing sync.RWMutex // read-locked while a snapshot is prepared; locked by endDeferral

	mu         sync.Mutex // guards the engine and the fields below
	engine     *volume.Engine
	stale      uint64         // stale blocks already reported
	repaired   uint64         // and repaired ones
	peers      []*peer        // by replica; nil until its link is first requested
	releaseErr error          // why metadata did not release the volume
	hand       *handoverGroup // the handover in progress, if any

	grants *granted // has its own lock

	// Snapshot state (snapshot.go).
	snapshot string // the snapshot that this read-only view shows; "": the volume itself
	prepared *pb.Volume
	held     *heldFreeze
	freezes  map[*volume.Freeze]chan volume.FreezeNews
}

func newVolume(g *Gateway, vol *pb.Volume, cfg volume.Config, snapshot string, grants *granted) (*Volume, error) {
	v := &Volume{g: g, name: vol.Name, id: ids.VolumeID(vol.Id), epoch: ids.Epoch(vol.Epoch), chunkBytes: vol.ChunkBytes, ended: make(chan struct{}),
		clone: vol.Origin != nil, outside: outside{client: vol.Client, began: linux.SinceBoot(), told: vol.Unleased},
		freezes: map[*volume.Freeze]chan volume.FreezeNews{}, snapshot: snapshot, grants: grants, noted: vol.Borrowed}
	v.atAttach = state.BindingOf(vol, "")
	v.recoveredAt, v.trusted = recoveredAt(vol), vol.Recovered == nil
	v.recoveries.add(cfg.Origins)
	v.recoveries.atAttach = lastRecovery(cfg.Origins)
	v.recoveries.epoch = vol.DataLoss.GetParentRecoveredEpoch()
	v.lossEpoch = ids.Epoch(vol.UnflushedLostEpoch)
	v.outside.unleased.Store(vol.Client != "")
	v.ctx, v.cancel = context.WithCancel(g.ctx)
	v.links = newLinkWorker(v)
	cfg.Host, cfg.Volume = g.cfg.Host, vol
	cfg.Cache = g.cfg.CacheSize > 0 && !cfg.ReadOnly // a backup reads its snapshot once
	cfg.Paces = &volumePaces{paces: g.paces}
	cfg.Grace, cfg.Budget, cfg.Writer = g.cfg.Grace, g.budget, [2]uint64{rand.Uint64(), rand.Uint64()}
	a := &actions{}
	v.mu.Lock()
	e, err := volume.New(linux.SinceBoot(), cfg, &a.out)
	if err != nil {
		v.mu.Unlock()
		v.cancel()
		v.links.stop()
		return nil, err
	}
	v.engine = e
	v.after(a)
	sealed := e.Locked()
	v.mu.Unlock()
	v.perform(a)
	if sealed {
		v.locked.refused = make(chan struct{})
		v.wg.Go(func() { v.unlock(vol) })
	}
	return v, nil
}

// actions holds the output of one step, with the connections as they were at that step.
type actions struct {
	out   volume.Out
	sends []outbox // by replica

	// The frequent events are kept here, which saves allocating them.
	submit  volume.Submit
	replies volume.Replies
}

type outbox struct {
	link  client.Link
	local client.Submitter // the store, if it is in this process
	gen   uint64           // of the link
	reqs  []*wire.Request  // the link has copied what it needs when Send returns
}

var actionPool = sync.Pool{New: func() any { return new(actions) }}

func newActions() *actions { return actionPool.Get().(*actions) }

// step applies an event and performs the resulting actions on the calling goroutine.
func (v *Volume) step(ev volume.Event) { v.perform(v.decide(newActions(), ev)) }

// decide applies an event, and returns a with the resulting actions.
func (v *Volume) decide(a *actions, ev volume.Event) *actions {
	v.mu.Lock()
	v.engine.Step(linux.SinceBoot(), ev, &a.out)
	v.after(a)
	v.mu.Unlock()
	return a
}

// after captures, with v.mu held, the state that the actions depend on: the connection that each
// send is meant for. Requests for a closed connection are dropped, because the engine has given
// them up or will do so when it learns of the closure.
func (v *Volume) after(a *actions) {
	for i := range a.out.Sends {
		s := &a.out.Sends[i]
		p := v.peers[s.Replica]
		if p.link == nil || s.Gen <= p.base {
			continue
		}
		for len(a.sends) <= s.Replica {
			a.sends = append(a.sends, outbox{})
		}
		b := &a.sends[s.Replica]
		b.link, b.local, b.gen = p.link, p.local, s.Gen-p.base
		b.reqs = append(b.reqs, s.Req)
	}
	for _, l := range a.out.Links {
		for len(v.peers) <= l.Replica {
			v.peers = append(v.peers, nil)
		}
		if v.peers[l.Replica] == nil {
			v.peers[l.Replica] = &peer{v: v, replica: l.Replica}
		}
	}
	v.links.add(a.out.Links)
	v.wg.Add(len(a.out.Meta))
	v.size.Store(v.engine.Size())
	resting := v.engine.Resting()
	if v.resting.Store(resting); !resting {
		v.g.wakeTickLoop()
	}
	if v.engine.MayHaveLostWrites() && !v.noneIntact.Swap(true) {
		v.wg.Go(v.recordLostWrites)
	}
	st := v.engine.State()
	if volume.State(v.state.Swap(uint32(st))) != volume.Ended && st == volume.Ended {
		v.g.sealed.note(v.name, v.engine.Above())
		close(v.ended)
	}
}

// perform carries out the actions. It sends to remote stores first, so that they work in parallel
// with the local one.
func (v *Volume) perform(a *actions) {
	a.out.Prepare()
	a.send(false)
	a.send(true)
	for _, n := range a.out.Freezes {
		v.freezeNews(n)
	}
	for _, l := range a.out.Listed {
		l.List.User.(chan volume.Listed) <- l // the channel is buffered
	}
	for _, c := range a.out.Meta {
		go v.callMeta(c)
	}
	for _, c := range a.out.Cache {
		v.callCache(c)
	}
	complete(a.out.Done)
	a.out.Reset()
	a.submit.Ops, a.replies = nil, volume.Replies{}
	for i := range a.sends {
		clear(a.sends[i].reqs)
		a.sends[i] = outbox{reqs: a.sends[i].reqs[:0]}
	}
	actionPool.Put(a)
}

func (a *actions) send(local bool) {
	for i := range a.sends {
		if b := &a.sends[i]; len(b.reqs) > 0 && (b.local != nil) == local {
			b.link.Send(b.gen, b.reqs)
		}
	}
}

// complete returns finished operations, batched by client.
func complete(ds []volume.Done) {
	for len(ds) > 0 {
		n := 1
		for n < len(ds) && ds[n].Op.User == ds[0].Op.User {
			n++
		}
		if c, ok := ds[0].Op.User.(volume.Completer); ok {
			c.Complete(ds[:n])
		}
		ds = ds[n:]
	}
}

// callMeta performs a metadata call and passes the result to the engine. While the outcome is
// unknown, the metadata client retries with the same key.
func (v *Volume) callMeta(c *volume.MetaCall) {
	defer v.wg.Done()
	var res *pb.Result
	var err error
	ctx := v.ctx
	if user, ok := v.endedFor.Load().(behalf.User); ok && (c.Detach != nil || c.Recover != nil) {
		ctx = behalf.With(ctx, user)
	}
	switch {
	case c.Change != nil:
		res, err = v.g.members.do(ctx, c.Change)
	case c.Prune != nil:
		res, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: c.Prune}})
	case c.Keep != nil:
		res, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_KeepLayer{KeepLayer: c.Keep}})
	case c.Recover != nil:
		res, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_RecoverVolume{RecoverVolume: c.Recover}})
	case c.Look:
		err = v.reload(ctx, c)
	case c.Move != nil:
		res, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_MoveChunks{MoveChunks: c.Move}})
	case c.HandOver != nil:
		v.mu.Lock()
		p := v.hand
		v.mu.Unlock()
		if p == nil {
			err = status.Errorf(status.Invalid, "the handover of volume %s was canceled", v.name)
			break
		}
		defer p.told.Done()
		err = p.ask(v, c.HandOver)
	case c.Charge != nil:
		res, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_ChargeChunks{ChargeChunks: c.Charge}})
	case c.Allocate != nil:
		res, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_Allocate{Allocate: c.Allocate}})
	default:
		// The engine has ended, so only closing the volume may interrupt this call.
		_, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_Detach{Detach: c.Detach}})
		v.detached(err)
		return
	}
	conflict := status.Of(err) == status.Conflict
	for _, m := range res.GetMembers() {
		conflict = conflict || status.Kind(m.Status) == status.Conflict
	}
	if err != nil && !conflict {
		v.g.log.Warn("metadata request failed", "volume", v.name, "err", err)
	}
	v.step(&volume.MetaDone{Call: c, Result: res, Err: err})
	if conflict {
		if err := v.refresh(ctx); err != nil {
			v.g.log.Warn("cannot refresh volume after a conflict", "volume", v.name, "err", err)
		}
	}
}

// refresh passes the volume's current metadata to the engine, with the chunk map if a cut has
// removed chunks.
func (v *Volume) refresh(ctx context.Context) error {
	vol, err := v.recorded(ctx)
	if err != nil {
		return err
	}
	news := &volume.Refresh{Volume: vol}
	v.mu.Lock()
	cut := news.Volume.Cuts != v.engine.Cuts()
	v.mu.Unlock()
	if cut {
		if news.Volume, news.Map, err = v.g.mapOf(ctx, uint64(v.id)); err != nil {
			return err
		}
	}
	v.step(news)
	if loss := vol.DataLoss.GetUnixNs(); loss != v.recoveries.loss.Load() {
		origins, err := v.g.origins(ctx, vol, v.grants)
		if err != nil {
			return err
		}
		if v.checkOrigins(origins); len(origins) > 0 {
			v.step(&volume.Origins{States: origins}) // what the image cache has of them is outdated
		}
		v.recoveries.loss.Store(loss)
	}
	return nil
}

// missedCut reports whether a cut has removed chunks that the engine still has. That happens if the
// watch reported the cut while the volume was being attached.
func (v *Volume) missedCut(now *pb.Volume) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.State() != volume.Ended && now.Cuts != v.engine.Cuts()
}

// Name returns the volume's name when it was attached.
func (v *Volume) Name() string { return v.name }

// Size returns the volume's size in bytes.
func (v *Volume) Size() uint64 { return v.size.Load() }

// ReadOnly reports whether writes are refused.
func (v *Volume) ReadOnly() bool { return v.snapshot != "" }

// State returns the engine's state.
func (v *Volume) State() volume.State { return volume.State(v.state.Load()) }

// Submit starts client operations. Each is returned through the volume.Completer in its User field.
func (v *Volume) Submit(ops []*volume.Op) {
	v.count(ops)
	a := newActions()
	a.submit.Ops = ops
	v.dispatch(v.decide(a, &a.submit))
}

// dispatch is perform for an event loop, which a large write would hold up.
func (v *Volume) dispatch(a *actions) {
	if slices.ContainsFunc(a.out.Sends, func(s volume.Send) bool { return len(s.Req.Data) >= largeWriteBytes }) {
		go v.perform(a)
	} else {
		v.perform(a)
	}
}

// largeWriteBytes is the size from which a write is encrypted, checksummed and sent on a goroutine of its
// own. The submitter receives the next one meanwhile, so one volume uses several cores.
const largeWriteBytes = 256 << 10

// Extents describes the allocation of a range according to the chunk map.
func (v *Volume) Extents(off, n uint64) []volume.Extent {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Extents(off, n)
}

// Info returns the engine's current status.
func (v *Volume) Info() volume.Info {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Info()
}

// Slowest returns the slowest operations of the last minute or two.
func (v *Volume) Slowest() []volume.Slow {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Slowest()
}

// waiter is a Completer for one operation.
type waiter chan status.Kind

// Complete implements volume.Completer.
func (w waiter) Complete(ds []volume.Done) {
	for _, d := range ds {
		w <- d.Status
	}
}

// flush makes all completed writes durable.
func (v *Volume) flush(ctx context.Context) error {
	if v.State() == volume.Ended {
		return nil
	}
	w := make(waiter, 1)
	v.Submit([]*volume.Op{{Kind: volume.OpFlush, User: w}})
	select {
	case k := <-w:
		return status.New(k, fmt.Sprintf("flush of volume %s: %s", v.name, k))
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "the flush of volume %s timed out: %s", v.name, v.Info().Why)
	}
}

// detachWait is how long a detach waits for operations in flight. forceFlush is how long a forced
// detach tries to make acknowledged writes durable.
const (
	detachWait = 10 * time.Second
	forceFlush = 2 * time.Second
)

// detach drains and flushes the volume, and waits until metadata has released it.
func (v *Volume) detach(ctx context.Context, force bool) error {
	v.endedFor.Store(behalf.Of(ctx))
	defer v.endedFor.Store(behalf.User{})
	v.g.cfg.OnClosed(v.name)
	if force {
		fctx, cancel := context.WithTimeout(ctx, forceFlush)
		if err := v.flush(fctx); err != nil { // the next attach will flush
			v.g.log.Warn("volume was detached by force without a final flush", "volume", v.name, "err", err)
		}
		cancel()
	}
	v.step(&volume.Detach{Force: force})
	wait, cancel := context.WithTimeout(ctx, detachWait)
	defer cancel()
	select {
	case <-v.ended:
	case <-wait.Done():
		why := v.undetached()
		v.step(&volume.Stay{})
		if v.State() != volume.Ended {
			return why
		}
	}
	done := make(chan struct{})
	go func() { v.wg.Wait(); close(done) }()
	select {
	case <-done:
		return v.detachErr()
	case <-ctx.Done():
		return status.Errorf(status.Unknown, "volume %s is flushed, but metadata has not confirmed the detach; retry", v.name)
	}
}

// undetached returns an error that explains what a detach is waiting for and what to do.
func (v *Volume) undetached() error {
	in := v.Info()
	const force = "detach it now with `cairn volume detach %s --force`, which loses only unacknowledged writes"
	if in.Full > 0 {
		return status.Errorf(status.NoSpace, "volume %s is still attached: %d of its writes are waiting for space on %s; remove or trim data, add a store, or "+force,
			v.name, in.Full, strings.Join(in.FullOn, ", "), v.name)
	}
	return status.Errorf(status.Timeout, "volume %s is still attached: %d of its writes are unfinished or unflushed after %v (`cairn volume "+
		"show %s` shows the state of its replicas); retry, or "+force,
		v.name, in.InFlight, detachWait, v.name, v.name)
}

// detached records the result of the release in metadata. Fenced is not an error: another writer
// has the volume.
func (v *Volume) detached(err error) {
	if err != nil && status.Of(err) != status.Fenced && v.ctx.Err() == nil {
		v.g.log.Warn("cannot release volume in the metadata", "volume", v.name, "err", err)
		v.mu.Lock()
		defer v.mu.Unlock()
		v.releaseErr = err
	}
}

func (v *Volume) detachErr() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.releaseErr
}

// close stops the volume's links and goroutines. The engine must have ended or its epoch been given
// up, because no operation succeeds afterwards.
func (v *Volume) close() {
	v.step(&volume.Fence{Why: "closed"})
	v.cancel()
	v.wg.Wait()
	v.links.stop()
}

// ID returns the volume's id.
func (v *Volume) ID() ids.VolumeID { return v.id }

// Epoch returns the writer epoch of this attachment.
func (v *Volume) Epoch() ids.Epoch { return v.epoch }

// inTimeToReply returns a context that ends shortly before ctx. A remote caller then learns the reason
// for a wait, and does not take this host for hung.
func inTimeToReply(ctx context.Context) (context.Context, context.CancelFunc) {
	end, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, end.Add(-min(2*time.Second, time.Until(end)/10)))
}

// WaitServing waits until the volume is serving. If the volume ends or ctx expires first, the error
// explains what it was waiting for.
func (v *Volume) WaitServing(ctx context.Context) error {
	ctx, cancel := inTimeToReply(ctx)
	defer cancel()
	w := make(waiter, 1)
	// The engine holds a flush until it is serving.
	v.Submit([]*volume.Op{{Kind: volume.OpFlush, User: w}})
	select {
	case k := <-w:
		if k != status.OK {
			return status.Errorf(k, "volume %s is not serving: %s", v.name, v.Info().Why)
		}
		v.clearTrouble()
		return nil
	case <-v.refused(): // the unlock is retried, but callers should not wait for that
		return v.locked.err
	case <-ctx.Done():
		why := v.Info().Why
		why = cmp.Or(why, "its stores have not responded")
		return status.Errorf(status.Timeout, "volume %s is attached but not serving yet: %s", v.name, why)
	}
}
