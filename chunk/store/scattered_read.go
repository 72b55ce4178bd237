package store

import (
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/disk"
)

// scattered reads a set of blocks from anywhere in the log into one buffer.
type scattered struct {
	ents    []entry // only data entries are read
	tags    tags    // one per entry
	buf     []byte  // one block per entry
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
	eachRun(w.ents, w.buf, func(first int, off int64, b []byte) bool {
		ops = append(ops, &disk.Op{Kind: disk.Read, Direct: s.cfg.Cache != nil, Off: off, Bufs: [][]byte{b}, Done: func(err error) {
			if err != nil {
				w.failed.Store(true)
				for i := range len(b) / blockBytes {
					w.unread[first+i] = true
				}
			}
			if n := int(ended.Add(1)); n == len(ops) {
				then()
			} else if next := n + scatteredReads - 1; next < len(ops) {
				s.disk.Submit(ops[next])
			}
		}})
		return true
	})
	w.reading = true
	s.reading++
	w.pin(s, 1)
	w.failed.Store(false)
	out.ops = append(out.ops, ops[:min(len(ops), scatteredReads)]...)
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

// eachRun calls f for each run of data blocks that are contiguous on disk, with the index of its first
// entry and its part of buf, until f returns false.
func eachRun(ents []entry, buf []byte, f func(i int, off int64, b []byte) bool) bool {
	for i := 0; i < len(ents); {
		if ents[i].kind != kindData {
			i++
			continue
		}
		n := 1
		for i+n < len(ents) && ents[i+n].kind == kindData && ents[i+n].loc == ents[i].loc+uint64(n) {
			n++
		}
		if !f(i, offset(ents[i].loc), buf[i*blockBytes:(i+n)*blockBytes]) {
			return false
		}
		i += n
	}
	return true
}
