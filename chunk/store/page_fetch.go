package store

import (
	"errors"

	"github.com/cairnstore/cairn/proto/ids"
)

// This file fetches evicted index pages without holding the store's lock:
//
//  1. Before a piece of work changes anything, it names the pages that it needs with want. The
//     evicted ones are pinned, and miss then returns errMiss.
//  2. await parks the work, and unlock starts the fetches.
//  3. Once the last page has arrived, the work runs again from its start. If it misses other pages
//     by then, it keeps its pins and waits again, so it ends however small the cache is.
//
// A page that is used without being named is fetched with the lock held (index.page). Recovery does
// that, because nothing else runs. So does rare work: surveys, the handling of damaged blocks, and
// scans of more than MaxFetches/2 evicted pages.

// MaxFetches limits the pins of all parked work, and so the fetches in flight. Further pages are
// fetched with the lock held, which slows down the arrival of more work.
const MaxFetches = 8192

// urgentFetches is the most that a guest's requests usually miss at once. Scans and housekeeping miss more.
const urgentFetches = 32

// errMiss means that work has to wait for index pages. The caller must pass it to await before it
// releases the lock.
var errMiss = errors.New("an index page is not in memory")

// fetcher is the state of the index's fetches.
type fetcher struct {
	serving  bool                  // recovery has ended
	missed   []*page               // pinned for the work that is running
	unsent   []*page               // fetches that unlock will start
	fetching map[*page][]*pageWait // unsent or in flight, with the work that waits
	pinned   int                   // ≤ MaxFetches
}

// pageWait is parked work.
type pageWait struct {
	pins  []*page
	left  int // pins whose fetch has not ended
	again func(*outbox) error
}

// mayMiss reports whether want can have any effect.
func (x *index) mayMiss() bool { return x.serving && x.evicted > 0 }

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
	if s := c.pages[i]; s.form == inMemory {
		x.table[s.ref].used = true
	}
	if !x.serving || !x.evictedAt(c, i) || x.pinned >= MaxFetches {
		return
	}
	p := x.unpack(c, i)
	p.pins++
	x.pinned++
	x.relist(p)
	x.missed = append(x.missed, p)
	if _, ok := x.fetching[p]; !ok {
		x.fetching[p] = nil
		x.unsent = append(x.unsent, p)
	}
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
	x.missed = nil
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

// fetch starts a fetch. The caller does not hold the lock.
func (s *Store) fetch(p *page, urgent bool) {
	s.cfg.Pages.Fetch(p.key(), s.idx.versionOf(p), urgent, func(b []byte, err error) { s.fetched(p, b, err) })
}

// fetched completes a fetch, and resumes the work that needs no other page.
func (s *Store) fetched(p *page, b []byte, err error) {
	var out outbox
	s.mu.Lock()
	x := &s.idx
	if p.stub != nil { // otherwise it was fetched with the lock held meanwhile
		if err := x.restore(p, b, err); err != nil {
			s.fail(err, &out)
		}
	}
	waits := x.fetching[p]
	delete(x.fetching, p)
	for _, w := range waits {
		if w.left--; w.left == 0 {
			s.resume(w, &out)
		}
	}
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

func (s *Store) resume(w *pageWait, out *outbox) {
	x := &s.idx
	err := w.again(out)
	if err == errMiss {
		x.park(w)
		return
	}
	if err != nil {
		s.fail(err, out)
	}
	for _, p := range w.pins {
		p.pins--
		x.relist(p)
	}
	x.pinned -= len(w.pins)
}
