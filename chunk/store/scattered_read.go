package store

import (
	"cmp"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/disk"
)

// scattered reads a set of blocks from anywhere in the log into one buffer.
type scattered struct {
	ents    []entry // only data entries are read
	tags    tags    // one per entry
	places  places  // one per entry
	buf     []byte  // one block per entry, as it is stored
	unread  []bool  // one per entry: its read has failed, whatever buf holds
	failed  atomic.Bool
	reading bool
}

// scatteredReads limits the disk reads in flight, so that guests' reads do not queue behind them.
const scatteredReads = 8

// read issues one disk read per contiguous run, and calls then after the last one.
func (w *scattered) read(s *Store, out *outbox, then func()) {
	if need := len(w.ents) * blockBytes; cap(w.buf) < need {
		w.buf = disk.Aligned(need)
	}
	var ops []*disk.Op
	var ended atomic.Int32
	w.unread = make([]bool, len(w.ents))
	var runs []diskRun
	eachRun(w.ents, w.buf, func(i int, b []byte) bool {
		runs = s.appendRuns(runs, w.ents, w.places, i, b)
		return true
	})
	for p := range spans(runs, false) {
		whole := p.whole()
		ops = append(ops, &disk.Op{Kind: disk.Read, Direct: s.cfg.Cache != nil, Off: whole.off, Bufs: [][]byte{whole.b}, Done: func(err error) {
			if err == nil {
				p.spread(whole)
			} else {
				w.fail(p)
			}
			if n := int(ended.Add(1)); n == len(ops) {
				then()
			} else if next := n + scatteredReads - 1; next < len(ops) {
				s.disk.Submit(ops[next])
			}
		}})
	}
	w.reading = true
	s.reading++
	w.pin(s, 1)
	w.failed.Store(false)
	out.ops = append(out.ops, ops[:min(len(ops), scatteredReads)]...)
}

// fail notes that the read of a span has failed.
func (w *scattered) fail(p span) {
	w.failed.Store(true)
	for _, u := range p {
		for i := range max(len(u.b)/blockBytes, 1) {
			w.unread[u.first+i] = true
		}
	}
}

// block returns the data of entry i, as it is stored.
func (w *scattered) block(i int) []byte {
	return w.buf[i*blockBytes:][:cmp.Or(w.places.at(i).size(), blockBytes)]
}

// unwritten reports whether some of the data is not on the disk yet.
func (w *scattered) unwritten(s *Store) bool {
	for i, e := range w.ents {
		if e.kind == kindData && s.unwritten(e.loc, w.places.at(i)) != nil {
			return true
		}
	}
	return false
}

// finish unpins the segments after the read. The caller must hold s.mu.
func (w *scattered) finish(s *Store) {
	w.reading = false
	s.reading--
	w.pin(s, -1)
}

func (w *scattered) pin(s *Store, n int32) {
	for _, e := range w.ents {
		if e.kind == kindData {
			s.segOf(e.loc).pins.Add(n)
		}
	}
}

// eachRun calls f for each run of data blocks that have consecutive locations, with the index of its first
// entry and its part of buf, until f returns false.
func eachRun(ents []entry, buf []byte, f func(i int, b []byte) bool) bool {
	for i := 0; i < len(ents); {
		if ents[i].kind != kindData {
			i++
			continue
		}
		n := 1
		for i+n < len(ents) && ents[i+n].kind == kindData && ents[i+n].loc == ents[i].loc+uint64(n) {
			n++
		}
		if !f(i, buf[i*blockBytes:(i+n)*blockBytes]) {
			return false
		}
		i += n
	}
	return true
}
