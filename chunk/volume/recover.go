package volume

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Recovery is the way out when chunks have no copy left that may count: each of
// their stores lost something, or went out of sync, and no attach believes them.
// An engine with Config.Recover serves nothing. It finds what the copies have
// together, and with the token of such a report makes that count:
//
//	1 recoverSeal     every copy that can be reached, in sync or not
//	2 recoverDigests  of all chunks: they tell what differs, and are the token
//	3 recoverRanges   lists what differs, and chooses the state of each block
//	4 recoverShare    a report only reads it; accepted, every copy is given it
//	5 recoverSettle   layers, flush, settle: all copies are equal, durably
//	6                 one commit makes exactly these copies in sync
//
// Which state counts. Where a chunk has copies that an attach would trust, only
// those are heard. Else the newest state wins among those that are known to be of
// the volume's history (proven): a write that one copy alone had when its writer
// died was rolled back by the next epoch, and must not come back.
//
// If the process dies before the commit nothing counts yet. A copy that was
// settled already has everything, so that the next report finds the same.
type Recovery struct {
	Accept  string        // the token of the report that is accepted; "": report only
	Without []ids.StoreID // stores that are in sync and gone for good
	Who     string        // accepts it
}

// recoverWait bounds the wait for stores that neither answer nor are known to be
// away.
const recoverWait = 5 * time.Second

// recoverStall ends a recovery when a store answers nothing for so long.
const recoverStall = 30 * time.Second

// ReportRanges bounds the places of each kind that a report names.
const ReportRanges = 32

type recovery struct {
	Recovery
	members []*pb.Member
	started time.Duration
	begun   bool
	copies  []*replica // that were reached, by index
	top     ids.Epoch  // the last that served, as far as the copies know
	sum     hash.Hash
	chunks  []*chunk // not compared yet
	ranges  []span   // that differ
	homes   []*pb.Chunk
	call    *MetaCall
	report  *pb.RecoveryReport
	over    bool  // it has come to its end
	err     error // and why that is none
}

// span is the blocks of one digest.
type span struct {
	c     *chunk
	first uint32
}

// Recovered returns what an ended recovery has found, or why it ended.
func (e *Engine) Recovered() (*pb.RecoveryReport, error) {
	if rc := e.recovery; rc.over {
		return rc.report, rc.err
	}
	if e.recovery.call != nil {
		return nil, status.Errorf(status.Unknown, "it is not known whether the copies count now (%s): `cairn volume show` says it", e.why)
	}
	return nil, status.Errorf(status.Unavailable, "the comparison of its copies ended early: %s", e.why)
}

func (e *Engine) beginRecovery(r *Recovery, members []*pb.Member) {
	e.state = Attaching
	e.recovery = &recovery{Recovery: *r, members: members, started: e.now, sum: sha256.New(), report: &pb.RecoveryReport{}}
	e.why = "its copies are being compared"
}

// endRecovery ends the epoch, unless the commit has.
func (e *Engine) endRecovery(err error) {
	if e.state == Ended {
		return
	}
	e.recovery.over, e.recovery.err = true, err
	if !e.recovery.report.Done {
		e.out.Meta = append(e.out.Meta, e.detachCall())
	}
	e.end("its copies were compared")
}

func (e *Engine) failRecovery(k status.Kind, format string, args ...any) {
	e.endRecovery(status.Errorf(k, format, args...))
}

// recoverSeal seals a copy, whatever metadata thinks of it.
func (e *Engine) recoverSeal(r *replica) {
	e.call(r, e.sealRequest(r), func(rep *wire.Reply) {
		switch {
		case e.recovery.begun:
		case rep.Status == status.OK && e.foreign(r, rep):
		case rep.Status == status.OK && !e.keepsTags(r, rep):
			r.lost, r.why = true, noTags
		case rep.Status == status.OK:
			r.sealed, r.incarnation = true, rep.Incarnation
			r.resetMark(rep)
			r.intact, r.durable = rep.Flags&wire.FlagIntact != 0, rep.Durable
		default:
			r.lost, r.why = true, rep.Detail
		}
	})
}

// stepRecovery begins once every copy has answered or is known to be away.
func (e *Engine) stepRecovery() {
	rc := e.recovery
	if rc.begun || slices.ContainsFunc(e.replicas, func(r *replica) bool { return !r.sealed && !r.lost }) && e.now-rc.started < recoverWait {
		return
	}
	rc.begun = true
	for _, r := range e.replicas {
		if r.sealed {
			rc.copies = append(rc.copies, r)
			rc.top = max(rc.top, r.durable.Epoch())
		}
	}
	if err := e.recoverable(); err != nil {
		e.endRecovery(err)
		return
	}
	for _, r := range rc.copies {
		rc.note(r.store[:], uint64(r.incarnation), uint64(r.durable))
	}
	for _, s := range rc.Without {
		rc.note(s[:])
	}
	rc.note(nil, e.revision)
	rc.chunks = e.chunks.list()
	e.recoverDigests()
}

// watchRecovery ends one whose stores have fallen silent.
func (e *Engine) watchRecovery() {
	for _, r := range e.recovery.copies {
		if e.waited(r) >= recoverStall {
			e.failRecovery(status.Unavailable, "store %s on host %s has not answered for %v: look at that host, and ask again", r.store.Short(), r.host, recoverStall)
			return
		}
	}
}

// note enters something into the token.
func (rc *recovery) note(id []byte, ns ...uint64) {
	b := append([]byte(nil), id...)
	for _, n := range ns {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	rc.sum.Write(b) // a hash takes everything
}

// trusted reports whether an attach would trust a chunk's copies: one in sync
// that lost nothing, or all that are in sync together.
func (c *layout) trusted() bool {
	any, whole, all := false, false, true
	for pos, r := range c.replicas {
		if c.backfills[pos] == nil && r.inSync {
			any, whole, all = true, whole || r.sealed && r.intact, all && r.sealed
		}
	}
	return any && (whole || all)
}

// recoverable refuses what needs no recovery, or may need none once a store is back.
func (e *Engine) recoverable() error {
	rc := e.recovery
	for _, s := range rc.Without {
		if r := e.byStore[s]; r == nil {
			return status.Errorf(status.Invalid, "store %s has nothing of the volume: leave it out of --without", s.Short())
		} else if r.sealed {
			return status.Errorf(status.Invalid, "store %s on host %s answers: it is not gone, leave it out of --without", s.Short(), r.host)
		}
	}
	if len(rc.copies) == 0 {
		return status.Errorf(status.Unavailable, "none of the stores that have copies of the volume can be reached: start their hosts")
	}
	well := true
	for _, c := range e.layoutsInUse() {
		if c.trusted() {
			continue
		}
		well = false
		for pos, r := range c.replicas {
			if c.backfills[pos] == nil && r.inSync && !r.sealed && !slices.Contains(rc.Without, r.store) {
				return status.Errorf(status.Held, "store %s on host %s has a copy that is in sync, and cannot be reached: start that host, and nothing is lost; if it is gone for good, say --without %s", r.store.Short(), r.host, r.store.Short())
			}
		}
	}
	if well {
		return status.Errorf(status.Conflict, "the volume needs no recovery: every part of it has a copy in sync, and it can be attached")
	}
	return nil
}

// recoverAsk asks copies the same and continues with their answers, in order.
func (e *Engine) recoverAsk(who []*replica, q wire.Request, then func([]*wire.Reply)) {
	e.askEach(who, q, func(reps []*wire.Reply) {
		if e.state == Ended {
			return
		}
		for i, rep := range reps {
			if rep.Status != status.OK {
				e.failRecovery(rep.Status, "store %s on host %s: %s", who[i].store.Short(), who[i].host, rep.Err())
				return
			}
		}
		then(reps)
	})
}

// copiesOf lists who was reached and has a copy of a chunk that counts.
func (rc *recovery) copiesOf(c *chunk) (out []*replica) {
	for _, r := range rc.copies {
		if c.heldBy(r) {
			out = append(out, r)
		}
	}
	return out
}

// recoverDigests compares one chunk after the other.
func (e *Engine) recoverDigests() {
	rc := e.recovery
	for len(rc.chunks) > 0 {
		c := rc.chunks[0]
		rc.chunks = rc.chunks[1:]
		rc.report.Chunks++
		who := rc.copiesOf(c)
		if len(who) == 0 {
			rc.homes = append(rc.homes, &pb.Chunk{Index: uint32(c.index), Id: uint64(c.id)})
			continue
		}
		q := wire.Request{Kind: wire.Digest, Flags: wire.FlagBackfill, Chunk: c.id, Count: e.perChunk, Limit: ids.MakeVersion(e.epoch, 0)}
		e.recoverAsk(who, q, func(reps []*wire.Reply) {
			for i, rep := range reps {
				rc.note(who[i].store[:], append([]uint64{uint64(c.id)}, rep.Digests...)...)
			}
			for _, i := range e.unlike(reps) {
				rc.ranges = append(rc.ranges, span{c, uint32(i) * wire.DigestBlocks})
			}
			e.recoverDigests()
		})
		return
	}
	rc.report.Token = hex.EncodeToString(rc.sum.Sum(nil)[:8])
	if rc.Accept != "" && rc.Accept != rc.report.Token {
		e.failRecovery(status.Conflict, "the copies are not what report %s was about: look at a new report, and accept that", rc.Accept)
		return
	}
	e.recoverRanges()
}

// recoverRanges lists one range that differs after the other.
func (e *Engine) recoverRanges() {
	rc := e.recovery
	if len(rc.ranges) == 0 {
		e.recoverHomes()
		return
	}
	s := rc.ranges[0]
	rc.ranges = rc.ranges[1:]
	who := rc.copiesOf(s.c)
	q := wire.Request{Kind: wire.List, Flags: wire.FlagBackfill, Chunk: s.c.id, Block: ids.Block(s.first), Count: min(wire.DigestBlocks, e.perChunk-s.first)}
	e.recoverAsk(who, q, func(reps []*wire.Reply) {
		lists := make([]map[place]wire.Entry, len(reps))
		for i, rep := range reps {
			lists[i] = byPlace(slices.DeleteFunc(rep.Entries, func(en wire.Entry) bool { return !e.layers.has(en.Layer) }))
		}
		e.recoverShare(s.c, who, e.sharing(s.c, who, lists))
	})
}

// proven reports whether a state that a copy has is known to be of the volume's
// history. Up to its durable version a copy was equal to all others. Above it, it has what
// its last writer sent; that was rolled back if another epoch served without it.
func (rc *recovery) proven(r *replica, en wire.Entry) bool {
	return en.Version <= r.durable || !rc.behind(r)
}

// behind reports whether an epoch has served that the copy had no part in.
func (rc *recovery) behind(r *replica) bool { return r.durable.Epoch() < rc.top }

// sharing is blocks of a range that the same copies have and lack; bits are places
// in the list of its copies.
type sharing struct {
	have, lack uint16
	es         []wire.Entry
}

// sharing chooses the state of each block, and says who is to be given it: also who
// has a state that does not count, a hole then if there is no other.
func (e *Engine) sharing(c *chunk, who []*replica, lists []map[place]wire.Entry) (out []*sharing) {
	rc, trusted := e.recovery, c.trusted()
	best, newest := map[place]wire.Entry{}, map[place]ids.Version{}
	for i, l := range lists {
		for p, en := range l {
			newest[p] = max(newest[p], en.Version)
			if trusted && !who[i].inSync || !rc.proven(who[i], en) {
				continue
			}
			if b, ok := best[p]; !ok || better(en, b) {
				best[p] = en
			}
		}
	}
	all := make([]wire.Entry, 0, len(newest))
	for p, v := range newest {
		en, ok := best[p]
		if !ok {
			en = wire.Entry{Chunk: c.id, Layer: p.layer, Block: p.block, Kind: wire.EntryHole}
		}
		if en.Version < v {
			rc.report.DroppedBlocks++
		}
		all = append(all, en)
	}
	slices.SortFunc(all, comparePlaces)
	var unlike []uint32 // blocks, in whichever layer
	for _, en := range all {
		var have, lack uint16
		for i, l := range lists {
			m, ok := l[place{en.Layer, en.Block}]
			switch {
			case ok && m.Version == en.Version && (m.Kind != wire.EntryPoison || en.Kind == wire.EntryPoison):
				have |= 1 << i
			case ok || en.Kind != wire.EntryHole:
				lack |= 1 << i
			}
		}
		if lack == 0 {
			continue
		}
		rc.report.UnlikeBlocks++
		unlike = append(unlike, uint32(en.Block))
		at := slices.IndexFunc(out, func(s *sharing) bool { return s.have == have && s.lack == lack })
		if at < 0 {
			at = len(out)
			out = append(out, &sharing{have: have, lack: lack})
		}
		out[at].es = append(out[at].es, en)
	}
	slices.Sort(unlike)
	for _, b := range slices.Compact(unlike) {
		rc.report.Unlike = addRange(rc.report.Unlike, e.bytesOf(c, b, 1))
	}
	return out
}

// recoverShare gives one group after the other to who lacks it. A report only reads
// it, to tell what nobody can read.
func (e *Engine) recoverShare(c *chunk, who []*replica, groups []*sharing) {
	if len(groups) == 0 {
		e.recoverRanges()
		return
	}
	rc, g := e.recovery, groups[0]
	t := &transfer{limit: ids.MakeVersion(e.epoch, 0), runs: runs(g.es), live: func() bool { return e.state != Ended },
		lost: func(en wire.Entry) { rc.lose(e, c, uint32(en.Block), 1) }}
	for i, r := range who {
		switch {
		case g.have&(1<<i) != 0:
			t.from = append(t.from, r)
		case rc.Accept != "" && g.lack&(1<<i) != 0:
			t.to = append(t.to, r)
		}
	}
	t.ended = func(f *failure) {
		if f != nil {
			e.failRecovery(f.rep.Status, "store %s on host %s: %s", f.r.store.Short(), f.r.host, f.rep.Err())
			return
		}
		e.recoverShare(c, who, groups[1:])
	}
	e.runTransfer(t)
}

// lose notes blocks that nobody can read.
func (rc *recovery) lose(e *Engine, c *chunk, first, count uint32) {
	r := e.bytesOf(c, first, count)
	rc.report.LostBytes += r.Length
	rc.report.Lost = addRange(rc.report.Lost, r)
}

// bytesOf says where in the volume blocks of a chunk are.
func (e *Engine) bytesOf(c *chunk, first, count uint32) *pb.Range {
	return &pb.Range{Offset: (uint64(c.index)*uint64(e.perChunk) + uint64(first)) * ids.BlockSize, Length: uint64(count) * ids.BlockSize}
}

// addRange adds a place to those that a report names, if there is room.
func addRange(l []*pb.Range, r *pb.Range) []*pb.Range {
	if n := len(l); n > 0 && l[n-1].Offset+l[n-1].Length == r.Offset {
		l[n-1].Length += r.Length
		return l
	}
	if len(l) < ReportRanges {
		return append(l, r)
	}
	return l
}

// recoverHomes gives each chunk that has no copy any more a new one, in which every
// block is an error until it is written. Its writer makes the others.
func (e *Engine) recoverHomes() {
	rc := e.recovery
	var es []wire.Entry
	var c *chunk
	var to *replica
	for _, h := range rc.homes {
		if len(h.Stores) > 0 {
			continue
		}
		c, to = e.chunks.at(ids.ChunkIndex(h.Index)), rc.copies[int(h.Index)%len(rc.copies)]
		h.Stores = [][]byte{to.store[:]}
		rc.lose(e, c, 0, e.perChunk)
		if rc.Accept != "" {
			break
		}
		c = nil
	}
	if c == nil {
		e.recoverSettle()
		return
	}
	for _, l := range e.layers.roots() { // the others show them
		for b := range e.perChunk {
			es = append(es, wire.Entry{Chunk: c.id, Layer: l, Block: ids.Block(b), Kind: wire.EntryPoison, Version: ids.MakeVersion(e.epoch, 0) - 1})
		}
	}
	q := wire.Request{Kind: wire.Digest, Flags: wire.FlagBackfill, Chunk: c.id, Count: e.perChunk} // it may have dropped the chunk
	e.recoverAsk([]*replica{to}, q, func([]*wire.Reply) {
		t := &transfer{limit: ids.MakeVersion(e.epoch, 0), to: []*replica{to}, runs: runs(es), live: func() bool { return e.state != Ended }}
		t.ended = func(f *failure) {
			if f != nil {
				e.failRecovery(f.rep.Status, "store %s on host %s: %s", f.r.store.Short(), f.r.host, f.rep.Err())
				return
			}
			e.recoverHomes()
		}
		e.runTransfer(t)
	})
}

// recoverSettle ends a report, or makes the equal copies durable, and only then
// tells them so, as an attach does.
func (e *Engine) recoverSettle() {
	rc := e.recovery
	e.describeLoss()
	if rc.Accept == "" {
		e.endRecovery(nil)
		return
	}
	e.announceToAll(rc.copies, func() {
		e.recoverAsk(rc.copies, wire.Request{Kind: wire.Flush}, func([]*wire.Reply) {
			e.recoverAsk(rc.copies, wire.Request{Kind: wire.Settle, Durable: ids.MakeVersion(e.epoch, 0)}, func([]*wire.Reply) {
				op := &pb.RecoverVolume{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Revision: e.revision, Token: rc.Accept, Who: rc.Who, Loss: rc.report.Loss, Homes: rc.homes, Marks: e.marks()}
				for _, r := range rc.copies {
					op.Copies = append(op.Copies, &pb.StoreCopy{Store: r.store[:], Incarnation: uint64(r.incarnation)})
				}
				rc.call = &MetaCall{Recover: op}
				e.out.Meta = append(e.out.Meta, rc.call)
			})
		})
	})
}

// announceToAll tells copies which layers there are, one after the other.
func (e *Engine) announceToAll(who []*replica, then func()) {
	if len(who) == 0 {
		then()
		return
	}
	r := who[0]
	e.announceLayers(r, func(rep *wire.Reply) {
		if e.state == Ended {
			return
		}
		if rep.Status != status.OK {
			e.failRecovery(rep.Status, "store %s on host %s: %s", r.store.Short(), r.host, rep.Err())
			return
		}
		e.announceToAll(who[1:], then)
	})
}

// recoveryDone takes metadata's answer.
func (e *Engine) recoveryDone(ev *MetaDone) {
	e.recovery.report.Done = ev.Err == nil
	e.endRecovery(ev.Err)
}

// describeLoss fills in who took part, and what may be missing.
func (e *Engine) describeLoss() {
	rc, rep := e.recovery, e.recovery.report
	var last *pb.Member // of those reached: the one that was in sync for longest
	var away []*pb.Member
	for _, m := range rc.members {
		id, err := ids.StoreIDFromBytes(m.Store)
		if err != nil {
			continue
		}
		r := e.byStore[id]
		rep.Copies = append(rep.Copies, &pb.RecoveryCopy{Store: m.Store, Host: m.Host, Reached: r.sealed, InSync: m.InSync, OutUnixNs: m.OutUnixNs, Behind: r.sealed && rc.behind(r)})
		if !r.sealed {
			away = append(away, m)
		} else if last == nil || longer(m, last) {
			last = m
		}
	}
	var loss []string
	if rep.LostBytes > 0 {
		loss = append(loss, fmt.Sprintf("%s cannot be read from any copy, and are an error until they are written", ids.FormatSize(rep.LostBytes)))
	}
	for _, m := range away {
		if longer(m, last) {
			since := "since a time that is not known"
			if last.OutUnixNs > 0 {
				since = "after " + time.Unix(0, last.OutUnixNs).UTC().Format(time.DateTime+" UTC")
			}
			loss = append(loss, fmt.Sprintf("what was written %s may be missing: store %x on host %s was in sync for longer, and is not reached", since, m.Store[:4], m.Host))
		}
	}
	if n := len(rc.copies); len(loss) == 0 && n > 1 {
		loss = append(loss, fmt.Sprintf("a write is missing only if all %d copies have lost it", n))
	} else if len(loss) == 0 {
		loss = append(loss, "what this one copy has lost is missing")
	}
	rep.Loss = strings.Join(loss, "; ")
}

// longer reports whether a was in sync for longer than b, or may have been.
func longer(a, b *pb.Member) bool {
	switch {
	case a.InSync || b.InSync:
		return a.InSync && !b.InSync
	case a.OutUnixNs == 0 || b.OutUnixNs == 0:
		return a.OutUnixNs == 0 && b.OutUnixNs != 0
	case a.OutClockNs > 0 && b.OutClockNs > 0: // the time of day may have been set between them
		return a.OutClockNs > b.OutClockNs
	}
	return a.OutUnixNs > b.OutUnixNs
}
