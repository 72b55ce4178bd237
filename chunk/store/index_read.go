// This file reads from the index area, and decides whether a bad read means that the index is damaged.
//
// A fetch that fails is repeated, and its work waits meanwhile. The index counts as damaged if the disk
// confirms wrong content (reread.go), or if it still fails that read after half a minute and otherwise works.
// The store then logs that it has no checkpoint and stops, and the next Open rebuilds the index.

package store

import (
	"errors"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/status"
)

// errPage tells a reader that the store will be back. Corrupt would mean that its block is damaged.
var errPage = status.Errorf(status.Shutdown, "an index page is damaged or missing: the index is rebuilt from the log when the store is opened again")

// pageSource is what is needed to read and decode some pages of a region without the lock.
type pageSource struct {
	blob   blob // from the first page to the last
	slices []pageSlice
	seeds  []uint32
	blocks uint64 // size of the disk
}

// add appends the page at position i, which must follow the earlier ones.
func (src *pageSource) add(s *Store, r *region, i int) {
	p := r.c.pages[i]
	if src.slices == nil {
		src.blob.off, src.blocks = r.blob.off+int64(p.ref.offset()), s.super.blocks()
	}
	src.slices, src.seeds = append(src.slices, p.ref), append(src.seeds, s.pageSeed(r, uint32(p.n), r.asOf))
	src.blob.size = p.ref.offset() + p.ref.size() - src.slices[0].offset()
}

// decode returns the pages in the content of src.blob, or nil if one is damaged.
func (src *pageSource) decode(b []byte) []*page {
	pages := make([]*page, len(src.slices))
	for k, at := range src.slices {
		if pages[k] = decodePage(b[at.offset()-src.slices[0].offset():][:at.size()], src.seeds[k], src.blocks); pages[k] == nil {
			return nil
		}
	}
	return pages
}

// readPages starts a fetch from the index area.
func (s *Store) readPages(f *fetch, out *outbox) {
	src, r := &f.source, f.pages[0].r
	*src = pageSource{}
	for _, p := range f.pages {
		i, _ := r.c.find(p.n)
		src.add(s, r, i)
	}
	if b := s.area.unwritten(src.blob); b != nil {
		out.calls = append(out.calls, func() { s.fetched(f, src.decode(b), s.indexDamaged) })
		return
	}
	off, size := src.blob.aligned()
	buf := buffers.Get(size)
	out.ops = append(out.ops, &disk.Op{Kind: disk.Read, Direct: true, Prompt: f.urgent, Off: off, Bufs: [][]byte{buf}, Done: func(err error) {
		var bases []*page
		if err == nil {
			bases = src.decode(src.blob.within(buf))
		}
		if buffers.Put(buf); bases != nil {
			s.fetched(f, bases, nil)
		} else if err == nil {
			s.confirmPages(f)
		} else {
			s.pagesUnread(f)
		}
	}})
}

// confirmPages reads pages again whose checksum was wrong.
func (s *Store) confirmPages(f *fetch) {
	s.badSums.Add(1)
	off, size := f.source.blob.aligned()
	buf := disk.Aligned(size)
	s.disk.Submit(readOp(s.disk, buf, off, true, func(err error) {
		if err != nil {
			s.pagesUnread(f)
		} else {
			s.fetched(f, f.source.decode(f.source.blob.within(buf)), s.indexDamaged)
		}
	}))
}

// pagesUnread schedules the next try of a fetch, or gives it up.
func (s *Store) pagesUnread(f *fetch) {
	checkDisk(s.disk, 0, func(diskErr error) {
		s.fetched(f, nil, func(out *outbox) {
			switch {
			case diskErr != nil:
				f.retry = backoff{}
			case f.retry.waits(s.stepped): // new work has caused an early try
				return
			case f.retry.pause >= lastPause:
				s.indexDamaged(out)
			}
			f.retry.failed(s.stepped)
		})
	})
}

// indexDamaged stops the store, once the log says that it has no checkpoint.
func (s *Store) indexDamaged(out *outbox) {
	if s.area.damaged || s.stopped() {
		return
	}
	s.area.damaged = true
	none := root{at: s.lsn + 1, from: s.lsn}
	if s.roots = []root{none}; s.roomFor(0, reserveCopies) { // otherwise the next opening finds the damage again
		if _, err := s.append(new(none.record()), 0); err == nil {
			s.whenDurable(func(out *outbox) { s.fail(errPage, out) })
			return
		}
	}
	s.fail(errPage, out)
}

// IndexDamaged reports whether the store has stopped because of its index. Opening it again repairs that.
func (s *Store) IndexDamaged() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failed == errPage
}

// fetchNow returns the base of the page at position i. It blocks, so only recovery calls it.
func (s *Store) fetchNow(r *region, i int) (*page, error) {
	var src pageSource
	var pages []*page
	src.add(s, r, i)
	if _, err := s.readBlob(src.blob, func(b []byte) bool { pages = src.decode(b); return pages != nil }); err != nil {
		return nil, err
	}
	return pages[0], nil
}

// errCheckpoint makes Open start again without the checkpoint.
var errCheckpoint = errors.New("the checkpoint of the index is damaged")

// readBlob blocks to read a blob until good accepts it. It returns errCheckpoint if the blob is damaged or
// unreadable, and another error if the whole disk fails.
func (s *Store) readBlob(at blob, good func([]byte) bool) ([]byte, error) {
	if b := s.area.unwritten(at); b != nil && good(b) {
		return b, nil
	}
	off, size := at.aligned()
	buf := disk.Aligned(size)
	var diskErr error
	for try, works := 0, 0; try < maxRereads; try++ {
		if directIO(s.disk, disk.Read, buf, off) == nil && good(at.within(buf)) {
			return at.within(buf), nil
		}
		if works == badSectorTries {
			return nil, errCheckpoint
		}
		if err := awaitCheck(s.disk); err != nil {
			diskErr = err
		} else {
			works++
		}
	}
	return nil, status.Errorf(status.IO, "read the index: %w", diskErr)
}

// readAhead is the number of blobs that readBlobs has in flight.
const readAhead = 16

// readBlobs blocks to call f with the content of each blob, in order.
func (s *Store) readBlobs(all []checkedBlob, f func([]byte) error) error {
	type read struct {
		buf  []byte
		done chan error
	}
	var reads []read
	defer func() {
		for _, r := range reads {
			<-r.done
		}
	}()
	for i, at := range all {
		for _, next := range all[i+len(reads) : min(i+readAhead, len(all))] {
			off, size := next.aligned()
			r := read{buffers.Get(size), make(chan error, 1)}
			reads = append(reads, r)
			s.disk.Submit(readOp(s.disk, r.buf, off, false, func(err error) { r.done <- err }))
		}
		r := reads[0]
		reads = reads[1:]
		b, err := at.within(r.buf), <-r.done
		if err != nil || !at.matches(b) {
			b, err = s.readBlob(at.blob, at.matches)
		}
		if err == nil {
			err = f(b)
		}
		if buffers.Put(r.buf); err != nil {
			return err
		}
	}
	return nil
}
