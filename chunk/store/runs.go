package store

import (
	"bytes"
	"cmp"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Runs distinguish a store from an older copy of itself. A run is a stretch of the log with a
// random name. The metadata records the name of the store's run and an LSN that was durable in it,
// the mark. If a store's log lacks that run or does not reach its mark, the store has lost data
// that a client has seen. A run starts in three steps:
//
//	opened         The last run ends where recovery finds the end of the log. Only
//	               the first Open after the run records this, so that later ones, which
//	               extend the log, hide nothing. The next run gets its name.
//	registered     The metadata records the name of the next run.
//	confirmed      The next run becomes the last run. Only then is the store served.
//
// A lost reply from the metadata is harmless, because the next run keeps its name until it is
// confirmed.
type Runs struct {
	Last uint64 // name of the last confirmed run; 0 if none
	End  uint64 // LSN at which it ended; 0 while it continues
	Next uint64 // name of the run that starts once registered; 0 if none
}

// active reports whether a run was confirmed and has not ended.
func (r *Runs) active() bool { return r.Last != 0 && r.End == 0 }

// The runs are stored in blocks 2 and 3, which are written alternately, so a torn write leaves the
// other intact. Releases that do not know about runs leave these blocks alone.
//
//	 0        8     16      24     32    40     48        56      4092  4096
//	+--------+-----+-------+------+-----+------+---------+-------+-----+
//	|CAIRNRUN| seq | store | last | end | next | reached | 0 …   | crc |
//	+--------+-----+-------+------+-----+------+---------+-------+-----+
//
// reached is an LSN that was durable in the last run, or 0 (run_progress.go). Release 1.2 ignores it.
const (
	runsMagic = "CAIRNRUN"
	runsBlock = 2
)

func (r *Runs) encode(seq, mark, reached uint64) []byte {
	b := disk.Aligned(blockBytes)
	copy(b, runsMagic)
	for i, v := range [...]uint64{seq, mark, r.Last, r.End, r.Next, reached} {
		le.PutUint64(b[8+8*i:], v)
	}
	le.PutUint32(b[blockBytes-4:], wire.Checksum(b[:blockBytes-4]))
	return b
}

func decodeRuns(b []byte, mark uint64) (r Runs, seq uint64, ok bool) {
	if !bytes.Equal(b[:8], []byte(runsMagic)) || le.Uint32(b[blockBytes-4:]) != wire.Checksum(b[:blockBytes-4]) || le.Uint64(b[16:]) != mark {
		return r, 0, false
	}
	return Runs{Last: le.Uint64(b[24:]), End: le.Uint64(b[32:]), Next: le.Uint64(b[40:])}, le.Uint64(b[8:]), true
}

// readRuns loads the newer of the two copies. If neither is readable the store has no runs, and the
// metadata distrusts it if it has a mark for it.
func (s *Store) readRuns(w *window) {
	for i := range uint64(2) {
		w.expect(runsBlock+i, runsBlock+2, func(b []byte) bool {
			r, seq, ok := decodeRuns(b, s.super.mark())
			if ok && seq > s.runSeq {
				s.run, s.runSeq, s.progress.recorded = r, seq, le.Uint64(b[48:])
			}
			return ok
		})
	}
}

// writeRuns overwrites the older copy. The write is durable after the next sync.
func (s *Store) writeRuns(r Runs, reached uint64) error {
	seq := s.runSeq + 1
	if err := disk.WriteAt(s.disk, r.encode(seq, s.super.mark(), reached), runsOffset(seq)); err != nil {
		return errRunsWrite(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run, s.runSeq, s.progress.recorded = r, seq, reached
	return nil
}

func runsOffset(seq uint64) int64 { return offset(runsBlock + seq%2) }

func errRunsWrite(err error) error {
	return status.Errorf(status.IO, "write the store's runs: %w", err)
}

// endRun ends the last run during Open. It runs before Open writes to the log, and is synced
// together with the recovered log.
func (s *Store) endRun(found uint64) error {
	r := s.run
	if r.active() {
		r.End = found
	}
	s.previous = r
	r.Next = cmp.Or(r.Next, s.cfg.Run)
	if r == s.run {
		return nil
	}
	return s.writeRuns(r, s.progress.recorded)
}

// Runs returns the store's current runs.
func (s *Store) Runs() Runs {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.run
}

// Confirm durably starts the next run, once the metadata has registered its name. Call it before
// the store serves requests.
func (s *Store) Confirm() error {
	next := s.Runs().Next
	if next == 0 {
		return nil
	}
	err := s.writeRuns(Runs{Last: next}, 0)
	if err == nil {
		if err = disk.SyncAll(s.disk); err != nil {
			err = status.Errorf(status.IO, "sync the store's runs: %w", err)
		}
	}
	var out outbox
	s.mu.Lock()
	if s.progress.on = err == nil; err != nil {
		s.fail(err, &out)
	}
	s.unlock(&out)
	return err
}
