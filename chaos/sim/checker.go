package sim

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// checker verifies the guarantees after every step of the simulation.
type checker struct {
	w         *world
	order     []*register    // by key
	place     map[uint64]int // index in order, by register key
	binding   ids.Binding    // of a client of the last attach
	snaps     []*snapshot
	wanted    []*snapshot       // frozen but not yet named
	undone    []pair            // unacknowledged writes that are not fenced yet
	uncovered []*value          // acknowledged but not known to be durable, in order of completion
	returned  epochs            // attaches that the metadata service has acknowledged
	served    epochs            // attaches that have started serving
	results   map[string][]byte // first result of each (session, seq)
	revision  uint64
	leftAt    map[string]uint32 // by absent member: the top layer when it went out of sync
	layers    []uint32          // of the volume, after the last command
	kept      []uint32          // those of them that are kept
}

// epochs records when each writer epoch first reached some state.
type epochs []struct {
	epoch uint32
	at    uint64
}

func (es *epochs) add(epoch uint32, now uint64) {
	for _, e := range *es {
		if e.epoch == epoch {
			return
		}
	}
	*es = append(*es, struct {
		epoch uint32
		at    uint64
	}{epoch, now})
}

// after returns an epoch above the given one that was recorded before t, or 0.
func (es epochs) after(epoch uint32, t uint64) uint32 {
	for _, e := range es {
		if e.epoch > epoch && e.at < t {
			return e.epoch
		}
	}
	return 0
}

type pair struct {
	r *register
	v *value
}

func newChecker(w *world) *checker {
	c := &checker{w: w, place: map[uint64]int{}, results: map[string][]byte{}}
	for _, win := range windows {
		eachIn(win.first*ids.BlockSize, win.count*ids.BlockSize, func(key, _, _ uint64) {
			c.place[key] = len(c.order)
			c.order = append(c.order, &register{key: key, vals: []*value{{deadline: never, covered: true}}})
		})
	}
	return c
}

func (c *checker) register(key uint64) *register { return c.order[c.place[key]] }

// each calls f for each register that an operation covers, with the register's byte range in the
// operation's data.
func (c *checker) each(o *op, f func(r *register, from, to uint64)) {
	eachIn(o.Off, o.Len, func(key, from, to uint64) { f(c.register(key), from, to) })
}

// eachIn calls f for each register in a range of the volume, with its key and its byte offsets
// within the range.
func eachIn(off, length uint64, f func(key, from, to uint64)) {
	for at := uint64(0); at < length; {
		n := uint64(sectorBytes)
		if !inParts((off + at) / ids.BlockSize) {
			n = ids.BlockSize
		}
		f((off+at)/sectorBytes, at, at+n)
		at += n
	}
}

func inParts(block uint64) bool {
	for _, w := range windows {
		if block >= w.first && block < w.first+w.count {
			return w.parts
		}
	}
	return false
}

// write records the invocation of a write or zeroing and fills in its data.
func (c *checker) write(o *op) {
	c.each(o, func(r *register, from, to uint64) {
		v := &value{epoch: o.c.a.epoch, inv: o.inv}
		if o.Kind == volume.OpWrite {
			c.w.load.value++
			v.id = c.w.load.value
			fill(o.Data[from:to], v.id)
		}
		r.begin(v)
		o.vals = append(o.vals, v)
		c.undone = append(c.undone, pair{r, v})
	})
}

// answered checks the result of an operation.
func (c *checker) answered(o *op, k status.Kind) {
	now := c.w.tick()
	if k != status.OK {
		c.refused(o, k)
		return
	}
	c.w.stats.Ops++
	// Reads under a lease must stop when it expires, before the metadata service acknowledges the
	// next attach. Writes, and reads that the members confirm, must stop when the stores are
	// sealed, before that attach serves.
	over := c.served
	if o.Kind == volume.OpRead {
		if o.c.a.g.now() < o.c.a.lease {
			over = c.returned
		} else {
			c.w.stats.Confirmed++
		}
	}
	if e := over.after(o.c.a.epoch, o.inv); e > 0 {
		c.w.violate("P4", "%s succeeded although it was invoked after the attach of epoch %d had returned", o, e)
		return
	}
	switch o.Kind {
	case volume.OpRead:
		c.readDone(o, now)
	case volume.OpFlush:
		c.flushed(o.inv)
	default:
		c.writeDone(o, now)
	}
}

// refused checks whether an operation was allowed to fail.
func (c *checker) refused(o *op, k status.Kind) {
	c.w.stats.Refused++
	switch {
	case (k == status.Shutdown || k == status.Fenced) && (o.c.a.e.State() == volume.Ended || o.c.a.e.State() == volume.Draining):
		c.w.stats.Unknown++
	case k == status.NoSpace && (o.Kind == volume.OpWrite || o.Kind == volume.OpZero && (o.Off|o.Len)%ids.BlockSize != 0) && c.mayLackRoom(o): // zeroing part of a block writes data
	case (k == status.IO || k == status.Poison || k == status.Corrupt) && c.w.shape.rot:
	case k == status.IO && c.w.sick != nil && c.w.sick.mayFail(o):
	case k == status.IO && c.noHealthyReplica(o): // P5: wait or EIO
	default:
		c.w.violate("P7", "%s failed: %s", o, k)
	}
}

// noHealthyReplica reports whether some chunk of an operation has no in-sync replica that can serve
// its gateway now and could do so throughout the operation. A failed disk may be back before its
// error reaches the client, especially if the gateway was paused meanwhile.
func (c *checker) noHealthyReplica(o *op) bool {
	since := max(o.at, c.w.now-backWithin)
	if o.c.a.g.awakeAt >= since {
		since = o.at
	}
	for _, ch := range c.w.meta.chunks() {
		first := uint64(ch.Index) * chunkBytes
		if o.Off >= first+chunkBytes || o.Off+o.Len <= first {
			continue
		}
		if !slices.ContainsFunc(c.w.nodes, func(n *node) bool {
			return holds(ch, n) && c.serves(o.c.a.g, n) && since > n.failedUntil
		}) {
			return true
		}
	}
	return false
}

// backWithin is the time a gateway may take to notice that a store is back.
const backWithin = 500 * time.Millisecond

// serves reports whether a store is in sync and could answer a gateway now.
func (c *checker) serves(g *gateway, n *node) bool {
	m, p := c.w.meta.member(n), g.paths[n.index]
	return m != nil && m.InSync && n.up() && n.store.Usage().State == "ok" && n.lostAt == 0 &&
		max(n.pausedUntil, n.disk.hungUntil, p.toServer, p.toClient) <= c.w.now
}

// holds reports whether a node has a replica of a chunk.
func holds(ch *pb.Chunk, n *node) bool {
	return slices.ContainsFunc(ch.Stores, func(id []byte) bool { return bytes.Equal(id, n.id[:]) })
}

func (c *checker) readDone(o *op, now uint64) {
	c.each(o, func(r *register, from, to uint64) {
		if o.States != nil && o.States[from/ids.BlockSize] == volume.BlockData || o.inv < r.since { // a hole reads as zeros
			return
		}
		id, whole := decode(o.Data[from:to])
		if !whole {
			c.w.violate("P1", "%s read torn block %d", o, r.key/sectors)
			return
		}
		if why := r.readValue(id, o.inv, now); why != "" {
			c.w.violate("P1", "%s: %s\n  %s", o, why, r)
		}
	})
}

func (c *checker) writeDone(o *op, now uint64) {
	i := 0
	c.each(o, func(r *register, _, _ uint64) {
		v := o.vals[i]
		i++
		if u := r.answered(v, now); u != nil {
			c.w.violate("P1", "%s: values %d and %d are each ordered partly before the other\n  %s", o, v.id, u.id, r)
		}
		c.uncovered = append(c.uncovered, v)
		if o.FUA {
			v.covered = true
		}
	})
	if o.FUA {
		c.flushed(o.inv)
	}
}

// flushed records that every write acknowledged before the flush was invoked is durable.
func (c *checker) flushed(inv uint64) {
	c.cover(inv)
	defer c.w.faults.flushed()
	for _, nd := range c.w.nodes {
		if m := c.w.meta.member(nd); m != nil && m.InSync && nd.lostAt < inv && nd.up() { // a store without power received no flush: there was nothing to flush
			nd.joined(m)
		}
	}
}

// cover marks the writes acknowledged before inv as durable.
func (c *checker) cover(inv uint64) {
	n := 0
	for n < len(c.uncovered) && c.uncovered[n].done < inv {
		c.uncovered[n].covered = true
		n++
	}
	c.uncovered = c.uncovered[n:]
}

// serving records that an attachment has started serving. Writes of older sessions can no longer
// take effect, and all in-sync replicas are identical and durable.
func (c *checker) serving(a *attachment) {
	now := c.w.tick()
	c.w.note(a.g.name, "serving", func() string { return fmt.Sprintf("epoch %d", a.epoch) }, uint64(a.epoch))
	c.served.add(a.epoch, now)
	c.undone = slices.DeleteFunc(c.undone, func(p pair) bool {
		if p.v.done != never {
			return true
		}
		if p.v.epoch >= a.epoch {
			return false
		}
		if u := p.r.fence(p.v, now); u != nil {
			c.w.violate("P1", "write of a fenced session: values %d and %d are each ordered partly before the other\n  %s", p.v.id, u.id, p.r)
		}
		return true
	})
	for _, n := range c.w.nodes {
		if m := c.w.meta.member(n); m != nil && m.InSync {
			n.joined(m)
		}
	}
	c.w.after(time.Millisecond, c.compareDurable)
}

// stepped runs after every engine step and checks that an ended engine stays ended (P4).
func (c *checker) stepped(a *attachment) {
	state := a.e.State()
	if a.ended && state != volume.Ended {
		c.w.violate("P4", "%s ended in epoch %d, but is %s again", a.g.name, a.epoch, state)
	}
	a.ended = state == volume.Ended
}

// compareDurable checks that the in-sync members that the serving engine can reach are identical up
// to its durable version.
func (c *checker) compareDurable() {
	a := c.w.operator.serving()
	if a == nil || c.w.failed != nil {
		return
	}
	c.compare(a, a.e.Info().Durable, func(n *node) bool { return n.disk.hungUntil <= c.w.now && c.serves(a.g, n) }, func(*node, *wire.Reply) {}) // a member that does not reply has just failed
}

// compare checks that the selected nodes hold the same data for each chunk, up to a version.
func (c *checker) compare(a *attachment, upto ids.Version, asked func(*node) bool, refused func(*node, *wire.Reply)) {
	for _, ch := range c.w.meta.chunks() {
		var first *node
		var want []map[ids.Block]wire.Entry
		for _, n := range c.w.nodes {
			if c.w.failed != nil || !holds(ch, n) || !asked(n) {
				continue
			}
			rep := n.ask(a, &wire.Request{Kind: wire.List, Volume: a.id, Chunk: ids.ChunkID(ch.Id), Epoch: ids.Epoch(a.epoch), Count: chunkBlocks})
			if rep.Status != status.OK {
				refused(n, rep)
				continue
			}
			got := c.seen(rep.Entries)
			if first == nil {
				first, want = n, got
			} else if why := c.differ(want, got, upto); why != "" {
				c.w.violate("P1", "chunk %d differs between %s and %s up to version %s: %s", ch.Index, first.name, n.name, upto, why)
			}
		}
	}
}

// asked records and checks an engine's call to the metadata service.
func (c *checker) asked(a *attachment, m *volume.MetaCall) {
	c.w.note(a.g.name, "asks", func() string {
		return fmt.Sprintf("epoch %d: %v%v%v%v%v", a.epoch, m.Allocate, m.Charge, m.Change, m.Move, m.Detach)
	}, uint64(a.epoch))
	if m.Change != nil {
		for _, ch := range m.Change.Changes {
			c.lastGood(ch)
		}
	}
}

// darkTime is how long a machine may be without power before an exclusion must no longer rely on
// it. By then it has missed the engine's response deadline.
const darkTime = 400 * time.Millisecond

// lastGood checks that the engine does not request the exclusion of a complete replica when all
// remaining replicas have been without power for a while (P3, P5).
func (c *checker) lastGood(m *pb.MemberChange) {
	out := func(n *node) bool {
		return slices.ContainsFunc(m.Exclude, func(id []byte) bool { return bytes.Equal(id, n.id[:]) })
	}
	for _, ch := range c.w.meta.chunks() {
		good, stay, dark := "", 0, 0
		for _, n := range c.w.nodes {
			mem := c.w.meta.member(n)
			switch {
			case mem == nil || !mem.InSync || !holds(ch, n):
			case out(n):
				if n.lostAt == 0 {
					good = n.name
				}
			default:
				stay++
				if !n.up() && n.lostAt != 0 && c.w.now-n.darkSince > darkTime {
					dark++
				}
			}
		}
		if good != "" && stay > 0 && dark == stay {
			c.w.violate("P3", "exclusion of %s requested, which holds all of chunk %d, while the remaining replicas have no power", good, ch.Index)
			return
		}
	}
}

// powerLost finds the chunks whose unflushed writes may be gone, because all their in-sync replicas
// have since lost power or their disk.
func (c *checker) powerLost() {
	v := c.w.meta.volume()
	if v == nil {
		return
	}
	now, readers := c.w.tick(), never
	for _, cl := range c.w.load.clients {
		for _, o := range cl.live {
			if o.Kind == volume.OpRead {
				readers = min(readers, o.inv)
			}
		}
	}
	for _, ch := range c.w.meta.chunks() {
		whole := false
		for _, n := range c.w.nodes {
			m := c.w.meta.member(n)
			whole = whole || holds(ch, n) && m != nil && m.InSync && n.lostAt == 0
		}
		if !whole {
			c.shake(ch.Index, now, readers)
		}
	}
}

func (c *checker) shake(chunk uint32, now, readers uint64) {
	c.w.stats.Shakes++
	c.w.note("checker", "shake", func() string { return fmt.Sprintf("chunk %d may lose unflushed writes", chunk) }, uint64(chunk))
	for _, r := range c.order {
		if r.key/sectors/chunkBlocks != uint64(chunk) {
			continue
		}
		r.shake(now, readers)
		for _, v := range r.vals {
			if !v.live { // may take effect until a session serves again
				v.epoch = 0
				c.undone = append(c.undone, pair{r, v})
			}
		}
	}
}

// epochHasEnded reports whether the retry of an attach was refused because its epoch has ended, which a
// purge of the volume also does.
func (c *checker) epochHasEnded(first, retry *pb.Result) bool {
	purged := first.Volume != nil && state.VolumeByID(c.w.meta.kv, first.Volume.Id) == nil
	return status.Kind(retry.Status) == status.Fenced || status.Kind(retry.Status) == status.NotFound && purged
}

// committed checks idempotency (P8): each sequence number is applied once, however often it is
// retried.
func (c *checker) committed(cmd *pb.Command, res *pb.Result) {
	if cmd.GetOpenSession() != nil || status.Kind(res.Status) == status.Expired || cmd.Op == nil {
		return
	}
	k := fmt.Sprintf("%s %d", cmd.Session, cmd.Seq)
	old, ok := c.results[k]
	kept := proto.Clone(res).(*pb.Result)
	if cmd.GetAttach() != nil && res.Volume != nil { // a retry returns the current chunks and volume until its epoch ends
		kept.Chunks, kept.Volume = nil, &pb.Volume{Id: res.Volume.Id, Epoch: res.Volume.Epoch}
	}
	first := &pb.Result{}
	_ = proto.Unmarshal(old, first) // it was encoded below
	if ok && cmd.GetAttach() != nil && c.epochHasEnded(first, res) {
		return
	}
	if cmd.GetHandOver() != nil {
		kept.Chunks = nil
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(kept)
	if err != nil {
		c.w.violate("sim", "cannot encode a result: %v", err)
		return
	}
	if ok && !bytes.Equal(old, b) {
		c.w.violate("P8", "command %s (%v) has two results: {%v} and {%v}", k, cmd.Op, first, kept)
	}
	if !ok && res.Status == 0 {
		c.layersChanged(cmd)
		c.checkBinding(cmd, res.Volume)
		c.chargesChanged(cmd.GetChargeChunks())
	}
	c.results[k] = b
	if ch := cmd.GetChangeMembers(); ch != nil && slices.ContainsFunc(ch.Changes, func(m *pb.MemberChange) bool { return len(m.Add) > 0 }) {
		c.w.after(0, c.compareDurable)
	}
	if mv := cmd.GetMoveChunks(); mv != nil {
		for _, m := range mv.Moves {
			if res.Status == 0 && (m.Step == pb.ChunkMove_DONE || m.Step == pb.ChunkMove_ADD) && len(m.To) > 0 {
				c.w.stats.Moves++
			}
		}
		c.w.after(0, c.compareDurable)
	}
	if d := cmd.GetDroppedCopies(); d != nil && res.Status == 0 && !ok {
		c.forgot(d)
	}
	if cmd.GetChangeMembers() != nil || cmd.GetRegisterStore() != nil || cmd.GetMoveChunks() != nil {
		c.membersChanged()
	}
}

// membersChanged checks that a serving volume keeps an in-sync replica of each chunk (P5).
func (c *checker) membersChanged() {
	if v := c.w.meta.volume(); v == nil || v.Revision == c.revision {
		return
	} else {
		c.revision = v.Revision
	}
	for _, ch := range c.w.meta.chunks() {
		held := false
		for _, n := range c.w.nodes {
			m := c.w.meta.member(n)
			held = held || m != nil && m.InSync && holds(ch, n)
		}
		if !held {
			c.w.violate("P5", "chunk %d has no in-sync replica left: %s", ch.Index, c.w.meta.picture())
		}
	}
	c.powerLost()
}

// allRead reads every register once more.
func (c *checker) allRead() {
	if c.w.failed != nil {
		return
	}
	a := c.w.operator.serving()
	if a == nil {
		c.w.violate("converge", "no gateway serves the volume: %s", c.w.picture())
		return
	}
	var ops []*op
	for _, win := range windows {
		ops = append(ops, a.client.submit(&volume.Op{Kind: volume.OpRead, Off: win.first * ids.BlockSize, Len: win.count * ids.BlockSize}, false))
	}
	for _, o := range ops {
		if !c.w.runUntil(c.w.now+30*time.Second, func() bool { return o.over }) {
			c.w.violate("P7", "%s did not complete on a healthy cluster: %s", o, c.w.picture())
			return
		}
	}
}

// equal compares the in-sync members block by block.
func (c *checker) equal() {
	if c.w.failed != nil || !c.w.load.flushed() {
		return
	}
	c.w.converge("flushed") // a member may just have been lost
	a := c.w.operator.serving()
	if c.w.failed != nil || a == nil {
		return
	}
	c.compare(a, ids.Version(never), (*node).up, func(n *node, rep *wire.Reply) { c.w.violate("P5", "%s cannot list a chunk: %s", n.name, rep.Detail) })
}

// same reports whether two replicas hold the same entry for a block. If the only replica of a write
// is corrupted before it is copied, the block is poisoned on the other replicas but still looks
// like data on that one.
func (c *checker) same(x, y wire.Entry) bool {
	poison := x.Kind == wire.EntryPoison || y.Kind == wire.EntryPoison
	if x.Layer != y.Layer { // one replica has moved the block to another layer, and the checksum covers the layer
		x.Layer, x.Sum = y.Layer, y.Sum
	}
	unrepaired := c.w.shape.rot || c.w.shape.sick && !c.w.faults.over
	return x == y || poison && unrepaired && x.Block == y.Block && x.Version == y.Version
}

// seen returns the entries of a store that are visible in the volume and in each of its snapshots.
func (c *checker) seen(es []wire.Entry) (out []map[ids.Block]wire.Entry) {
	v := c.w.meta.volume()
	heads := []ids.LayerID{ids.LayerID(v.Top)}
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
			heads = append(heads, ids.LayerID(l.Id))
		}
	}
	for _, h := range heads {
		head := h
		_, chain, _ := volume.Between(v.Layers, ids.LayerID(v.Top), nil, head)
		m := map[ids.Block]wire.Entry{}
		for _, en := range es {
			old, has := m[en.Block]
			if at := slices.Index(chain, en.Layer); at >= 0 && (!has || at < slices.Index(chain, old.Layer)) {
				m[en.Block] = en
			}
		}
		out = append(out, m)
	}
	return out
}

// differ describes the first difference between two stores up to a version. It returns "" if there
// is none.
func (c *checker) differ(want, got []map[ids.Block]wire.Entry, upto ids.Version) string {
	for i := range want {
		for b := range ids.Block(chunkBlocks) {
			if x, y := want[i][b], got[i][b]; !c.same(x, y) && max(x.Version, y.Version) <= upto {
				return fmt.Sprintf("block %d, seen from layer %d of %d, is %s (%d, layer %d) on the first and %s (%d, layer %d) on the second", b, i, len(want), x.Version, x.Kind, x.Layer, y.Version, y.Kind, y.Layer)
			}
		}
	}
	return ""
}

// followers applies the log to a second state machine in batches, as a Raft follower does, and
// checks that it reaches the same state.
func (c *checker) followers() {
	kv := c.w.meta.base.Clone()
	log := c.w.meta.log
	for len(log) > 0 {
		n := min(1+c.w.rng.IntN(7), len(log))
		o := state.NewOverlay(kv)
		for _, cmd := range log[:n] {
			state.Apply(o, proto.Clone(cmd).(*pb.Command))
		}
		err := o.Changes(func(k, v []byte) error {
			if v == nil {
				kv.Delete(k)
			} else {
				kv.Set(k, v)
			}
			return nil
		})
		if err != nil {
			c.w.violate("sim", "a follower cannot apply the log: %v", err)
		}
		log = log[n:]
	}
	if state.HashAll(kv) != c.w.meta.hash() {
		c.w.violate("P8", "a follower that applied the same log has a different state")
	}
}
