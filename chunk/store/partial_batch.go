// This file keeps a batch open after its writes were acknowledged. Otherwise each write of a guest that
// waits for the previous one would take a block of records, and so double the log.
//
// The batch is built in the stage's memory, where records are only ever added. A partial write says how much of it
// is complete, and the next Open finishes it from that (stage.go). For the rest of the store, the batch is
// not written until it is closed, which any sync, read or background work causes.

package store

import "github.com/cairnstore/cairn/chunk/disk"

// partialBytes is the size from which a batch is closed.
const partialBytes = 256 << 10

// keepPartial answers the requests of the open batch without closing it, if nothing waits for its write.
func (s *Store) keepPartial(out *outbox) bool {
	g, b := s.group, &s.batch
	d, ok := s.disk.(disk.PartialWriter)
	if !ok || g == nil || len(s.queue) > 1 || len(g.heads) > 1 || len(g.buf) >= partialBytes || b.flags != 0 || b.lsn == 0 {
		return false
	}
	if len(g.waiting)+len(s.syncs)+len(s.waiting)+len(s.merges) > 0 || s.low() || s.habit.streak == flushStreak {
		return false
	}
	if !d.KeepPartial(offset(b.at), g.buf, uint32(b.records)<<16|uint32(b.used)) {
		return false
	}
	if g.kept != b.records {
		s.habit.wrote()
	}
	g.kept = b.records
	g.answerAll(out)
	return true
}

// finishPartial closes the batch of a partial write.
func finishPartial(b []byte, note uint32) {
	h := batchHead{blocks: uint16(len(b)/blockBytes - 1), records: uint16(note >> 16), used: min(uint16(note), batchRoom)}
	h.end(b)
	finishBatch(b, 0, le.Uint64(b[24:])-1)
}

// fits reports whether the open batch can take more data blocks. A partial write must stay where it is.
func (g *group) fits(blocks uint32) bool {
	return g.kept == 0 || int(blocks)*blockBytes <= cap(g.buf)-len(g.buf)
}
