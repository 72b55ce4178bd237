package volume

import (
	"iter"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file implements encryption at rest. An encrypted volume works as follows:
//
//  1. The engine attaches as usual, but stays locked: client operations wait, and only operations
//     on the header (Op.Header) proceed.
//  2. The gateway reads the header, unwraps its keys, adds this epoch's row, flushes, and delivers
//     the key rings (Keys). The headers of origins are read through the layers that the clone or
//     snapshot view exposes. If there is no space for the row, the volume serves without it: data
//     writes fail with NoSpace within rowPatience, and everything else works.
//  3. A write is encrypted once (payload.go). The job keeps the ciphertext until the
//     last reply, so a replica that is sent the write later receives the same bytes. Two different
//     contents under one nonce would reveal both.
//  4. Data read from a store is decrypted according to the version in its entry.
//
// Everything that moves blocks between stores (joins, backfills, comparison, repair, recovery,
// merging) moves ciphertext and tags, and needs no key.

// crypt is the engine's encryption state.
type crypt struct {
	on      bool                          // the volume is encrypted
	plain   bool                          // it may have blocks from before it was encrypted
	check   []byte                        // the key check that metadata recorded at the attach
	locked  bool                          // keys are needed and have not arrived
	why     string                        // why they have not arrived
	ring    *cipher.Ring                  // for the volume's own blocks; nil: unencrypted or locked
	origins map[ids.VolumeID]*cipher.Ring // for the origins' blocks
	unnamed bool                          // encrypted blocks were found although metadata names no key
	pending *Keys                         // keys without this epoch's row, while the row is being written
	noRow   bool                          // the volume is serving with the pending keys
	renewAt ids.Version                   // a new key may apply from this version on; no data is written there until that is decided. 0: none
	free    []*ciphertext                 // ≤ freeTexts
}

// ciphertext holds the encrypted data of a write.
type ciphertext struct {
	data []byte // whole blocks, plus space for a tag
	tags []wire.Tag
}

const (
	freeTexts  = 64 // buffers kept for reuse
	freeBlocks = 16 // maximum size of such a buffer, in blocks
)

// Keys is an event that unlocks an encrypted volume.
type Keys struct {
	Own     *cipher.Ring // nil: the volume's own blocks are unencrypted
	Origins map[ids.VolumeID]*cipher.Ring
	Pending bool // Own lacks this epoch's row: use these keys only if there is no space to write it
}

// Locked is an event that reports why Keys has not arrived. Keys may still follow.
type Locked struct {
	Why    string
	NoRoom bool // there is no space for this epoch's row
}

func (*Keys) event()   {}
func (*Locked) event() {}

// adoptEncryption takes what metadata records about the encryption of a new engine's volume.
func (e *Engine) adoptEncryption(v *pb.Volume) {
	e.crypt.on, e.crypt.check = v.WrappedBy != "", v.KeyCheck
	e.crypt.plain = mayBePlain(v, func(yield func(ids.ChunkIndex, ids.ChunkID) bool) {
		for c := range e.chunks.all() {
			if !yield(c.index, c.id) {
				return
			}
		}
	})
}

// adoptEncryption takes what metadata records about the encryption of an origin.
func (o *origin) adoptEncryption(s *pb.OriginState) {
	o.sealed = s.Volume.WrappedBy != ""
	for _, l := range s.Volume.Layers {
		if l.Id == s.Layer {
			o.check = l.KeyCheck
		}
	}
	o.plain = mayBePlain(s.Volume, func(yield func(ids.ChunkIndex, ids.ChunkID) bool) {
		for _, c := range s.Chunks {
			if !yield(ids.ChunkIndex(c.Index), ids.ChunkID(c.Id)) {
				return
			}
		}
	})
}

// mayBePlain reports whether metadata shows that a volume may have unencrypted blocks. Before state
// version 7, WasPlain misses a volume that was empty when its encryption was announced, and was
// then written. Its chunks show that: their ids only rise, and a volume that is encrypted from the
// start writes its header first.
func mayBePlain(v *pb.Volume, chunks iter.Seq2[ids.ChunkIndex, ids.ChunkID]) bool {
	if v.WrappedBy == "" || v.WasPlain {
		return true
	}
	oldest, at := ^ids.ChunkID(0), ids.ChunkIndex(ids.HeaderChunk)
	for i, id := range chunks {
		if id < oldest {
			oldest, at = id, i
		}
	}
	return at != ids.HeaderChunk
}

// needsKeys reports whether the engine must wait for keys before it serves clients.
func (e *Engine) needsKeys() bool {
	for _, o := range e.origins {
		if o.sealed {
			return true
		}
	}
	return e.crypt.on
}

// unlock installs the keys and admits waiting client operations.
func (e *Engine) unlock(k *Keys) {
	if k.Pending {
		e.crypt.pending = k
		return
	}
	e.crypt.ring, e.crypt.origins, e.crypt.locked, e.crypt.why = k.Own, k.Origins, false, ""
	e.crypt.pending, e.crypt.noRow = nil, false
	if e.state == Serving {
		e.admitAll(e.waiting.takeAll())
	}
}

// keysRefused records why the keys have not arrived.
func (e *Engine) keysRefused(ev *Locked) {
	if e.crypt.why = ev.Why; ev.NoRoom {
		e.serveWithoutRow()
	}
}

// serveWithoutRow unlocks a volume whose header has no space for this epoch's row. Reads do not
// need the row, and trims free space.
func (e *Engine) serveWithoutRow() {
	k := e.crypt.pending
	if k == nil || !e.crypt.locked {
		return
	}
	e.crypt.ring, e.crypt.origins, e.crypt.locked, e.crypt.noRow = k.Own, k.Origins, false, true
	if e.state == Serving {
		e.admitAll(e.waiting.takeAll())
	}
}

// rowPatience is how long a write waits for this epoch's row. The gateway tries to write the row every
// second, so a write does not fail for a lack of space that ended before it arrived.
const rowPatience = 3 * time.Second

// rowWaitsForSpace reports whether stores are refusing a header write right now, so that waiting for
// the row is pointless.
func (e *Engine) rowWaitsForSpace() bool {
	return slices.ContainsFunc(e.full.jobs, func(j *job) bool { return j.op.Header })
}

// hasKey reports whether the header determines the key for writing j at the next version. If not,
// the job is failed or queued to be issued later.
func (e *Engine) hasKey(j *job) bool {
	switch {
	case !e.crypt.noRow && e.crypt.renewAt == 0 || j.zero() || j.op.Header:
		return true
	case e.crypt.noRow && (e.rowWaitsForSpace() || e.now-j.startedAt >= rowPatience):
		e.finish(j, status.NoSpace)
		return false
	case e.crypt.noRow, ids.MakeVersion(e.epoch, e.counter+1) >= e.crypt.renewAt:
		e.full.unsent = append(e.full.unsent, j)
		return false
	}
	return true
}

// Locked reports whether the engine is waiting for keys.
func (e *Engine) Locked() bool { return e.crypt.locked }

// renewAhead is the number of writes that may start while a new key is being written to the header.
// Further writes wait for it.
const renewAhead = 1 << 16

// MayRenew returns the reason why the volume cannot get a new key now, or nil.
func (e *Engine) MayRenew() error {
	switch {
	case e.crypt.unnamed:
		return status.New(status.Conflict, WhyUnnamed)
	case e.State() != Serving:
		return status.Errorf(status.Unavailable, "the volume is %s; retry later", e.State())
	case e.crypt.noRow:
		return status.New(status.NoSpace, "no space to write the volume's encryption header; free some space first")
	case e.counter >= ids.MaxCounter-2*renewAhead:
		return status.New(status.Unavailable, "the volume has run out of write versions in this epoch; detach it and attach it again")
	}
	return nil
}

// Ahead reserves a version from which a new key can apply. Until Renew or CancelRenew, no data is
// written at or above that version, so whatever is written to the header meanwhile remains correct.
func (e *Engine) Ahead() ids.Version {
	if e.crypt.renewAt == 0 {
		e.crypt.renewAt = ids.MakeVersion(e.epoch, min(e.counter+renewAhead, ids.MaxCounter))
	}
	return e.crypt.renewAt
}

// CancelRenew releases the version that Ahead reserved. The header must not refer to that version.
func (e *Engine) CancelRenew() { e.crypt.renewAt = 0 }

// Renew encrypts all further writes with the key that ring has from version from on, which Ahead
// must have reserved. The volume may have been unencrypted so far. Renew returns false if the epoch
// has ended; the next writer then finds the key in the header.
func (e *Engine) Renew(ring *cipher.Ring, from ids.Version) bool {
	must(from == e.crypt.renewAt, "new key starts at a version that was not reserved")
	e.crypt.on, e.crypt.ring, e.crypt.renewAt, e.counter = true, ring, 0, max(e.counter, from.Counter()-1)
	return e.state != Ended
}

// Encrypts reports whether this engine treats the volume as encrypted.
func (e *Engine) Encrypts() bool { return e.crypt.on }

// KeyFrom returns the version from which the newest key is in use, or 0 if the volume is
// unencrypted or not writable yet.
func (e *Engine) KeyFrom() ids.Version {
	if e.crypt.ring == nil || e.crypt.noRow {
		return 0
	}
	return e.crypt.ring.KeyFrom()
}

// NeverEncrypted reports whether the volume has chunks but no header, which means that all its data
// is unencrypted regardless of what metadata records.
func (e *Engine) NeverEncrypted() bool {
	return e.chunks.at(ids.HeaderChunk) == nil && len(e.Chunks()) > 0
}

// Oldest returns the version of the oldest write in flight, or ids.MaxVersion.
func (e *Engine) Oldest() ids.Version { return e.inFlight.lowest() }

// Sealed identifies an encrypted volume whose keys the engine needs: its own volume (Origin 0) or
// one of its origins (see Op.Origin).
type Sealed struct {
	Origin int
	Volume ids.VolumeID

	// As in cipher.Opener.
	Plain    bool
	KeyCheck []byte
}

// Own describes the engine's own volume, even if it is not encrypted yet. It includes what the
// engine has learned from its keys.
func (e *Engine) Own() Sealed {
	s := Sealed{Volume: e.volume, Plain: e.crypt.plain, KeyCheck: e.crypt.check}
	if ring := e.crypt.ring; ring != nil {
		s.Plain = s.Plain || ring.TakesPlain()
	}
	if check := e.KeyCheck(); check != nil {
		s.KeyCheck = check
	}
	return s
}

// KeyCheck returns the key check of the header that this epoch has written, or nil.
func (e *Engine) KeyCheck() []byte {
	if e.crypt.ring == nil {
		return nil
	}
	return e.crypt.ring.KeyCheck()
}

// Sealed returns the encrypted volumes whose keys the engine needs.
func (e *Engine) Sealed() (out []Sealed) {
	if e.crypt.on {
		out = append(out, e.Own())
	}
	for i, o := range e.origins {
		if o.sealed {
			out = append(out, Sealed{Origin: i + 1, Volume: o.volume, Plain: o.plain, KeyCheck: o.check})
		}
	}
	return out
}

// HeaderOffset returns the offset of the encryption header, for use as Op.Off.
func (e *Engine) HeaderOffset() uint64 {
	return uint64(ids.HeaderChunk) * uint64(e.perChunk) * ids.BlockSize
}

// newText returns a buffer for the ciphertext of n blocks.
func (e *Engine) newText(n int) *ciphertext {
	var t *ciphertext
	if k := len(e.crypt.free); k > 0 && n <= freeBlocks {
		t, e.crypt.free = e.crypt.free[k-1], e.crypt.free[:k-1]
	} else {
		room := max(n, 1)
		if n <= freeBlocks {
			room = freeBlocks
		}
		t = &ciphertext{data: make([]byte, cipher.SealedBytes(room)), tags: make([]wire.Tag, room)}
	}
	t.data, t.tags = t.data[:cipher.SealedBytes(n)], t.tags[:n]
	return t
}

// freeText keeps the ciphertext buffer of an unreferenced job for reuse.
func (e *Engine) freeText(t *ciphertext) {
	if t != nil && len(e.crypt.free) < freeTexts && cap(t.tags) == freeBlocks {
		e.crypt.free = append(e.crypt.free, t)
	}
}

// encrypted reports whether the blocks of one of the volume's own chunks are encrypted.
func (e *Engine) encrypted(c *chunk) bool { return e.crypt.ring != nil && c.index != ids.HeaderChunk }

// decrypt decrypts the result of a read of the volume's own blocks. The authentication tag proves
// more than the checksum, so the checksum is examined only if the tag is wrong.
func (e *Engine) decrypt(rd *read, rep *wire.Reply) bool {
	if rd.bad != 0 { // repair must write the block as it is stored
		rd.stored = append([]byte(nil), rep.Data...)
	}
	return e.open(e.crypt.ring, e.volume, &rd.req, rep)
}

// open decrypts the blocks of a read in place, one for each entry.
func (e *Engine) open(ring *cipher.Ring, vol ids.VolumeID, q *wire.Request, rep *wire.Reply) bool {
	for i := range rep.Entries {
		en := &rep.Entries[i]
		en.Chunk, en.Block = q.Chunk, q.Block+ids.Block(i)
		b := rep.Data[i*ids.BlockSize : (i+1)*ids.BlockSize]
		switch {
		case !inChain(q.Layer, q.Chain, en.Layer) || en.Kind == wire.EntryPoison:
			return false
		case en.Kind != wire.EntryData:
			clear(b)
		case en.Tag == wire.Tag{} && wire.BlockSum(vol, q.Chunk, en.Layer, en.Block, en.Version, b) != en.Sum:
			return false
		case !ring.Open(q.Chunk, en.Block, en.Version, &en.Tag, b):
			if len(rep.Entries) == 1 && (en.Tag == wire.Tag{} || ring.Sound(vol, en)) {
				e.stats.Forged++
			}
			return false
		}
	}
	return true
}

// WhyUnnamed explains why I/O fails on an encrypted volume whose key metadata does not name.
const WhyUnnamed = "the volume is encrypted, but the metadata was restored from a backup that predates the encryption, " +
	"and the volume was opened without its keys; restore that backup again, and trust the volume while " +
	"all hosts are up"

// Unnamed reports whether the engine has found encrypted blocks although it knows no key. It then
// refuses all writes, because a later writer that has the key would reject plaintext blocks.
func (e *Engine) Unnamed() bool { return e.crypt.unnamed }

// tagged reports whether any of the entries is encrypted.
func tagged(es []wire.Entry) bool {
	return slices.ContainsFunc(es, func(en wire.Entry) bool { return en.Tag != wire.Tag{} })
}

// layersOf returns the layers that a read consults.
func (e *Engine) layersOf(op *Op) (head ids.LayerID, chain []ids.LayerID) {
	if op.Frozen {
		return op.Layer, chainOf(e.layers.all, op.Layer)
	}
	return e.layers.top, e.layers.chain
}

// viewHeader reads the header of an origin. Unlike data, a header never falls through to the next
// origin.
func (e *Engine) viewHeader(p piece) {
	rd := e.newRead()
	rd.op, rd.piece, rd.until, rd.views, rd.since = p.op, p, e.counter, 1, e.now
	rd.first, rd.count = e.blocks(p)
	rd.buf = buffers.Get(int(rd.count) * ids.BlockSize)
	e.viewing = append(e.viewing, rd)
	e.startView(ids.HeaderChunk, &view{rd: rd, level: p.op.Origin, first: rd.first, count: rd.count, dst: rd.buf})
}

// startHeaderView requests the header from the selected origin, or returns zeros if it has none.
func (e *Engine) startHeaderView(v *view) {
	if v.level == v.rd.op.Origin && v.level <= len(e.origins) {
		o := e.origins[v.level-1]
		if c := o.chunks[ids.HeaderChunk]; c != nil {
			e.ask(ids.HeaderChunk, o, c, v)
			return
		}
	}
	clear(v.dst)
	e.viewDone(v.rd, status.OK)
}

// Forged returns the number of blocks that a store returned with a valid checksum but a wrong or
// missing tag.
func (e *Engine) Forged() uint64 { return e.stats.Forged }
