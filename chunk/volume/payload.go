// This file encrypts and checksums a write. That is most of the work of a large one, so the driver does
// it after releasing the engine's lock.

package volume

import (
	"sync"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// payload is the data of an issued write. Requests refer to sums and text before prepare fills them.
type payload struct {
	once    sync.Once
	volume  ids.VolumeID
	chunk   ids.ChunkID
	layer   ids.LayerID
	first   ids.Block
	version ids.Version
	plain   []byte // nil for a zeroing
	sealer  cipher.Sealer

	text *ciphertext // nil if the write is unencrypted
	sums []uint32
	loan wire.Loan // of data, to a store in this process
}

// Prepare completes the requests in o.Sends. The driver must call it before it sends them, and needs no
// lock for that.
func (o *Out) Prepare() {
	for i := range o.Sends {
		if p := o.Sends[i].payload; p != nil {
			p.prepare()
		}
	}
}

// setPayload allocates the payload of a job that has just got its version.
func (e *Engine) setPayload(j *job) {
	p := &j.payload
	p.volume, p.chunk, p.layer, p.first, p.version, p.plain = e.volume, j.c.id, j.layer, j.first, j.version, j.merged
	if p.plain == nil {
		p.plain = j.piece.data()
	}
	if p.sums = p.sums[:0]; cap(p.sums) < int(j.count) {
		p.sums = make([]uint32, j.count)
	}
	p.sums = p.sums[:j.count]
	if e.encrypted(j.c) {
		must(e.crypt.ring.Sealer(&p.sealer, j.version), "encrypting a write in an epoch that has no header row")
		p.text = e.newText(int(j.count))
	}
}

// data returns the blocks as the stores get them.
func (p *payload) data() []byte {
	if p.text != nil {
		return p.text.data[:len(p.plain)]
	}
	return p.plain
}

// prepare fills in the payload, or waits for the goroutine that is doing so.
func (p *payload) prepare() {
	if p.plain != nil {
		p.once.Do(p.fill)
	}
}

// release must precede the return of the client's buffer. Its later contents would otherwise get a valid
// checksum, or be stored without verification.
func (p *payload) release() {
	p.prepare()
	p.loan.Recall()
}

func (p *payload) fill() {
	if p.text != nil {
		p.sealer.Seal(p.text.data, p.text.tags, p.chunk, p.first, p.plain)
	}
	var tag wire.Tag
	for i, data := 0, p.data(); i < len(p.sums); i++ {
		if p.text != nil {
			tag = p.text.tags[i]
		}
		p.sums[i] = wire.SealedSum(p.volume, p.chunk, p.layer, p.first+ids.Block(i), p.version, data[i*ids.BlockSize:][:ids.BlockSize], tag)
	}
}

// releaseBuffers ends the use of clients' buffers by the requests of earlier steps, which may not have been
// sent yet.
func (e *Engine) releaseBuffers() {
	for _, j := range e.inFlight.all() {
		j.payload.release()
	}
	for _, r := range e.replicas {
		for i := range r.slots {
			if s := &r.slots[i]; s.used && s.read != nil {
				s.read.recall()
			}
		}
	}
}
