package volume

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Recovery configures the recovery of a volume with chunks that have no usable replica: each of
// their stores lost data or went out of sync, so no attach trusts them. An engine with
// Config.Recover serves no I/O. It reports what the replicas hold between them and, given the token
// of such a report, commits that state:
//
//	1 recoverSeal     seals every reachable replica, in sync or not
//	2 recoverDigests  digests all chunks, which finds differences and yields the token
//	3 recoverRanges   lists the differences and chooses the state of each block
//	4 recoverShare    only reads that state for a report; if accepted, writes it to every replica
//	5 recoverSettle   announces layers, flushes and settles: all replicas are durably identical
//	6                 one commit marks exactly these replicas in sync
//
// If a chunk has replicas that an attach would trust, only those are considered. Otherwise the
// newest state that is known to belong to the volume's history wins (see proven). A write that only
// one replica had when its writer died was rolled back by the next epoch, and must not reappear.
//
// If the process dies before the commit, nothing has taken effect. A replica that was already
// settled has everything, so the next report finds the same state.
type Recovery struct {
	Accept  string        // token of the accepted report; "": only report
	Without []ids.StoreID // in-sync stores that are permanently lost
	Who     string        // the user who accepts the report
}

// recoverWait is how long a recovery waits for stores that neither reply nor are known to be
// unreachable.
const recoverWait = 5 * time.Second

// recoverStall is how long a store may stay silent before the recovery fails.
const recoverStall = 30 * time.Second

// ReportRanges is the maximum number of ranges of each kind in a report.
const ReportRanges = 32

type recovery struct {
	Recovery
	members []*pb.Member
	started time.Duration
	begun   bool
	copies  []*replica // the reachable replicas, by index
	top     ids.Epoch  // the last epoch that served, as far as the replicas know
	sum     hash.Hash
	chunks  []*chunk // not compared yet
	ranges  []span   // ranges that differ
	homes   []*pb.Chunk
	call    *MetaCall
	report  *pb.RecoveryReport
	reverts bool  // only diverged replicas take part (recovery_late.go)
	over    bool  // the recovery has finished
	err     error // why it failed

	// The digests do not show which blocks a disk fails to read. If there are any, their number is
	// appended to the token, and the accepted recovery gives up no more than that.
	unreadable, accepted uint64
}

// span is the range of blocks that one digest covers.
type span struct {
	c     *chunk
	first uint32
}

// Recovered returns the report of a finished recovery, or the reason why it failed.
func (e *Engine) Recovered() (*pb.RecoveryReport, error) {
	if rc := e.recovery; rc.over {
		return rc.report, rc.err
	}
	if e.recovery.call != nil {
		return nil, status.Errorf(status.Unknown, "the outcome of the recovery is unknown (%s); check it with `cairn volume show`", e.why)
	}
	return nil, status.Errorf(status.Unavailable, "the comparison of the volume's replicas was interrupted: %s", e.why)
}

func (e *Engine) beginRecovery(r *Recovery, members []*pb.Member) {
	e.state = Attaching
	e.recovery = &recovery{Recovery: *r, members: members, started: e.now, sum: sha256.New(), report: &pb.RecoveryReport{}}
	e.why = "comparing replicas for recovery"
}

// endRecovery ends the epoch, unless the commit has already done so.
func (e *Engine) endRecovery(err error) {
	if e.state == Ended {
		return
	}
	e.recovery.over, e.recovery.err = true, err
	if !e.recovery.report.Done {
		e.out.Meta = append(e.out.Meta, e.detachCall())
	}
	e.end("the replica comparison has ended")
}

func (e *Engine) failRecovery(k status.Kind, format string, args ...any) {
	e.endRecovery(status.Errorf(k, format, args...))
}

// recoverSeal seals a replica, whether or not metadata considers it in sync.
func (e *Engine) recoverSeal(r *replica) {
	e.call(r, e.sealRequest(r), func(rep *wire.Reply) {
		switch {
		case e.recovery.begun:
		case rep.Status == status.OK && e.epochReused(r, rep):
		case rep.Status == status.OK:
			r.sealed, r.incarnation = true, rep.Incarnation
			r.resetMark(rep)
			r.intact, r.durable = rep.Flags&wire.FlagIntact != 0, rep.Durable
		default:
			r.lost, r.why = true, rep.Detail
		}
	})
}

// stepRecovery starts the comparison once every replica has replied or is known to be unreachable.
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
		if r.inSync && slices.ContainsFunc(rc.copies, (*replica).diverged) { // each maintenance session raises its durable version
			rc.note(r.store[:], uint64(r.incarnation), uint64(r.highest))
		} else {
			rc.note(r.store[:], uint64(r.incarnation), uint64(r.durable))
		}
	}
	e.chooseRevert()
	for _, s := range rc.Without {
		rc.note(s[:])
	}
	rc.note(nil, e.revision)
	rc.chunks = e.chunks.list()
	e.recoverDigests()
}

// watchRecovery fails the recovery if a store has stopped replying.
func (e *Engine) watchRecovery() {
	for _, r := range e.recovery.copies {
		if e.waited(r) >= recoverStall {
			e.failRecovery(status.Unavailable, "store %s on host %s has not responded for %v; check that host and retry", r.store.Short(), r.host, recoverStall)
			return
		}
	}
}

// note adds values to the hash from which the token is made.
func (rc *recovery) note(id []byte, ns ...uint64) {
	b := append([]byte(nil), id...)
	for _, n := range ns {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	rc.sum.Write(b) // writing to a hash never fails
}

// trusted reports whether an attach would trust a chunk's replicas: one in-sync replica has lost
// nothing, or all in-sync replicas are sealed.
func (c *layout) trusted() bool {
	any, whole, all := false, false, true
	for pos, r := range c.replicas {
		if c.backfills[pos] == nil && r.inSync {
			any, whole, all = true, whole || r.sealed && r.intact, all && r.sealed
		}
	}
	return any && (whole || all)
}

// recoverable returns an error if the volume needs no recovery, or may need none once a store
// returns.
func (e *Engine) recoverable() error {
	rc := e.recovery
	for _, s := range rc.Without {
		if r := e.byStore[s]; r == nil {
			return status.Errorf(status.Invalid, "store %s holds no data of the volume; remove it from --without", s.Short())
		} else if r.sealed {
			return status.Errorf(status.Invalid, "store %s on host %s is reachable; remove it from --without", s.Short(), r.host)
		}
	}
	if len(rc.copies) == 0 {
		return status.Errorf(status.Unavailable, "no store with a replica of the volume is reachable; start their hosts")
	}
	if err := e.divergedReached(); err != nil {
		return err
	}
	well := !slices.ContainsFunc(rc.copies, (*replica).diverged)
	for _, c := range e.layoutsInUse() {
		if c.trusted() {
			continue
		}
		well = false
		for pos, r := range c.replicas {
			if c.backfills[pos] == nil && r.inSync && !r.sealed && !slices.Contains(rc.Without, r.store) {
				return status.Errorf(status.Held, "store %s on host %s has an in-sync replica but is unreachable; start that host to avoid data loss, "+
					"or pass --without %s if the store is permanently lost", r.store.Short(), r.host, r.store.Short())
			}
		}
	}
	if well {
		return status.Errorf(status.Conflict, "the volume needs no recovery: every chunk has an in-sync replica, so it can be attached")
	}
	return nil
}

// recoverAsk sends the same request to each replica and calls then with the replies, in the same
// order.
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

// copiesOf returns the reachable stores that hold a committed replica of c.
func (rc *recovery) copiesOf(c *chunk) (out []*replica) {
	for _, r := range rc.copies {
		if c.heldBy(r) {
			out = append(out, r)
		}
	}
	return out
}

// recoverDigests compares the chunks one at a time.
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
			for _, i := range e.differingRanges(reps) {
				rc.ranges = append(rc.ranges, span{c, uint32(i) * wire.DigestBlocks})
			}
			e.recoverDigests()
		})
		return
	}
	rc.report.Token = hex.EncodeToString(rc.sum.Sum(nil)[:8])
	count, same := strings.CutPrefix(rc.Accept, rc.report.Token)
	accepted, err := strconv.ParseUint("0"+count, 16, 64)
	if rc.accepted = accepted; rc.Accept != "" && (!same || err != nil) {
		e.failRecovery(status.Conflict, "the replicas have changed since report %s; request a new report and accept that one", rc.Accept)
		return
	}
	if rc.Accept != "" && len(e.layers.merges) > 0 { // as in a join (beginCopy)
		e.announceToAll(rc.copies, e.recoverRanges)
		return
	}
	e.recoverRanges()
}

// recoverRanges lists the differing ranges one at a time.
func (e *Engine) recoverRanges() {
	rc := e.recovery
	if len(rc.ranges) == 0 {
		e.recoverLostChunks()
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
		if s.c.index == ids.HeaderChunk && !rc.reverts && headerDiverged(who, lists) {
			e.failRecovery(status.Conflict, "the diverged replicas hold only a part of the volume, and have other encryption keys than the rest, so the two cannot be combined; "+
				"copy their data with `cairn store rescue`, then pass --discard-diverged")
			return
		}
		e.recoverShare(s.c, who, e.transferGroups(s.c, who, lists))
	})
}

// proven reports whether a replica's entry is known to belong to the volume's history. Up to its
// durable version the replica was identical to all others. Above that it has what its last writer
// sent, which was rolled back if a later epoch served without this replica.
func (rc *recovery) proven(r *replica, en wire.Entry) bool {
	return en.Version <= max(r.durable, r.late.diverged) || !rc.behind(r) || r.ahead()
}

// behind reports whether an epoch has served without r.
func (rc *recovery) behind(r *replica) bool { return r.durable.Epoch() < rc.top }

// transferGroup holds the blocks of a range that the same replicas have and lack. The bits are
// indexes into the list of the chunk's replicas.
type transferGroup struct {
	have, lack uint16
	es         []wire.Entry
}

// transferGroups chooses the state of each block and determines which replicas need it. That
// includes replicas with a state that must be discarded; they get a hole if there is no other
// state.
func (e *Engine) transferGroups(c *chunk, who []*replica, lists []map[place]wire.Entry) (out []*transferGroup) {
	rc, trusted := e.recovery, c.trusted()
	best, newest := map[place]wire.Entry{}, map[place]ids.Version{}
	for i, l := range lists {
		for p, en := range l {
			if lostChunk(en) && foundAgain(who, lists, p) {
				newest[p] = max(newest[p], 0) // it is replaced, and no write is lost with it
				continue
			}
			newest[p] = max(newest[p], en.Version)
			if trusted && !who[i].inSync && !who[i].undecided() || !rc.proven(who[i], en) {
				continue
			}
			if b, ok := best[p]; !ok || better(en, b) {
				best[p] = en
			}
		}
	}
	e.dropOvertaken(best, newest)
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
	var unlike []uint32 // differing blocks, in any layer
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
		at := slices.IndexFunc(out, func(s *transferGroup) bool { return s.have == have && s.lack == lack })
		if at < 0 {
			at = len(out)
			out = append(out, &transferGroup{have: have, lack: lack})
		}
		out[at].es = append(out[at].es, en)
	}
	slices.Sort(unlike)
	for _, b := range slices.Compact(unlike) {
		rc.report.Unlike = addRange(rc.report.Unlike, e.bytesOf(c, b, 1))
	}
	return out
}

// dropOvertaken removes the entries that would hide a newer one in a deleted layer below. A replica
// whose join did not finish may have those, if the newer block has since moved down through their
// layer on the other replicas.
func (e *Engine) dropOvertaken(best map[place]wire.Entry, newest map[place]ids.Version) {
	below := map[ids.LayerID]ids.LayerID{}
	for _, m := range e.layers.merges {
		below[m.child] = m.layer
	}
	for p, en := range best {
		for l, ok := below[p.layer]; ok; l, ok = below[l] {
			if best[place{l, p.block}].Version > en.Version {
				delete(best, p)
				newest[p] = 0 // no write is lost with it
				break
			}
		}
	}
}

// recoverShare copies one group at a time to the replicas that lack it. A report only reads the
// blocks, to find those that no replica can read.
func (e *Engine) recoverShare(c *chunk, who []*replica, groups []*transferGroup) {
	if len(groups) == 0 {
		e.recoverRanges()
		return
	}
	rc, g := e.recovery, groups[0]
	t := &transfer{limit: ids.MakeVersion(e.epoch, 0), runs: runs(g.es), live: func() bool { return e.state != Ended },
		hope: func() bool { return rc.Accept != "" && rc.unreadable >= rc.accepted },
		lost: func(en wire.Entry) { rc.unreadable++; rc.lose(e, c, uint32(en.Block), 1) }}
	for i, r := range who {
		switch {
		case g.have&(1<<i) != 0:
			t.from = append(t.from, r)
		case rc.Accept != "" && g.lack&(1<<i) != 0:
			t.to = append(t.to, r)
		}
	}
	t.ended = func(f *failure) {
		if f != nil && f.rep.Kind == wire.Read && f.rep.Status == status.Corrupt {
			e.failRecovery(status.Conflict, "%s cannot read a block that was readable for report %s; check its disk, then request a new report", f.r.name(), rc.Accept)
			return
		}
		if f != nil {
			e.failRecovery(f.rep.Status, "store %s on host %s: %s", f.r.store.Short(), f.r.host, f.rep.Err())
			return
		}
		e.recoverShare(c, who, groups[1:])
	}
	e.runTransfer(t)
}

// lose records blocks that no replica can read.
func (rc *recovery) lose(e *Engine, c *chunk, first, count uint32) {
	r := e.bytesOf(c, first, count)
	rc.report.LostBytes += r.Length
	rc.report.Lost = addRange(rc.report.Lost, r)
}

// bytesOf converts a range of blocks in a chunk to a byte range of the volume.
func (e *Engine) bytesOf(c *chunk, first, count uint32) *pb.Range {
	return &pb.Range{Offset: (uint64(c.index)*uint64(e.perChunk) + uint64(first)) * ids.BlockSize, Length: uint64(count) * ids.BlockSize}
}

// addRange adds r to a report's list of ranges, unless the list is full.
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

// recoverLostChunks creates a replica for each chunk that has none left. Every block of it returns
// an error until it is overwritten. The next writer rebuilds the other replicas.
func (e *Engine) recoverLostChunks() {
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
	for _, l := range e.layers.roots() { // the other layers read through the roots
		for b := range e.perChunk {
			es = append(es, wire.Entry{Chunk: c.id, Layer: l, Block: ids.Block(b), Kind: wire.EntryPoison, Version: ids.MakeVersion(e.epoch, 0) - 1})
		}
	}
	q := wire.Request{Kind: wire.Digest, Flags: wire.FlagBackfill, Chunk: c.id, Count: e.perChunk} // announces the chunk, which the store may have dropped
	e.recoverAsk([]*replica{to}, q, func([]*wire.Reply) {
		t := &transfer{limit: ids.MakeVersion(e.epoch, 0), to: []*replica{to}, runs: runs(es), live: func() bool { return e.state != Ended }}
		t.ended = func(f *failure) {
			if f != nil {
				e.failRecovery(f.rep.Status, "store %s on host %s: %s", f.r.store.Short(), f.r.host, f.rep.Err())
				return
			}
			e.recoverLostChunks()
		}
		e.runTransfer(t)
	})
}

// recoverSettle finishes a report. For an accepted recovery it makes the identical replicas durable
// and only then settles them, as an attach does.
func (e *Engine) recoverSettle() {
	rc := e.recovery
	e.describeLoss()
	if n := max(rc.unreadable, rc.accepted); n > 0 {
		rc.report.Token += strconv.FormatUint(n, 16)
	}
	if rc.Accept == "" {
		e.endRecovery(nil)
		return
	}
	e.announceToAll(rc.copies, func() {
		e.recoverAsk(rc.copies, wire.Request{Kind: wire.Flush}, func([]*wire.Reply) {
			e.recoverAsk(rc.copies, wire.Request{Kind: wire.Settle, Durable: ids.MakeVersion(e.epoch, 0)}, func([]*wire.Reply) {
				op := &pb.RecoverVolume{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Revision: e.revision, Token: rc.Accept, Who: rc.Who, Loss: rc.report.Loss, Homes: rc.homes, Marks: e.marks()}
				op.ResumedFrom, op.Reverts = uint64(resumesFrom(rc.copies)), rc.reverts
				for _, r := range rc.copies {
					op.Copies = append(op.Copies, &pb.StoreCopy{Store: r.store[:], Incarnation: uint64(r.incarnation)})
				}
				rc.call = &MetaCall{Recover: op}
				e.out.Meta = append(e.out.Meta, rc.call)
			})
		})
	})
}

// announceToAll sends the layer list to each replica in turn.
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

// recoveryDone handles metadata's reply to the commit.
func (e *Engine) recoveryDone(ev *MetaDone) {
	e.recovery.report.Done = ev.Err == nil
	e.endRecovery(ev.Err)
}

// describeLoss adds to the report which replicas took part and what data may be missing.
func (e *Engine) describeLoss() {
	rc, rep := e.recovery, e.recovery.report
	var last *pb.Member // the reachable member that stayed in sync longest
	var away []*pb.Member
	reached := 0
	for _, m := range rc.members {
		id, err := ids.StoreIDFromBytes(m.Store)
		if err != nil {
			continue
		}
		r := e.byStore[id]
		if !slices.ContainsFunc(e.layoutsInUse(), func(l *layout) bool { return l.heldBy(r) }) { // such as the target of an unfinished move
			continue
		}
		rep.Copies = append(rep.Copies, &pb.RecoveryCopy{Store: m.Store, Host: m.Host, Reached: r.sealed, InSync: m.InSync, OutUnixNs: m.OutUnixNs, Behind: r.sealed && rc.behind(r)})
		if !r.sealed {
			away = append(away, m)
		} else if reached++; last == nil || longer(m, last) {
			last = m
		}
	}
	var loss []string
	if sides := rc.divergedLoss(e.replicas); sides != "" {
		loss = append(loss, sides)
	}
	if rep.LostBytes > 0 {
		loss = append(loss, fmt.Sprintf("%s cannot be read from any replica and will return I/O errors until overwritten", ids.FormatSize(rep.LostBytes)))
	}
	for _, m := range away {
		if last != nil && longer(m, last) {
			since := "after an unknown time"
			if last.OutUnixNs > 0 {
				since = "after " + time.Unix(0, last.OutUnixNs).UTC().Format(time.DateTime+" UTC")
			}
			loss = append(loss, fmt.Sprintf("writes made %s may be missing: store %x on host %s stayed in sync longer but is unreachable", since, m.Store[:4], m.Host))
		}
	}
	if len(loss) == 0 && reached > 1 {
		loss = append(loss, fmt.Sprintf("a write is missing only if all %d replicas have lost it", reached))
	} else if len(loss) == 0 {
		loss = append(loss, "any write that the only remaining replica has lost is missing")
	}
	rep.Loss = strings.Join(loss, "; ")
}

// longer reports whether a stayed in sync longer than b, or may have.
func longer(a, b *pb.Member) bool {
	switch {
	case a.InSync || b.InSync:
		return a.InSync && !b.InSync
	case a.OutUnixNs == 0 || b.OutUnixNs == 0:
		return a.OutUnixNs == 0 && b.OutUnixNs != 0
	case a.OutClockNs > 0 && b.OutClockNs > 0: // prefer these: the wall clock may have been set in between
		return a.OutClockNs > b.OutClockNs
	}
	return a.OutUnixNs > b.OutUnixNs
}
