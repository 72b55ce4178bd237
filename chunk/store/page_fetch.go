package store

import (
	"errors"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// This file fetches index pages without holding the store's lock:
//
//  1. Before a piece of work changes anything, it names the pages that it needs with want. The
//     evicted ones are pinned, and miss then returns errMiss.
//  2. await parks the work, and unlock starts the fetches.
//  3. Once the last page has arrived, the work runs again from its start. If it misses other pages
//     by then, it keeps its pins and waits again, so it ends however small the cache is.

// maxFetches limits the fetches in flight.
const maxFetches = 8192

const (
	// urgentPages is the most that a guest's requests usually miss at once. Scans and housekeeping miss
	// more, and may have only bulkFetches in flight.
	urgentPages = 24
	bulkFetches = 16
)

// errMiss means that work has to wait for index pages. The caller must pass it to await before it
// releases the lock.
var errMiss = errors.New("an index page is not in memory")

// fetcher is the state of the index's fetches.
type fetcher struct {
	serving     bool                  // the replay has ended
	missed      []*page               // pinned for the work that is running
	progressed  bool                  // that work no longer needs the pages of its earlier runs
	fetching    map[*page][]*pageWait // all stubs, with the work that waits
	unsent      []*page               // stubs that unlock will make a fetch for
	backlog     []*fetch
	inFlight    int
	bulk        int      // the part of inFlight that is not urgent
	retries     []*fetch // have failed (index_read.go)
	pinned      int
	prefetching int // stubs that are background
	settleAt    int // position in index.changed
}

// fetch is one read of adjacent pages of a region.
type fetch struct {
	pages  []*page
	urgent bool
	source pageSource
	retry  backoff
}

// pageWait is parked work.
type pageWait struct {
	pins  []*page
	left  int // pins whose fetch has not ended
	again func(*outbox) error
}

// mayMiss reports whether want can have any effect.
func (x *index) mayMiss() bool { return x.serving && x.stored > 0 }

// want names the pages of n blocks from b on. c may be nil.
func (x *index) want(c *chunk, b ids.Block, n uint32) {
	if c == nil || !x.mayMiss() {
		return
	}
	for i, j := c.span(b, n); i < j; i++ {
		x.wantAt(c, i)
	}
}

// wantAt names the page at position i of c.
func (x *index) wantAt(c *chunk, i int) {
	if p := x.pin(c, i); p != nil {
		p.used = true
	}
}

// wantRegion names the pages of a region, for work that does not count as their use.
func (x *index) wantRegion(r *region) {
	for i, j := r.positions(); i < j; i++ {
		x.pin(r.c, i)
	}
}

// pin pins the page at position i of c if it is evicted. It returns the cached page or its stub, or nil.
func (x *index) pin(c *chunk, i int) *page {
	r, n := c.regionAt(i), uint32(c.pages[i].n)
	p := r.cachedPage(n)
	switch {
	case !x.serving || c.pages[i].form == baseUniform || p != nil && !p.stub:
		return p
	case p == nil:
		p = x.startFetch(r, n)
	case len(x.retries) > 0:
		x.retryFetches(func(f *fetch) bool { return slices.Contains(f.pages, p) })
	}
	p.pins++
	x.pinned++
	x.missed = append(x.missed, p)
	return p
}

// startFetch returns a new stub, whose fetch unlock will start.
func (x *index) startFetch(r *region, n uint32) *page {
	p := x.addStub(r, n)
	x.fetching[p], x.unsent = nil, append(x.unsent, p)
	return p
}

// retryFetches moves some of the fetches that have failed to the backlog.
func (x *index) retryFetches(due func(*fetch) bool) {
	x.retries = slices.DeleteFunc(x.retries, func(f *fetch) bool {
		if !due(f) {
			return false
		}
		f.urgent, x.backlog = false, append(x.backlog, f)
		return true
	})
}

// miss returns errMiss if a page that was named is evicted.
func (x *index) miss() error {
	if len(x.missed) > 0 {
		return errMiss
	}
	return nil
}

// await calls again, with the lock held, once the missed pages have arrived. It also does so if the
// store has failed or is closing by then. An error other than errMiss stops the store.
func (s *Store) await(again func(*outbox) error) { s.idx.park(&pageWait{again: again}) }

// awaitNothing lets the missed pages arrive, if there are any, although no work needs them.
func (s *Store) awaitNothing() {
	if s.idx.miss() != nil {
		s.await(func(*outbox) error { return nil })
	}
}

func (x *index) park(w *pageWait) {
	for _, p := range x.missed {
		x.fetching[p] = append(x.fetching[p], w)
	}
	w.pins, w.left = append(w.pins, x.missed...), len(x.missed)
	x.missed, x.progressed = nil, false
}

// resident reports whether the pages that want names are in memory. If not, then is called once they
// are, or once the store has stopped.
func (s *Store) resident(want func(), then func(*outbox) error) bool {
	missing := func() bool {
		if s.idx.mayMiss() && !s.stopped() {
			want()
		}
		return s.idx.miss() != nil
	}
	if !missing() {
		return true
	}
	s.await(func(out *outbox) error {
		if missing() {
			return errMiss
		}
		return then(out)
	})
	return false
}

// withPages calls then, now or later, when the pages that want names are in memory or the store has
// stopped. An error stops the store.
func (s *Store) withPages(want func(), then func(*outbox) error, out *outbox) {
	if !s.resident(want, then) {
		return
	}
	if err := then(out); err != nil {
		s.fail(err, out)
	}
}

// waitForPages is withPages for a caller that may block and does not hold the lock. It returns the error of
// work, or why the store has stopped.
func (s *Store) waitForPages(want func(), work func() error) (err error) {
	var out outbox
	done := false
	s.mu.Lock()
	s.withPages(want, func(*outbox) error {
		if err = s.refusal(); err == nil {
			err = work()
		}
		done = true
		return nil
	}, &out)
	s.unlock(&out)
	s.mu.Lock()
	defer s.mu.Unlock()
	for !done {
		s.cond.Wait()
	}
	return err
}

// sendFetches adds the fetches that may start now to the outbox. In a store that has stopped, it ends them instead.
func (s *Store) sendFetches(out *outbox) {
	x := &s.idx
	if len(x.fetching) == 0 {
		return
	}
	urgent := len(x.unsent) <= urgentPages
	for len(x.unsent) > 0 {
		f := s.nextFetch()
		if f.urgent = urgent && !f.pages[0].background; f.urgent && x.inFlight < maxFetches && !s.stopped() {
			s.send(f, out)
		} else {
			f.urgent, x.backlog = false, append(x.backlog, f)
		}
	}
	if s.stopped() {
		x.retryFetches(func(*fetch) bool { return true })
	}
	for len(x.backlog) > 0 && (s.stopped() || x.bulk < bulkFetches && x.inFlight < maxFetches) {
		f := x.backlog[0]
		if x.backlog[0], x.backlog = nil, x.backlog[1:]; s.stopped() {
			s.endFetch(f, nil, out)
		} else {
			s.send(f, out)
		}
	}
}

// nextFetch takes the first stubs from unsent that one read covers.
func (s *Store) nextFetch() *fetch {
	x := &s.idx
	n, r := 1, x.unsent[0].r
	for n < len(x.unsent) && x.unsent[n].r == r && x.unsent[n].n > x.unsent[n-1].n {
		n++
	}
	f := &fetch{pages: x.unsent[:n:n]}
	if x.unsent = x.unsent[n:]; len(x.unsent) == 0 {
		x.unsent = nil
	}
	return f
}

func (s *Store) send(f *fetch, out *outbox) {
	if s.idx.inFlight++; !f.urgent {
		s.idx.bulk++
	}
	s.readPages(f, out)
}

// fetched completes a fetch. Without its bases, it calls failed with the lock held.
func (s *Store) fetched(f *fetch, bases []*page, failed func(*outbox)) {
	out := outboxes.Get().(*outbox)
	s.mu.Lock()
	if s.idx.inFlight--; !f.urgent {
		s.idx.bulk--
	}
	if bases != nil {
		s.endFetch(f, bases, out)
	} else {
		s.idx.retries = append(s.idx.retries, f)
		failed(out)
	}
	s.proceed(out)
	s.cond.Broadcast()
	s.unlock(out)
	out.recycle()
}

// endFetch resumes the work that needs no other page. bases is nil if the store has stopped.
func (s *Store) endFetch(f *fetch, bases []*page, out *outbox) {
	x := &s.idx
	var ready []*pageWait
	for k, p := range f.pages {
		if bases != nil {
			x.restore(p, bases[k])
		} else {
			x.evict(p)
		}
		if p.background {
			x.prefetching--
		}
		for _, w := range x.fetching[p] {
			if w.left--; w.left == 0 {
				ready = append(ready, w)
			}
		}
		delete(x.fetching, p)
	}
	for _, w := range ready {
		s.resume(w, out)
	}
	s.cond.Broadcast()
}

func (s *Store) resume(w *pageWait, out *outbox) {
	x := &s.idx
	err := w.again(out)
	if err != errMiss || x.progressed {
		for _, p := range w.pins {
			p.pins--
			x.relist(p)
		}
		x.pinned, w.pins, x.progressed = x.pinned-len(w.pins), nil, false
	}
	if err == errMiss {
		x.park(w)
	} else if err != nil {
		s.fail(err, out)
	}
}
