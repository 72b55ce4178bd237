// This file implements the old-copy fault, which restores a store from an earlier disk image, and
// the simulated index page storage.

package sim

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/blockcache"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	maxImages       = 4
	markEvery       = 2 * time.Second // interval of store marks in heartbeats; short enough that a short run has some
	checkpointBytes = 512 << 10
)

// readCache returns a small cache in every seventh seed. Stores then read past their disk's.
func (w *world) readCache() *blockcache.Cache {
	if w.cfg.Seed%7 != 5 {
		return nil
	}
	c, err := blockcache.New(64 << 10)
	if err != nil {
		w.violate("sim", "%v", err)
	}
	return c
}

// image is an earlier state of a host: its disk and its index pages.
type image struct {
	mem   *disk.Mem
	pages map[string][]savedPage
	run   uint64
	lsn   uint64 // log position written at that time
}

// reportMarks sends the store's part of a heartbeat and has the leader save the marks. It
// occasionally takes an image of the host.
func (n *node) reportMarks() {
	if n.w.healing != nil { // the heartbeats have the marks
		return
	}
	if l := n.w.meta.leader; l != nil && n.w.now-n.markedAt >= markEvery && !n.w.gates[n.index].vms.cut() {
		n.markedAt = n.w.now
		n.w.meta.renew(&pb.RenewRequest{Host: n.host}, func(*pb.RenewReply) {
			if err := l.SaveMarks(l.now()); err != nil {
				n.w.violate("sim", "cannot save store marks: %v", err)
			}
		})
	}
	if n.w.shape.rot || !n.w.chance(15) || n.indexState.damaged {
		return
	}
	if len(n.images) == maxImages {
		i := n.w.rng.IntN(maxImages)
		n.images = slices.Delete(n.images, i, i+1)
	}
	n.images = append(n.images, image{n.disk.mem.Crash(0, 100), clonePages(n.pages.keys), n.store.Runs().Last, n.store.Position().Written})
}

func (n *node) usage() *pb.StoreUsage {
	u, m := n.store.Usage(), n.mark()
	condition := pb.StoreUsage_OK
	if u.Failed {
		condition = pb.StoreUsage_FAILED
	} else if u.NoSpace {
		condition = pb.StoreUsage_NO_SPACE
	}
	return &pb.StoreUsage{Store: m.Store, Run: m.Run, Lsn: m.Lsn, Condition: condition,
		CapacityBytes: u.CapacityBytes, UsedBytes: u.UsedBytes, LiveBytes: u.LiveBytes, RoomBytes: &u.RoomBytes, State: u.State}
}

func (n *node) mark() *pb.StoreMark {
	return &pb.StoreMark{Store: n.id[:], Run: n.store.Runs().Last, Lsn: n.store.Position().Durable}
}

// marked reports whether the metadata knows that the store has advanced past an image. If not,
// writes between the last mark and a kill could be lost undetected.
func (n *node) marked(im *image) bool {
	m := state.MarkOf(n.w.meta.kv, n.id[:])
	return m != nil && (m.Run != im.run || m.Lsn > im.lsn)
}

// imageOf returns the image that a fault selects, or nil.
func (n *node) imageOf(f Fault) *image {
	if len(n.images) == 0 {
		return nil
	}
	return &n.images[int(f.Arg>>8)%len(n.images)]
}

// restore stops the process, cleanly or not, and restores the host from an image. It opens the
// store a few times before the metadata learns of the restore, and finally calls then.
func (n *node) restore(f Fault, then func()) {
	im := *n.imageOf(f)
	back := func() {
		n.w.note(n.name, "restored", func() string { return "restored from an earlier image" }, im.lsn)
		n.stop(99)
		n.disk.mem, n.pages = im.mem.Crash(0, 100), &savedPages{n: n, keys: clonePages(im.pages)}
		n.boot += int(f.Arg >> 16 & 1)
		n.indexState = indexState{}
		clear(n.forgot)
		for range f.Arg >> 20 & 3 {
			if _, err := n.open(); err != nil {
				n.w.violate("P3", "cannot open %s from an image: %v", n.name, err)
				return
			}
			n.stop(100)
		}
		n.restored, n.gone, n.lostAt, n.darkSince = true, true, n.w.tick(), n.w.now
		n.w.powerLost()
		then()
	}
	if !f.clean() {
		back()
		return
	}
	n.disk.drain()
	n.now(n.store.Close)
	m := n.mark()
	n.stop(100)
	n.restoring = true
	n.w.meta.agent(n.host).do(&pb.Command{Op: &pb.Command_MarkStores{MarkStores: &pb.MarkStores{Marks: []*pb.StoreMark{m}}}}, func(*pb.Result, error) {
		n.restoring = false
		back()
	})
}

// clean reports whether the host is shut down cleanly before the restore.
func (f Fault) clean() bool { return f.Arg%2 == 0 }

// savedPages stores a store's index pages. Saving a batch takes time, and a crash meanwhile leaves
// part of it.
type savedPages struct {
	n     *node
	keys  map[string][]savedPage // by version
	at    uint64
	batch []store.SavedPage // being saved
	done  func(error)

	fetches []func() // each ends a fetch, unless it has ended
	atOnce  bool
	failed  bool // the last batch
}

type savedPage struct {
	at   uint64
	page []byte
}

var _ store.Pages = (*savedPages)(nil)

func clonePages(keys map[string][]savedPage) map[string][]savedPage {
	out := make(map[string][]savedPage, len(keys))
	for k, vs := range keys {
		out[k] = slices.Clone(vs)
	}
	return out
}

// Save implements store.Pages.
func (p *savedPages) Save(at uint64, batch []store.SavedPage, done func(error)) {
	p.at, p.batch, p.done = at, batch, done
	if p.n.disk.now {
		p.end()
		return
	}
	life := p.n.life
	p.n.w.after(p.n.w.span(100*time.Microsecond, 10*time.Millisecond)+p.n.systemDelay(), func() {
		if p.n.life == life && p.at == at && p.done != nil {
			p.end()
		}
	})
}

func (p *savedPages) end() {
	done := p.done
	n, err := p.n.systemWrite(len(p.batch))
	if p.failed = err != nil; p.failed {
		p.n.w.reached["index pages not saved"]++
	}
	p.put(n)
	done(err)
}

// put keeps the first n pages of the current batch and ends the batch.
func (p *savedPages) put(n int) {
	for _, sp := range p.batch[:n] {
		p.keys[string(sp.Key)] = append(p.keys[string(sp.Key)], savedPage{p.at, slices.Clone(sp.Page)})
	}
	p.batch, p.done = nil, nil
}

// Get implements store.Pages.
func (p *savedPages) Get(key []byte, at uint64) ([]byte, error) {
	vs := p.keys[string(key)]
	for len(vs) > 0 && vs[len(vs)-1].at > at {
		vs = vs[:len(vs)-1]
	}
	if len(vs) == 0 || vs[len(vs)-1].page == nil {
		return nil, errors.New("no such page")
	}
	return vs[len(vs)-1].page, nil
}

// Fetch implements store.Pages.
func (p *savedPages) Fetch(key []byte, at uint64, _ bool, done func([]byte, error)) {
	p.n.w.reached["index page fetched"]++
	life, ended := p.n.life, false
	end := func() {
		if p.n.life == life && !ended {
			ended = true
			done(p.Get(key, at))
		}
	}
	if p.atOnce || p.n.disk.now {
		end()
		return
	}
	p.fetches = append(p.fetches, end)
	p.n.w.after(p.n.w.span(20*time.Microsecond, 5*time.Millisecond)+p.n.systemDelay(), end)
}

// immediately calls f when no fetch is in flight. The fetches that f causes take no time.
func (p *savedPages) immediately(f func()) {
	p.atOnce = true
	p.endFetches()
	f()
	p.atOnce = false
}

func (p *savedPages) endFetches() {
	for _, end := range p.fetches {
		end()
	}
	p.fetches = nil
}

// Load implements store.Pages.
func (p *savedPages) Load(at uint64, prefix string, f func(sp store.SavedPage, newer bool) error) (top uint64, err error) {
	for _, k := range slices.Sorted(maps.Keys(p.keys)) {
		if !strings.HasPrefix(k, prefix) {
			continue
		}
		vs := p.keys[k]
		last := vs[len(vs)-1].at
		top = max(top, last)
		var page []byte
		for _, v := range vs {
			if v.at <= at {
				page = v.page
			}
		}
		if page != nil || last > at {
			if err := f(store.SavedPage{Key: []byte(k), Page: page}, last > at); err != nil {
				return 0, err
			}
		}
	}
	return top, nil
}

// Distrust implements store.Pages. The simulator damages no page, so the store has looked for a wrong one.
func (p *savedPages) Distrust() {
	p.n.w.violate("P3", "%s has fetched an index page that is missing or outdated", p.n.name)
}

// Keep implements store.Pages.
func (p *savedPages) Keep(at uint64) {
	for k, vs := range p.keys {
		first := 0
		for i, v := range vs {
			if v.at <= at {
				first = i
			}
		}
		if vs = vs[first:]; len(vs) == 1 && vs[0].page == nil && vs[0].at <= at {
			delete(p.keys, k)
		} else {
			p.keys[k] = vs
		}
	}
}

// Wipe implements store.Pages.
func (p *savedPages) Wipe() error {
	if _, err := p.n.systemWrite(0); err != nil {
		return err
	}
	clear(p.keys)
	return nil
}
