// This file reads volumes from a store that is not running.

package store

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// Offline is the index of a stopped store, as a recovery after a power loss finds it. It never writes to
// the disk, and is safe for concurrent use.
//
// It uses the checkpoint on the store's disk. If there is none or it is damaged, it replays the whole log, and
// keeps the index of the selected volumes in memory.
type Offline struct {
	disk  disk.Disk
	super super

	mu       sync.Mutex
	s        *Store
	state    OfflineState
	replayed bool // no checkpoint is in use
	selected []ids.VolumeID
}

// OfflineState is what the recovery of a stopped store has found.
type OfflineState struct {
	Incarnation ids.Incarnation
	LastLSN     uint64
	Damage      string                     // not empty if the log has lost records since the store last ran
	Sealed      map[ids.VolumeID]ids.Epoch // of all its volumes
}

// Located is the entry of a block and, for data, its byte offset on the disk. If the entry has a Size, the bytes
// there are for Decompress.
type Located struct {
	wire.Entry
	Offset int64
}

// OpenOffline recovers the store on a disk, which stays the caller's.
func OpenOffline(d disk.Disk) (*Offline, error) {
	p, _, err := readSuper(d)
	if err != nil {
		return nil, err
	}
	if size := offset(p.blocks()); size > d.Size() {
		d = padded{d, size}
	}
	if err := p.fits(d); err != nil {
		return nil, err
	}
	o := &Offline{disk: d, super: *p}
	return o, o.recover()
}

func (o *Offline) recover() error {
	s, c, err := recoverReadOnlyWith(o.disk, &o.super, (*Store).findUsesInCopy, o.restoreIndex)
	if err == errCheckpoint {
		o.replayed = true
		s, c, err = recoverReadOnlyWith(o.disk, &o.super, (*Store).findUsesInCopy, o.restoreIndex)
	}
	if err != nil {
		return err
	}
	s.checkProgress(c)
	if c.w.release(); c.w.err != nil {
		return c.w.err
	}
	o.s, o.state = s, OfflineState{s.incarnation, c.cut - 1, c.damage, map[ids.VolumeID]ids.Epoch{}}
	if p, short := o.disk.(padded); short {
		o.state.Damage = fmt.Sprintf("its last %d bytes are missing", p.size-p.Disk.Size())
	}
	for _, loc := range slices.Sorted(maps.Keys(c.w.unreadable)) {
		if o.state.Damage == "" && loc >= logStart && s.mayHideSegment(c, loc) {
			o.state.Damage = fmt.Sprintf("the log may continue at byte %d, which cannot be read", offset(loc))
		}
	}
	for id, v := range s.vols {
		if !s.dropped(id, 0, 0) {
			o.state.Sealed[id] = v.epoch
		}
	}
	return nil
}

func (o *Offline) restoreIndex(s *Store, c *recovery) error {
	if s.idx.limit = DefaultIndexBytes / 4; !o.replayed {
		c.chooseRoot()
	}
	if c.root != nil {
		return s.restoreIndex(c)
	}
	o.replayed = true
	s.replayTo = func(ch *chunk, page uint32, w pageChange) error {
		if ch.id != labelBase && !slices.Contains(o.selected, ch.v.id) {
			return nil
		}
		return s.indexPage(ch, page, &w)
	}
	return s.replayAll(c)
}

// replayAll builds the index in memory from the whole log.
func (s *Store) replayAll(c *recovery) error { return cmp.Or(s.replay(c), s.forget(math.MaxInt)) }

// use calls f with the lock held. If f meets a damaged index page, it is called again without the checkpoint.
func (o *Offline) use(f func(*Store) error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.s.idx.trimAll()
	if err := f(o.s); err != errCheckpoint {
		return err
	}
	o.replayed = true
	if err := o.recover(); err != nil {
		return err
	}
	return f(o.s)
}

// State returns what is known so far. Later calls of other methods may reveal damage.
func (o *Offline) State() OfflineState {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.state
}

// VolumeRecord is Store.VolumeRecord.
func (o *Offline) VolumeRecord(id ids.VolumeID) (record []byte, err error) {
	err = o.use(func(s *Store) (err error) {
		record, err = s.VolumeRecord(id)
		return err
	})
	return record, err
}

// Select names the only volumes for which the following methods will be called.
func (o *Offline) Select(volumes []ids.VolumeID) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.selected = volumes; o.replayed && slices.ContainsFunc(volumes, o.s.Holds) {
		return o.recover()
	}
	return nil
}

// Survey is Store.Survey.
func (o *Offline) Survey(id ids.VolumeID, after ids.ChunkID) (out *pb.StoreSurvey, err error) {
	err = o.use(func(s *Store) error {
		var chunks []ids.ChunkID
		out, chunks = s.beginSurvey(id, after)
		for _, c := range chunks {
			s.idx.trimAll()
			for _, ch := range s.vols[id].layers(c) {
				if err := s.fetchRegions(ch, 0, maxChunkBlocks); err != nil {
					return err
				}
			}
			found, err := s.surveyChunk(id, c)
			if err != nil {
				return err
			}
			out.Chunks = append(out.Chunks, found)
		}
		return nil
	})
	return out, err
}

// SurveyBlocks is Store.SurveyBlocks.
func (o *Offline) SurveyBlocks(id ids.VolumeID, c ids.ChunkID, layer ids.LayerID) (versions []uint64, err error) {
	err = o.use(func(s *Store) (err error) {
		versions, err = s.SurveyBlocks(id, c, layer)
		return err
	})
	return versions, err
}

// Locate fills out with consecutive blocks of a chunk, each from the highest of some layers that has it.
func (o *Offline) Locate(id ids.VolumeID, c ids.ChunkID, layers map[ids.LayerID]bool, first ids.Block, out []Located) error {
	return o.use(func(s *Store) error {
		if clear(out); s.vols[id] == nil {
			return nil
		}
		for _, ch := range slices.Backward(s.vols[id].layers(c)) {
			if !layers[ch.layer] {
				continue
			}
			if err := s.locateIn(ch, first, out); err != nil {
				return err
			}
		}
		return nil
	})
}

// locateIn fills the holes in out from one layer.
func (s *Store) locateIn(c *chunk, first ids.Block, out []Located) error {
	if err := s.fetchRegions(c, first, uint32(len(out))); err != nil {
		return err
	}
	for i, end := c.span(first, uint32(len(out))); i < end; i++ {
		p, err := s.idx.pageAt(c, i)
		if err != nil {
			return err
		}
		start := ids.Block(p.n * pageBlocks)
		for b := max(first, start); b < min(first+ids.Block(len(out)), start+pageBlocks); b++ {
			if e := p.at(uint32(b - start)); e.kind != kindHole && out[b-first].Kind == wire.EntryHole {
				at := p.place(uint32(b - start))
				off, _ := s.onDisk(e.loc, at)
				out[b-first] = Located{c.describe(b, &e, p.tag(uint32(b-start)), at), off}
			}
		}
	}
	return nil
}

// fetchRegions blocks to fetch the pages of some blocks, and the rest of their regions, with one read for each region.
func (s *Store) fetchRegions(c *chunk, first ids.Block, n uint32) error {
	for at, end := c.span(first, n); at < end; at++ {
		if !s.idx.evictedAt(c, at) {
			continue
		}
		var src pageSource
		var numbers []uint32
		r := c.regionAt(at)
		for i, j := r.positions(); i < j; i++ {
			if s.idx.evictedAt(c, i) {
				src.add(s, r, i)
				numbers = append(numbers, uint32(c.pages[i].n))
			}
		}
		var pages []*page
		if _, err := s.readBlob(src.blob, func(b []byte) bool { pages = src.decode(b); return pages != nil }); err != nil {
			return err
		}
		for k, p := range pages {
			s.idx.restore(s.idx.addStub(r, numbers[k]), p)
		}
	}
	return nil
}
