// This file adds requests of every size up to NBD's limits to the workload, in a range of their own. It
// checks what they read, and that the writer keeps to its windows.

package sim

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// All requests start within largeBytes of largeStart, and only zeroings and trims reach further. A
// preallocation that does would fill the disks, so a forced detach ends it.
const (
	largeStart       = volumeBytes + tailBytes
	largeBytes       = nbd.MaxPayload + 8<<20
	longestBytes     = math.MaxUint32 / sectorBytes * sectorBytes
	largeVolumeBytes = largeStart + largeBytes + 4<<30
	largeDiskBytes   = 32 * diskBytes

	largeDepth = 6
	burstEvery = 40 // requests; then a client sends more of the largest ones than any window holds
	// copyBytes is what resyncs, rebuilds and partial blocks may read beside the clients.
	copyBytes = 16 << 20
)

// largeLoad is the state of a run with large requests.
type largeLoad struct {
	w       *world
	begun   int
	live    []*largeOp
	changes []*largeOp // all writes, zeroings and trims, in the order of their invocation
	sent    map[*peer]*outstanding
}

// largeOp is a request. Each sector of a write begins with the write's number.
type largeOp struct {
	volume.Op
	a          *attachment
	id         uint64 // 0 for zeros
	from, to   uint64 // the bytes that it changes
	inv, acked uint64 // logical times; acked is never until it has succeeded
}

// outstanding is what a replica has not answered on one connection.
type outstanding struct {
	gen   uint64
	byID  map[uint64]wire.Request
	bytes map[wire.Kind]int
}

func newLargeLoad(w *world) *largeLoad {
	l := &largeLoad{w: w, sent: map[*peer]*outstanding{}}
	w.after(0, l.next)
	return l
}

func (l *largeLoad) idle() bool {
	return l == nil || !slices.ContainsFunc(l.live, func(o *largeOp) bool { return !o.a.dead })
}

// next starts a request or a burst, and schedules the next.
func (l *largeLoad) next() {
	w := l.w
	if w.load.over() {
		return
	}
	w.after(w.span(0, 8*w.load.think), l.next)
	a := w.operator.serving()
	if l.live = slices.DeleteFunc(l.live, func(o *largeOp) bool { return o.a.dead }); a == nil || len(l.live) >= largeDepth {
		return
	}
	if l.begun++; l.begun%burstEvery == burstEvery/4 || l.begun%burstEvery == burstEvery/2 {
		kind := map[bool]volume.OpKind{true: volume.OpWrite, false: volume.OpRead}[l.begun%burstEvery == burstEvery/4]
		for range 3 {
			l.submit(a, l.draw(kind, nbd.MaxPayload))
		}
		return
	}
	kind, most := []volume.OpKind{volume.OpRead, volume.OpWrite, volume.OpZero, volume.OpZero, volume.OpTrim}[w.rng.IntN(5)], uint64(longestBytes)
	if kind == volume.OpRead || kind == volume.OpWrite {
		most = nbd.MaxPayload
	}
	n := most
	if !w.chance(10) { // each order of magnitude is as likely as the others
		n = max(most>>w.rng.IntN(24), 2*sectorBytes)
		n = (n/2 + w.rng.Uint64N(n/2)) / sectorBytes * sectorBytes
	}
	o := l.draw(kind, n)
	o.Allocate, o.FUA = kind == volume.OpZero && w.chance(2), w.chance(4)
	l.submit(a, o)
}

func (l *largeLoad) draw(kind volume.OpKind, n uint64) *largeOp {
	room := uint64(largeBytes)
	if n < room {
		room -= n
	}
	return &largeOp{Kind: kind, Off: largeStart + l.w.rng.Uint64N(room/sectorBytes+1)*sectorBytes, Len: n}
}

func (l *largeLoad) submit(a *attachment, o *largeOp) {
	w := l.w
	o.a, o.inv, o.acked, o.from, o.to = a, w.tick(), never, o.Off, o.Off+o.Len
	switch o.Kind {
	case volume.OpRead:
		o.Data = make([]byte, o.Len)
	case volume.OpWrite:
		o.id, o.Data = o.inv, make([]byte, o.Len)
		for sector := range slices.Chunk(o.Data, sectorBytes) {
			binary.LittleEndian.PutUint64(sector, o.id)
		}
	case volume.OpTrim:
		o.from, o.to = (o.from+ids.BlockSize-1)/ids.BlockSize*ids.BlockSize, o.to/ids.BlockSize*ids.BlockSize
	}
	if l.live = append(l.live, o); o.Kind != volume.OpRead {
		l.changes = append(l.changes, o)
	}
	o.User = func(k status.Kind) { l.done(o, k) }
	w.note("client", "invoke large", (&op{Op: o.Op, c: a.client, inv: o.inv}).String, uint64(o.Kind), o.Off, o.Len)
	a.step(&volume.Submit{Ops: []*volume.Op{&o.Op}})
}

func (l *largeLoad) done(o *largeOp, k status.Kind) {
	l.live = slices.DeleteFunc(l.live, func(x *largeOp) bool { return x == o })
	data := o.Data
	if o.Data = nil; k != status.OK {
		l.w.check.refused(&op{Op: o.Op, c: o.a.client, inv: o.inv}, k)
		return
	}
	if o.acked = l.w.tick(); o.Len > largeBytes {
		l.w.reached["long request completed"]++
	}
	if o.Kind != volume.OpRead {
		return
	}
	changes := slices.DeleteFunc(slices.Clone(l.changes), func(c *largeOp) bool { return c.from >= o.to || c.to <= o.from })
	var may []uint64
	for at, until := o.from, o.from; at < o.to; at += sectorBytes {
		if at == until {
			may, until = valuesAt(changes, at, o.inv)
		}
		if id := binary.LittleEndian.Uint64(data[at-o.from:]); !slices.Contains(may, id) {
			l.w.violate("P1", "the large read #%d returned value %d at offset %d, expected one of %v", o.inv, id, at, may)
			return
		}
	}
}

// valuesAt returns what a read that was invoked at inv may find at an offset, and up to where that holds.
func valuesAt(changes []*largeOp, at, inv uint64) (may []uint64, until uint64) {
	until = never
	var here, acked []*largeOp
	for _, c := range changes {
		switch {
		case c.from > at:
			until = min(until, c.from)
		case c.to > at:
			if until, here = min(until, c.to), append(here, c); c.acked < inv {
				acked = append(acked, c)
			}
		}
	}
	if len(acked) == 0 {
		may = append(may, 0)
	}
	for _, c := range here {
		if !slices.ContainsFunc(acked, c.hiddenBy) {
			may = append(may, c.id)
		}
	}
	return may, until
}

// hiddenBy reports whether o cannot take effect after an acknowledged change. A write replaces even the
// unfinished requests before it, but a zeroing of a chunk that is still being allocated does not.
func (o *largeOp) hiddenBy(later *largeOp) bool {
	if o.a != later.a {
		return o.a.epoch < later.a.epoch
	}
	return o.acked < later.inv || o.inv < later.inv && (later.Kind == volume.OpWrite || later.Allocate)
}

// noteSend checks the windows whenever a request leaves a writer.
func (l *largeLoad) noteSend(a *attachment, s *volume.Send) {
	w, p, q := l.w, a.peers[s.Replica], s.Req
	if q.Kind != wire.Write && q.Kind != wire.Read {
		return
	}
	out := l.sent[p]
	if out == nil || out.gen != s.Gen {
		out = &outstanding{s.Gen, map[uint64]wire.Request{}, map[wire.Kind]int{}}
		l.sent[p] = out
	}
	out.byID[q.ID] = wire.Request{Kind: q.Kind, Count: q.Count}
	out.bytes[q.Kind] += int(q.Count) * ids.BlockSize
	window, most := volume.WriteWindow, volume.ReplicaWindow+chunkBytes // the encryption header is exempt
	if q.Kind == wire.Read {
		window, most = volume.ReadWindow, volume.ReadWindow+copyBytes
	}
	switch n := out.bytes[q.Kind]; {
	case n > most:
		w.violate("bound", "%s has %d bytes of %s requests in flight to one replica", a.g.name, n, q.Kind)
	case n > window-chunkBytes:
		w.reached["window full: "+q.Kind.String()]++
	}
	if q.Kind == wire.Write && !a.doomed && l.overruns(a, q.Chunk) {
		a.doomed = true
		w.reached["preallocation interrupted"]++
		a.g.later(0, func() { a.step(&volume.Detach{Force: true}) })
	}
}

// overruns reports whether a preallocation has come to a chunk beyond largeBytes.
func (l *largeLoad) overruns(a *attachment, id ids.ChunkID) bool {
	const end = largeStart + largeBytes
	return slices.ContainsFunc(l.live, func(o *largeOp) bool { return o.a == a && o.Allocate && o.to > end+8*chunkBytes }) &&
		slices.ContainsFunc(l.w.meta.chunks(), func(c *pb.Chunk) bool {
			return c.Id == uint64(id) && c.Index != uint32(ids.HeaderChunk) && c.Index >= end/chunkBytes
		})
}

func (l *largeLoad) noteReply(p *peer, gen uint64, r *wire.Reply) {
	if out := l.sent[p]; out != nil && out.gen == gen {
		q := out.byID[r.ID]
		out.bytes[q.Kind] -= int(q.Count) * ids.BlockSize
		delete(out.byID, r.ID)
	}
}

// read reads the range once more.
func (l *largeLoad) read() {
	if l == nil || l.w.failed != nil {
		return
	}
	w := l.w
	if a := w.operator.serving(); a != nil {
		l.submit(a, &largeOp{Kind: volume.OpRead, Off: largeStart, Len: largeBytes})
	}
	if !w.runUntil(w.now+healWithin, l.idle) {
		w.violate("P7", "a large read did not complete on a healthy cluster: %s", w.picture())
	}
}
