// This file checks the data of replies against their checksums. That is most of the work of a large read from
// another host, so the driver does it before it takes the engine's lock.

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// Verify notes the replies whose blocks are intact as the blocks of this volume that their entries name. It
// needs no lock. Step checks that those are the blocks that were asked for, and all other replies in full.
func (e *Engine) Verify(ev *Replies) {
	for _, rep := range ev.Replies {
		// Data that is not pooled may be a client's buffer, which only the lock keeps from being reused. Frozen reads,
		// which have an incarnation, may address another volume. Decryption checks encrypted blocks.
		if rep.Pooled && rep.Incarnation == 0 && len(rep.Data) == len(rep.Entries)*ids.BlockSize && !tagged(rep.Entries) && !compressed(rep.Entries) &&
			blocksIntact(e.volume, rep.Entries, rep.Data) {
			ev.intact = append(ev.intact, rep)
		}
	}
}

// takeIntact returns rep if Verify has found it intact, and otherwise nil. It is called for each reply in turn.
func (ev *Replies) takeIntact(rep *wire.Reply) *wire.Reply {
	if len(ev.intact) == 0 || ev.intact[0] != rep {
		return nil
	}
	ev.intact = ev.intact[1:]
	return rep
}

// replyMatches is entriesMatch for a read of the engine's own volume.
func (e *Engine) replyMatches(q *wire.Request, rep *wire.Reply) bool {
	intact := rep == e.intact
	for i := range rep.Entries {
		intact = intact && rep.Entries[i].Chunk == q.Chunk && rep.Entries[i].Block == q.Block+ids.Block(i)
	}
	if intact {
		return allInChain(q, rep.Entries)
	}
	return entriesMatch(e.volume, q, rep.Entries, rep.Data)
}

// entriesMatch checks the blocks of a read, one per entry, against the entries' checksums. It uses
// the requested identity, so a block from another address or from a layer outside the chain does
// not pass.
func entriesMatch(vol ids.VolumeID, q *wire.Request, es []wire.Entry, data []byte) bool {
	for i := range es {
		es[i].Chunk, es[i].Block = q.Chunk, q.Block+ids.Block(i)
	}
	return allInChain(q, es) && (q.Flags&wire.FlagCompressed != 0 || !compressed(es)) && blocksIntact(vol, es, data)
}

// compressed reports whether one of the entries is a compressed block.
func compressed(es []wire.Entry) bool {
	return slices.ContainsFunc(es, func(en wire.Entry) bool { return en.Size > 0 })
}

// replyBytes returns the length of the data of a read with these entries.
func replyBytes(es []wire.Entry) (n int) {
	for i := range es {
		n += es[i].Bytes()
	}
	return wire.WholeBlocks(n)
}

// blocksIntact checks blocks against their entries, and clears those that have no data.
func blocksIntact(vol ids.VolumeID, es []wire.Entry, data []byte) bool {
	for i := range es {
		en := &es[i]
		b := data[:en.Bytes()]
		switch data = data[len(b):]; en.Kind {
		case wire.EntryData:
			if !en.Holds(vol, b) {
				return false
			}
		case wire.EntryPoison:
			return false
		default:
			clear(b)
		}
	}
	return true
}
