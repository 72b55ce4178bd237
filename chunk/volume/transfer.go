package volume

import (
	"time"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// transfer copies the state of some blocks from source replicas to targets, for reconciliation,
// joins and repairs. Each entry gives the state that a block had at its source when it was listed.
// Data is read in runs, and a run with a bad block is bisected until the bad blocks are isolated. A
// block that is bad at every source is installed as poison: it then returns an error on all
// replicas until it is overwritten, instead of blocking the transfer forever. A source whose disk only
// failed the read keeps its data, from which the poison is repaired later (scrub_repair.go).
// Compressed blocks are copied as they are.
// A fallback may know better than poison (unreadable_blocks.go).
//
//	0 ≤ active ≤ transferWindow
type transfer struct {
	c      *chunk     // set if it is restarted from other sources when one is late (slow_source.go)
	from   []*replica // sources of data, best first
	to     []*replica
	limit  ids.Version // only versions below it are installed; a source's newer state is skipped
	runs   [][]wire.Entry
	active int
	bytes  uint64              // data bytes sent to each target
	live   func() bool         // reports whether the transfer is still wanted
	hope   func() bool         // reports whether a replica other than the sources may yet supply a good block; may be nil
	waits  func(*replica) bool // reports whether a failed disk read on that source ends the transfer, if no other has the block; may be nil
	rescue *replica            // if set, only blocks that no earlier source can read are installed, and only from this one
	lost   func(wire.Entry)    // called for each block that is bad at every source; may be nil
	ended  func(f *failure)    // called once, with nil on success
	over   bool
	direct bool // its reads bypass the page cache
	paced  bool // yields to client I/O
	placed bool // accepted even by a full store, because the writes were sent before
	held   bool // waiting for the pacer
	capped bool // held because one of its stores is at its maximum rate

	fallback   func(wire.Entry) bool // reports whether it ends the run of a block that is bad at every source; may be nil
	readFailed bool                  // a source's disk has failed a read
}

// failure is the reply that ended a transfer.
type failure struct {
	r   *replica
	rep *wire.Reply
}

const (
	// runBlocks is the maximum size of one transfer request: 1 MiB of data.
	runBlocks = 256
	// transferWindow is the maximum number of runs that a transfer has in flight.
	transferWindow = 8
	// sourceTries is how often a bad block is read from each source, since data can also be damaged
	// in transit.
	sourceTries = 2
	// rereads is how often a join or a backfill starts again because a source's disk failed a read,
	// which takes about half a minute. Then it installs poison, so that one bad sector does not keep the
	// other blocks from being replicated.
	rereads = 10
)

// rereadPause returns the delay after a number of failures that failed reads may have caused. Such a
// read can block its disk for seconds.
func rereadPause(tries int) time.Duration {
	if tries >= rereads {
		return time.Minute
	}
	return min(joinBackoff<<max(tries, 0), joinBackoffMax)
}

// unreadable reports whether a reply says that the disk failed a read, so that the data may be intact.
func unreadable(rep *wire.Reply) bool {
	return rep.Kind == wire.Read && rep.Status == status.Corrupt && rep.Flags&wire.FlagUnreadable != 0
}

// noteSeal takes the state of the store's log from a reply, if that is to a Seal.
func (r *replica) noteSeal(rep *wire.Reply) {
	if rep.Kind == wire.Seal && rep.Status == status.OK {
		r.announced.version, r.highest = rep.Durable, rep.Version
		r.history.diverged = r.history.diverged || !r.logContinues(rep)
	}
}

// runs splits the sorted entries of one chunk into runs that a single request can read or, if they
// have no data, install. Ranges are cut at multiples of their limit, so that they replace whole index pages.
func runs(es []wire.Entry) (out [][]wire.Entry) {
	var run []wire.Entry
	var blocks uint32
	for _, en := range es {
		for b := en.Block; b < en.End(); {
			part := subrange(en, b, min(en.End(), (b/wire.MaxRangeInstall+1)*wire.MaxRangeInstall))
			if n := len(run); n > 0 && (n == runBlocks || blocks+part.Blocks() > wire.MaxRangeInstall || !sameRun(run[n-1], part)) {
				out, run, blocks = append(out, run), nil, 0
			}
			run, blocks, b = appendRange(run, part), blocks+part.Blocks(), part.End()
		}
	}
	if len(run) > 0 {
		out = append(out, run)
	}
	return out
}

// runCost returns the bytes that the pacer is charged for a run. One without data costs its entries, but
// at least the block that it takes in the target's log. One with data is expected to be compressed like the last.
func (e *Engine) runCost(run []wire.Entry) int {
	const entryBytes = 32
	if run[0].Kind == wire.EntryData {
		return len(run) * (ids.BlockSize - e.copySaves)
	}
	return max(len(run)*entryBytes, ids.BlockSize)
}

func sameRun(a, b wire.Entry) bool {
	if a.Chunk != b.Chunk || a.Layer != b.Layer || (a.Kind == wire.EntryData) != (b.Kind == wire.EntryData) {
		return false
	}
	return a.Kind != wire.EntryData || b.Block == a.Block+1
}

// runTransfer starts as many runs as the window allows, and ends the transfer when none is left.
func (e *Engine) runTransfer(t *transfer) {
	for !t.over && t.active < transferWindow && len(t.runs) > 0 {
		run := t.runs[0]
		if t.paced {
			n := len(run)
			if run[0].Kind == wire.EntryData {
				n = e.pace.Piece(e.now, n)
			}
			if !e.mayCopy(t, e.runCost(run[:n])) {
				return
			}
			if n < len(run) {
				run, t.runs[0] = run[:n:n], run[n:]
			} else {
				t.runs = t.runs[1:]
			}
		} else {
			t.runs = t.runs[1:]
		}
		t.active++
		if run[0].Kind == wire.EntryData {
			e.fetch(t, run, 0, nil)
		} else {
			e.install(t, run, nil)
		}
	}
	if !t.over && t.active == 0 && len(t.runs) == 0 {
		t.over = true
		t.ended(nil)
	}
}

// runDone accounts for the end of a run, successful or not.
func (e *Engine) runDone(t *transfer) {
	t.active--
	must(t.active >= 0, "transfer received more replies than it sent runs")
	if t.paced {
		e.pace.Answered()
	}
}

func (e *Engine) failTransfer(t *transfer, r *replica, rep *wire.Reply) {
	if !t.over {
		t.over = true
		t.ended(&failure{r, rep})
	}
}

// fetch reads a run from a source. Each retry uses the next source. awaited is an earlier try's failure
// that the transfer must not pass over, or nil.
func (e *Engine) fetch(t *transfer, run []wire.Entry, try int, awaited *failure) {
	first, n := run[0], len(run)
	s := t.from[try%len(t.from)]
	q := &wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagRaw, Chunk: first.Chunk, Layer: first.Layer, Block: first.Block, Count: uint32(n)}
	if t.direct {
		q.Flags |= wire.FlagDirect
	} else if len(t.to) > 0 { // a check of a replica decodes its blocks
		q.Flags |= wire.FlagCompressed
	}
	last := t.paced && (len(t.from) == 1 || s == t.rescue)
	if last {
		if s.lastCopyReads++; s.lastCopyReads == 1 {
			s.lastCopyAt = e.now
		}
	}
	e.callFor(t.c, s, q, func(rep *wire.Reply) {
		if last {
			s.lastCopyReads, s.lastCopyAt = s.lastCopyReads-1, e.now
		}
		if t.over || !t.live() {
			t.over = true // otherwise the transfer would report success without this run
			e.runDone(t)
			return
		}
		k := rep.Status
		if k == status.OK && !e.complete(q, run, rep) {
			k = status.Corrupt
		}
		if unreadable(rep) {
			t.readFailed = true
		}
		if unreadable(rep) && t.waits != nil && t.waits(s) {
			awaited = &failure{s, rep}
		}
		switch {
		case k == status.OK && t.rescue != nil && s != t.rescue:
			e.install(t, nil, nil)
		case k == status.OK:
			e.installRead(t, run, rep)
		case k != status.Corrupt && k != status.Poison:
			e.runDone(t)
			e.failTransfer(t, s, rep)
		case n > 1:
			e.runDone(t)
			t.runs = append(t.runs, run[:n/2:n/2], run[n/2:])
			e.runTransfer(t)
		case try+1 < sourceTries*len(t.from):
			e.fetch(t, run, try+1, awaited)
		case awaited != nil:
			e.runDone(t)
			e.failTransfer(t, awaited.r, awaited.rep)
		case t.rescue != nil: // the block is lost already
			e.install(t, nil, nil)
		case t.hope != nil && t.hope():
			e.runDone(t)
			e.failTransfer(t, s, &wire.Reply{Kind: wire.Read, Status: status.Corrupt, Detail: "a block is corrupt, and a replica that may have it intact is unavailable"})
		case t.fallback != nil && t.fallback(first):
		default:
			if t.lost != nil {
				t.lost(first)
			}
			e.install(t, []wire.Entry{poisonFor(first)}, nil)
		}
	})
}

// complete reports whether a source's reply contains every block, with a valid checksum and a
// version no older than listed.
func (e *Engine) complete(q *wire.Request, run []wire.Entry, rep *wire.Reply) bool {
	if len(rep.Entries) != len(run) || len(rep.Data) != replyBytes(rep.Entries) || !e.replyMatches(q, rep) {
		return false
	}
	for i := range run {
		if rep.Entries[i].Version < run[i].Version {
			return false
		}
	}
	return true
}

// installRead installs the blocks that a source returned. It skips those overwritten meanwhile,
// because the targets receive such writes directly.
func (e *Engine) installRead(t *transfer, run []wire.Entry, rep *wire.Reply) {
	es := make([]wire.Entry, 0, len(run))
	data, rest := bufferFor(rep), rep.Data
	e.copySaves = ids.BlockSize - len(rest)/len(run)
	for _, en := range rep.Entries {
		block := rest[:en.Bytes()]
		if rest = rest[len(block):]; en.Version >= t.limit {
			continue
		}
		es = append(es, en)
		if en.Kind == wire.EntryData {
			data = append(data, block...)
		}
	}
	e.install(t, es, wire.Padded(data))
}

// bufferFor returns an empty buffer to which blocks of a reply can be appended in order. It is the reply's
// own if possible, so blocks that keep their place are not copied.
func bufferFor(rep *wire.Reply) []byte {
	if rep.Pooled {
		return rep.Data[:0]
	}
	return buffers.Get(len(rep.Data))[:0]
}

// install writes entries to every target, and continues the transfer once all have accepted them. Only then
// does it recycle data, which is nil or from bufferFor: a request that has failed may still be being sent.
func (e *Engine) install(t *transfer, es []wire.Entry, data []byte) {
	landed := func() {
		buffers.Put(data)
		e.runDone(t)
		t.bytes += uint64(len(data))
		e.stats.RepairSteps++
		e.runTransfer(t)
	}
	if len(es) == 0 || len(t.to) == 0 { // a read-only transfer
		landed()
		return
	}
	left := len(t.to)
	for _, r := range t.to {
		q := &wire.Request{Kind: wire.Install, Chunk: es[0].Chunk, Layer: es[0].Layer, Limit: t.limit, Entries: es, Data: data}
		if c := e.chunks.withID(q.Chunk); c != nil {
			q.Durable = c.label()
			e.noteInstall(r, c, es)
		}
		if t.placed {
			q.Flags = wire.FlagPlaced
		}
		if t.rescue != nil { // a single block, since runs are read only from the first source
			q.Limit = es[0].Version + 1
		}
		e.call(r, q, func(rep *wire.Reply) {
			left--
			switch {
			case t.over || !t.live():
				t.over = true
			case rep.Status != status.OK:
				e.failTransfer(t, r, rep)
			case left == 0:
				landed()
				return
			}
			if left == 0 {
				e.runDone(t)
			}
		})
	}
}

// label encodes the chunk's index for requests that modify it (see wire.Write).
func (c *chunk) label() ids.Version { return ids.Version(c.index) + 1 }
