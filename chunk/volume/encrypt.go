package volume

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The way of an encrypted volume:
//
//  1. The engine attaches like any other. Then it is locked: clients' operations wait,
//     and only those on the header go on (Op.Header).
//  2. The shell reads the header, has the keys in it opened, adds the row of this epoch,
//     flushes, and brings the rings (Keys). Those of origins are read through the layers
//     that a clone, or a view of a snapshot, shows. If there is no room for the row, the
//     volume serves without it: everything works but writes of data, which end with NoSpace.
//  3. A write is encrypted once, when it gets its version. The ciphertext is the job's until
//     the last answer, so that whoever is sent the write later gets the same bytes: two
//     contents under one nonce would give both away.
//  4. What a store answers to a read is decrypted by the version in its entry.
//
// Everything that moves blocks between stores moves ciphertext and tag, and needs no key:
// joins, copies, comparing, repair, recovery, merging.
//
// Encryption takes about 1.5 µs a block of the time in which one volume does nothing else,
// as its checksums do: one volume writes 2 GB/s at most. Others are not held up.

// crypt is what an engine has of encryption.
type crypt struct {
	on      bool                          // the volume is encrypted
	locked  bool                          // keys are needed and have not come
	why     string                        // not
	ring    *cipher.Ring                  // of the volume's own blocks; nil: they are plain, or it is locked
	origins map[ids.VolumeID]*cipher.Ring // of what it reads through
	unnamed bool                          // blocks are encrypted that are plain by the metadata
	pending *Keys                         // that lack this epoch's row, while it is being written
	noRow   bool                          // it serves with those
	renewAt ids.Version                   // a new key may count from here on, and no data is written there until it is known; 0: none
	free    []*ciphertext                 // ≤ freeTexts
}

// ciphertext is an encrypted write.
type ciphertext struct {
	data []byte // whole blocks, and room for a tag
	tags []wire.Tag
}

const (
	freeTexts  = 64 // kept for later,
	freeBlocks = 16 // of at most so many blocks
)

// Keys unlock an encrypted volume.
type Keys struct {
	Own     *cipher.Ring // nil: its own blocks are plain
	Origins map[ids.VolumeID]*cipher.Ring
	Pending bool // Own lacks the row of this epoch: they are used only if there is no room for that
}

// Locked says why Keys do not come; they may yet.
type Locked struct {
	Why    string
	NoRoom bool // the row of this epoch cannot be written
}

func (*Keys) event()   {}
func (*Locked) event() {}

// needsKeys reports whether an engine that serves clients has to wait for keys.
func (e *Engine) needsKeys() bool {
	for _, o := range e.origins {
		if o.sealed {
			return true
		}
	}
	return e.crypt.on
}

// unlock lets clients' operations go on.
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

// keysRefused notes why the keys have not come.
func (e *Engine) keysRefused(ev *Locked) {
	if e.crypt.why = ev.Why; ev.NoRoom {
		e.serveWithoutRow()
	}
}

// serveWithoutRow unlocks a volume whose header has no room for this epoch's row. Reads need
// none, and trims make room.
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

// hasKey reports whether the header says how a job is to be written at the next version. If
// not, the job ends, or is issued again later.
func (e *Engine) hasKey(j *job) bool {
	switch {
	case !e.crypt.noRow && e.crypt.renewAt == 0 || j.zero() || j.op.Header:
		return true
	case e.crypt.noRow:
		e.finish(j, status.NoSpace)
		return false
	case ids.MakeVersion(e.epoch, e.counter+1) >= e.crypt.renewAt:
		e.full.unsent = append(e.full.unsent, j)
		return false
	}
	return true
}

// Locked reports whether an engine needs keys, and has none.
func (e *Engine) Locked() bool { return e.crypt.locked }

// renewAhead is how many writes may begin while a new key is written to the header. Further
// ones wait for it.
const renewAhead = 1 << 16

// MayRenew says why the volume cannot get a new key now; nil: it can.
func (e *Engine) MayRenew() error {
	switch {
	case e.crypt.unnamed:
		return status.New(status.Conflict, WhyUnnamed)
	case e.State() != Serving:
		return status.Errorf(status.Unavailable, "it is %s: try again", e.State())
	case e.crypt.noRow:
		return status.New(status.NoSpace, "there is no room to write its header: free some space first")
	case e.counter >= ids.MaxCounter-2*renewAhead:
		return status.New(status.Unavailable, "the versions of its epoch are used up: attach it again")
	case slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.required() && !r.tags }):
		return status.New(status.Unavailable, "one of its stores has not answered yet, or "+noTags)
	}
	return nil
}

// Ahead reserves a version from which a new key can count. Until Renew or CancelRenew, no data
// is written at that version or above: whatever reaches the header meanwhile stays true.
func (e *Engine) Ahead() ids.Version {
	if e.crypt.renewAt == 0 {
		e.crypt.renewAt = ids.MakeVersion(e.epoch, min(e.counter+renewAhead, ids.MaxCounter))
	}
	return e.crypt.renewAt
}

// CancelRenew gives up the version that Ahead has reserved. Nothing in the header may name it.
func (e *Engine) CancelRenew() { e.crypt.renewAt = 0 }

// Renew has what is written from now on encrypted with the key that a ring has from a
// version on, which Ahead has reserved. The volume may have been plain. false: the epoch has
// ended, and the next writer finds the key in the header.
func (e *Engine) Renew(ring *cipher.Ring, from ids.Version) bool {
	must(from == e.crypt.renewAt, "a new key is to count from a version that was not reserved")
	e.crypt.on, e.crypt.ring, e.crypt.renewAt, e.counter = true, ring, 0, max(e.counter, from.Counter()-1)
	return e.state != Ended
}

// Encrypts reports whether this engine treats the volume as encrypted.
func (e *Engine) Encrypts() bool { return e.crypt.on }

// KeyFrom is the version from which the newest key is in use; 0: the volume is plain, or cannot
// be written yet.
func (e *Engine) KeyFrom() ids.Version {
	if e.crypt.ring == nil || e.crypt.noRow {
		return 0
	}
	return e.crypt.ring.KeyFrom()
}

// NeverEncrypted reports whether the volume has chunks and no header, so that all its data is
// plain whatever the metadata says.
func (e *Engine) NeverEncrypted() bool {
	return e.chunks.at(ids.HeaderChunk) == nil && len(e.Chunks()) > 0
}

// Oldest is the version of the oldest write in flight, or ids.MaxVersion.
func (e *Engine) Oldest() ids.Version { return e.inFlight.lowest() }

// Sealed is an encrypted volume whose keys are needed: the engine's own (Origin 0), or one
// that it reads through (Op.Origin).
type Sealed struct {
	Origin int
	Volume ids.VolumeID
}

// Sealed lists them.
func (e *Engine) Sealed() (out []Sealed) {
	if e.crypt.on {
		out = append(out, Sealed{0, e.volume})
	}
	for i, o := range e.origins {
		if o.sealed {
			out = append(out, Sealed{i + 1, o.volume})
		}
	}
	return out
}

// HeaderOffset is where the header begins: Op.Off of an operation on it.
func (e *Engine) HeaderOffset() uint64 {
	return uint64(ids.HeaderChunk) * uint64(e.perChunk) * ids.BlockSize
}

// encrypt gives a job its ciphertext.
func (e *Engine) encrypt(j *job) {
	n := int(j.count)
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
	must(e.crypt.ring.Seal(t.data, t.tags, j.c.id, j.first, j.version, j.data()), "a write is to be encrypted for an epoch that has no row")
	j.text = t
}

// freeText keeps the ciphertext of a job that nobody refers to for the next one.
func (e *Engine) freeText(t *ciphertext) {
	if t != nil && len(e.crypt.free) < freeTexts && cap(t.tags) == freeBlocks {
		e.crypt.free = append(e.crypt.free, t)
	}
}

// encrypted reports whether the blocks of a chunk of the volume itself are.
func (e *Engine) encrypted(c *chunk) bool { return e.crypt.ring != nil && c.index != ids.HeaderChunk }

// decrypt opens what a read of the volume's own blocks has brought. The tag proves more
// than the checksum, so that is not looked at, unless the tag is wrong.
func (e *Engine) decrypt(rd *read, rep *wire.Reply) bool {
	if rd.bad != 0 { // the copies that are bad get it as it is stored (repair)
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
		case !names(q.Layer, q.Chain, en.Layer) || en.Kind == wire.EntryPoison:
			return false
		case en.Kind != wire.EntryData:
			clear(b)
		case en.Tag == wire.Tag{} && wire.BlockSum(vol, q.Chunk, en.Layer, en.Block, en.Version, b) != en.Sum:
			return false
		case !ring.Open(q.Chunk, en.Block, en.Version, &en.Tag, b):
			if len(rep.Entries) == 1 && ring.Sound(vol, en) {
				e.stats.Forged++
			}
			return false
		}
	}
	return true
}

// noTags is why a store cannot have copies of an encrypted volume.
const noTags = "its host's program cannot keep encrypted blocks: upgrade it"

// WhyUnnamed is why reads and writes fail of a volume whose key the metadata does not name.
const WhyUnnamed = "it is encrypted, and the metadata, which is from a backup before that, was told to open it without its keys: restore that backup again, and trust the volume while all hosts are up"

// Unnamed reports whether this engine has met encrypted blocks, and knows of no key. Nothing
// is written any more then: whoever knows the key later would refuse what is in clear.
func (e *Engine) Unnamed() bool { return e.crypt.unnamed }

// tagged reports whether a block is encrypted.
func tagged(es []wire.Entry) bool {
	return slices.ContainsFunc(es, func(en wire.Entry) bool { return en.Tag != wire.Tag{} })
}

// keepsTags reports whether a store that was sealed can have copies of this volume.
func (e *Engine) keepsTags(r *replica, sealed *wire.Reply) bool {
	r.tags = sealed.Flags&wire.FlagTags != 0
	return r.tags || !e.crypt.on
}

// layersOf says which layers a read looks through.
func (e *Engine) layersOf(op *Op) (head ids.LayerID, chain []ids.LayerID) {
	if op.Frozen {
		return op.Layer, chainOf(e.layers.all, op.Layer)
	}
	return e.layers.top, e.layers.chain
}

// viewHeader reads the header of an origin, which shows nothing of the next one.
func (e *Engine) viewHeader(p piece) {
	rd := e.newRead()
	rd.op, rd.piece, rd.until, rd.views = p.op, p, e.counter, 1
	rd.first, rd.count = e.blocks(p)
	rd.buf = make([]byte, int(rd.count)*ids.BlockSize)
	e.viewing = append(e.viewing, rd)
	e.startView(ids.HeaderChunk, &view{rd: rd, level: p.op.Origin, first: rd.first, count: rd.count, dst: rd.buf})
}

// startHeaderView asks the one origin for its header, or answers with zeros.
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

// Forged counts blocks that a store gave with the right checksum and the wrong tag.
func (e *Engine) Forged() uint64 { return e.stats.Forged }
