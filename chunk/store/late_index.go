// This file takes the index out of the path of small writes' replies. A write is safe once its record is staged,
// so Submit answers it first and then updates the index. The incomplete index is never visible, because taking
// the store's lock completes the updates.

package store

import (
	"sync"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// maxLateBlocks bounds the blocks that the index lacks, and so the error of the counts that admit a write.
const maxLateBlocks = 64

// storeLock is the store's mutex, with the records of the open batch that the index lacks.
type storeLock struct {
	sync.Mutex
	s       *Store
	late    []lateRecord
	blocks  uint32      // of late
	top     ids.Version // of late
	collect bool        // appendRun adds data records to late
}

type lateRecord struct {
	record
	c   *chunk
	loc uint64
}

// Lock returns with a complete index.
func (l *storeLock) Lock() {
	l.Mutex.Lock()
	l.completeIndex()
}

func (l *storeLock) add(c *chunk, r *record, loc uint64) {
	l.late, l.blocks, l.top = append(l.late, lateRecord{*r, c, loc}), l.blocks+r.count, ids.Version(r.version)
}

func (l *storeLock) completeIndex() {
	if len(l.late) > 0 {
		l.indexLate()
	}
}

func (l *storeLock) indexLate() {
	for i := range l.late {
		r := &l.late[i]
		must(l.s.index(r.c, &r.record, r.loc, 0) == nil, "a write was staged without its index pages")
	}
	l.late, l.blocks, l.top = emptied(l.late), 0, 0
}

// mayIndexLate reports whether a request has the same outcome without the late records, and may add to them. A write
// with a higher version wins over them anyway, and a store with room takes it whatever they add.
func (s *Store) mayIndexLate(q *wire.Request) bool {
	return s.cfg.Stage != nil && q.Kind == wire.Write && q.Flags&wire.FlagDurable == 0 && q.Version > s.mu.top &&
		s.mu.blocks+q.Count <= maxLateBlocks && s.idx.serving &&
		s.occupied()+maxLateBlocks <= s.dataLimit() && s.idx.directoryRoom() > maxLateBlocks*pageBlocks*blockBytes
}

// serveFirst is serveNew, but may leave the index to later.
func (s *Store) serveFirst(c *caller, q *wire.Request, out *outbox) error {
	if s.mu.collect = s.mayIndexLate(q); !s.mu.collect {
		s.mu.completeIndex()
	}
	err := s.serveNew(c, q, out)
	s.mu.collect = false
	return err
}

// answerBeforeIndex ends the requests of a Submit. It may release the lock meanwhile.
func (s *Store) answerBeforeIndex(out *outbox) {
	if len(s.mu.late) > 0 && s.writing == nil && s.keepPartial(out) {
		s.mu.Unlock()
		out.deliver(s)
		s.mu.Lock()
	}
	s.mu.completeIndex()
}
