// This file keeps the index of a store below format 6 in Config.Pages, as older releases expect it.
//
// A merge saves the region's changed pages whole. A checkpoint merges every region that had changes when it
// began, and then logs a root with the number of pages and the sum of their hashes. A page may also
// reflect later records, but none after the root; replaying them gives the same result. The last two
// checkpoints are kept.

package store

import (
	"cmp"
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

const (
	saveBatch = 128 // pages

	// externalCheckpointBytes takes the place of defaultCheckpointBytes. A checkpoint is taken earlier if
	// its pages are a small enough part of the log whose replay it saves.
	externalCheckpointBytes = 512 << 20
	cheapCheckpointBytes    = 64 << 20
	cheapCheckpointPart     = 128
	lateCheckpointPart      = 4

	// unsavedLimits is the multiple of its limit that the index may use while no page can be saved. A
	// large index gets less, because the machine would not have that much memory to spare.
	unsavedLimits = 8
)

// externalRegion is what Pages has of a region.
type externalRegion struct {
	saved  pageSet
	hashes []uint64 // of the saved pages
	dirty  pageSet  // changed since
	// superseded pages have a version that is newer than the checkpoint which was loaded. It may reflect
	// records that the log has lost.
	superseded pageSet
}

func (r *region) externally() *externalRegion {
	if r.external == nil {
		r.external, r.asOf = &externalRegion{}, math.MaxUint64
	}
	return r.external
}

// externalIndex is the state of Pages. count and sum describe it once all is saved.
type externalIndex struct {
	s          *Store
	at         uint64 // version of the last batch
	loadedAt   uint64 // that of the checkpoint which was loaded
	count, sum uint64

	unsaved map[string][]byte // by key; nil deletes it
	order   []string          // its keys, oldest first
	saving  []SavedPage       // the batch in flight
	failed  bool              // the last batch
	paused  bool              // until the next tick
}

func newExternalIndex(s *Store) *externalIndex {
	return &externalIndex{s: s, unsaved: map[string][]byte{}}
}

// failing reports whether pages cannot be saved.
func (x *index) failing() bool { return !x.own && x.external != nil && x.external.failed }

// short reports whether new blocks must be rejected, because pages cannot be saved and memory is exhausted.
func (x *index) short() bool { return x.failing() && x.deltaMemory > x.limit*3/4 }

// takesPages reports whether a region may be merged now. None may between the last one of a checkpoint and its root.
func (e *externalIndex) takesPages(s *Store) bool {
	return len(e.order) < saveBatch && !e.failed && !(s.ckpt.on && len(s.idx.rewrites) == 0)
}

func (e *externalIndex) queue(key, page []byte) {
	if _, ok := e.unsaved[string(key)]; !ok {
		e.order = append(e.order, string(key))
	}
	e.unsaved[string(key)] = page
}

// setHash records the hash of a page that Pages has or will have.
func (e *externalIndex) setHash(r *externalRegion, n uint32, hash uint64) {
	k := r.saved.rank(n)
	if r.saved&pageBit(n) == 0 {
		r.saved, r.hashes = r.saved|pageBit(n), slices.Insert(r.hashes, k, 0)
		e.count++
	}
	e.sum += hash - r.hashes[k]
	r.hashes[k] = hash
}

// merge queues the changed pages of a region to be saved.
func (e *externalIndex) merge(r *region) error {
	x, c, ext := &e.s.idx, r.c, r.externally()
	for i, j := r.positions(); i < j; i++ {
		n := uint32(c.pages[i].n)
		if ext.dirty&pageBit(n) == 0 {
			continue
		}
		p, err := x.pageAt(c, i)
		if err != nil {
			return err
		}
		key := r.key(n)
		b := p.encodeExternal(key, c.pages[i].top)
		e.queue(key, b)
		e.setHash(ext, n, pageHash(e.s.super.mark(), key, b))
		x.setBase(c, i, p.asBase())
	}
	ext.dirty, ext.superseded = 0, 0
	x.merged(r)
	return nil
}

// deleteRegion queues the deletion of a region's pages. e may be nil.
func (e *externalIndex) deleteRegion(r *region) {
	if e == nil || r.external == nil || e.s.idx.own {
		return
	}
	for n := r.n * regionPages; n < (r.n+1)*regionPages; n++ {
		if r.external.saved&pageBit(n) != 0 {
			e.queue(r.key(n), nil)
			e.count, e.sum = e.count-1, e.sum-r.external.hashes[r.external.saved.rank(n)]
		}
	}
}

// externalPage is what is needed to get and decode a page without the lock.
type externalPage struct {
	key, unsaved       []byte
	at                 uint64
	mark, hash, blocks uint64
}

func (e *externalIndex) locate(r *region, n uint32) externalPage {
	p := externalPage{key: r.key(n), at: Newest, mark: e.s.super.mark(), hash: r.external.hashes[r.external.saved.rank(n)], blocks: e.s.super.blocks()}
	if r.external.superseded&pageBit(n) != 0 {
		p.at = e.loadedAt
	}
	if p.unsaved = e.unsaved[string(p.key)]; p.unsaved == nil {
		if i := slices.IndexFunc(e.saving, func(s SavedPage) bool { return string(s.Key) == string(p.key) }); i >= 0 {
			p.unsaved = e.saving[i].Page
		}
	}
	return p
}

// decode decodes the result of a fetch.
func (src *externalPage) decode(b []byte, err error) (*page, error) {
	if err != nil {
		return nil, status.Errorf(status.IO, "fetch an index page: %w", err)
	}
	p := &page{}
	if _, ok := p.decodeExternal(src.key, b, src.blocks); !ok || pageHash(src.mark, src.key, b) != src.hash { // damaged or outdated
		return nil, errPage
	}
	return p, nil
}

// get blocks to fetch page n.
func (e *externalIndex) get(r *region, n uint32) (*page, error) {
	src := e.locate(r, n)
	if src.unsaved != nil {
		return src.decode(src.unsaved, nil)
	}
	return src.decode(e.s.cfg.Pages.Get(src.key, src.at))
}

// fetch starts the fetch of one page. If that fails, the store stops.
func (e *externalIndex) fetch(f *fetch, out *outbox) {
	s, pages, src := e.s, e.s.cfg.Pages, e.locate(f.pages[0].r, f.pages[0].n)
	done := func(b []byte, err error) {
		if p, err := src.decode(b, err); err != nil {
			s.fetched(f, nil, func(out *outbox) { s.fail(err, out) })
		} else {
			s.fetched(f, []*page{p}, nil)
		}
	}
	out.calls = append(out.calls, func() {
		if src.unsaved != nil {
			done(src.unsaved, nil)
		} else {
			pages.Fetch(src.key, src.at, f.urgent, done)
		}
	})
}

// take starts the next batch.
func (e *externalIndex) take() []SavedPage {
	n := min(len(e.order), saveBatch)
	for _, key := range e.order[:n] {
		e.saving = append(e.saving, SavedPage{[]byte(key), e.unsaved[key]})
		delete(e.unsaved, key)
	}
	if e.order = e.order[n:]; len(e.order) == 0 {
		e.order, e.unsaved = nil, map[string][]byte{} // a map does not shrink
	}
	e.at++
	return slices.Clone(e.saving)
}

// saved completes the batch in flight. If it has failed, its pages are the next to be saved.
func (e *externalIndex) saved(err error) {
	var again []string
	for _, p := range e.saving {
		if _, newer := e.unsaved[string(p.Key)]; err != nil && !newer {
			e.unsaved[string(p.Key)], again = p.Page, append(again, string(p.Key))
		}
	}
	e.saving, e.failed, e.paused = nil, err != nil, err != nil
	e.order = slices.Insert(e.order, 0, again...)
}

// step starts saving a batch, or ends the checkpoint. e may be nil.
func (e *externalIndex) step(s *Store, out *outbox) error {
	switch {
	case e == nil || e.saving != nil || e.paused:
	case len(e.order) >= saveBatch || len(e.order) > 0 && (s.idx.merges == 0 || e.failed):
		batch, at, pages := e.take(), e.at, s.cfg.Pages
		out.calls = append(out.calls, func() { pages.Save(at, batch, func(err error) { s.savedPages(e, err) }) })
	case s.ckpt.on && len(e.order) == 0 && len(s.idx.rewrites) == 0 && s.idx.merges == 0 && s.roomFor(0, reserveSystem):
		return e.endCheckpoint(s)
	}
	return nil
}

func (s *Store) savedPages(e *externalIndex, err error) {
	var out outbox
	s.mu.Lock()
	if e.saved(err); err != nil && !s.idx.own {
		s.ckpt.on, s.idx.rewrites = false, nil
	}
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// shrink blocks to bring the index below its limit during the replay. What cannot be saved stays in memory.
func (e *externalIndex) shrink() error {
	x := &e.s.idx
	defer x.trimAll()
	for x.deltaMemory > x.deltaBudget() && !e.failed {
		r := x.takeChanged()
		if r == nil {
			break
		}
		if err := e.merge(r); err != nil {
			return err
		}
		for len(e.order) >= saveBatch && !e.failed {
			done, batch := make(chan error, 1), e.take()
			e.s.cfg.Pages.Save(e.at, batch, func(err error) { done <- err })
			e.saved(<-done)
		}
	}
	return nil
}

func (e *externalIndex) tick() {
	x := &e.s.idx
	e.paused, x.credit = false, max(x.credit, len(x.rewrites)*regionPages/16)
}

// checkpointDue is Store.checkpointDue. every is Config.CheckpointBytes.
func (e *externalIndex) checkpointDue(lag int64, late bool, every int64) bool {
	if lag >= cmp.Or(every, externalCheckpointBytes) {
		return true
	}
	part := int64(lateCheckpointPart)
	if !late {
		if part = cheapCheckpointPart; lag < cheapCheckpointBytes {
			return false
		}
	}
	affordable := lag / part / fullSize
	for _, r := range e.s.idx.changed {
		if r.external != nil {
			affordable -= int64(r.external.dirty.count())
		}
		if affordable < 0 {
			return false
		}
	}
	return true
}

// beginCheckpoint lists the regions that the checkpoint must merge. The open batch will be replayed in full.
func (e *externalIndex) beginCheckpoint(s *Store) {
	s.ckpt.root.from, s.ckpt.loggedBefore, s.idx.markMemory = s.lsn-1, s.logged, 0
	s.idx.rewriteLater(s.idx.changed, (*region).needsMerge)
}

// endCheckpoint logs the root.
func (e *externalIndex) endCheckpoint(s *Store) error {
	s.ckpt.on, s.ckpt.hurry = false, false
	if len(s.roots) > 0 && s.roots[0].at == e.at { // no page has changed, but the new root needs its own version
		e.at++
	}
	r := root{at: e.at, from: s.ckpt.root.from, count: e.count, sum: e.sum}
	if _, err := s.append(new(r.record()), 0); err != nil {
		return err
	}
	s.roots = slices.Insert(s.roots, 0, r)
	s.whenDurable(func(*outbox) {
		if i := slices.Index(s.roots, r); i >= 0 && i+2 <= len(s.roots) {
			s.roots = s.roots[:i+2]
			s.cfg.Pages.Keep(s.roots[i+1].at)
		}
	})
	return nil
}
