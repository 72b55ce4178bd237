package store

import (
	"bytes"
	"cmp"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Runs tell a store from an older copy of itself. A run is a stretch of the log with
// a random name. Metadata knows the name of the store's run and an LSN that was
// durable in it, its mark; a store whose log does not reach the mark of that run, or
// has no such run, lacks something that somebody has seen.
//
//	opened         the last run ends where the log is found to end: only the first
//	               opening after it says so, so that later ones, which make the log
//	               longer, hide nothing. The next run gets its name.
//	registered     metadata takes the name of the next run.
//	confirmed      the next run is the last one. Only then is the store served.
//
// An answer of metadata that is lost changes nothing: the next run keeps its name
// until it is confirmed.
type Runs struct {
	Last uint64 // name of the run that was confirmed last; 0: none ever was
	End  uint64 // LSN at which it ended; 0: it goes on
	Next uint64 // name of the run that begins when metadata has taken it; 0: none
}

// going reports whether a run was confirmed and has not ended.
func (r *Runs) going() bool { return r.Last != 0 && r.End == 0 }

// The runs are kept in blocks 2 and 3, written in turn: a torn one leaves the other.
// A program that does not know of them leaves them alone.
//
//	 0        8     16      24     32    40     48      4092  4096
//	+--------+-----+-------+------+-----+------+-------+-----+
//	|CAIRNRUN| seq | store | last | end | next | 0 …   | crc |
//	+--------+-----+-------+------+-----+------+-------+-----+
const (
	runsMagic = "CAIRNRUN"
	runsBlock = 2
)

func (r *Runs) encode(seq, mark uint64) []byte {
	b := disk.Aligned(blockBytes)
	copy(b, runsMagic)
	for i, v := range [...]uint64{seq, mark, r.Last, r.End, r.Next} {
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

// readRuns finds the newer of the two copies. Where none can be read there are no
// runs, and metadata believes nothing of a store that it has a mark of.
func (s *Store) readRuns() {
	b := make([]byte, blockBytes)
	for i := range int64(2) {
		if disk.ReadAt(s.disk, b, (runsBlock+i)*blockBytes) != nil {
			continue
		}
		if r, seq, ok := decodeRuns(b, s.super.mark()); ok && seq > s.runSeq {
			s.run, s.runSeq = r, seq
		}
	}
}

// writeRuns writes the older copy; it is durable after the next sync.
func (s *Store) writeRuns(r Runs) error {
	seq := s.runSeq + 1
	if err := disk.WriteAt(s.disk, r.encode(seq, s.super.mark()), int64(runsBlock+seq%2)*blockBytes); err != nil {
		return status.Errorf(status.IO, "write the store's runs: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run, s.runSeq = r, seq
	return nil
}

// endRun is the opening's part. It comes before the opening writes to the log, and
// is made durable with what was found there.
func (s *Store) endRun(found uint64) error {
	s.readRuns()
	r := s.run
	if r.going() {
		r.End = found
	}
	s.previous = r
	r.Next = cmp.Or(r.Next, s.cfg.Run)
	if r == s.run {
		return nil
	}
	return s.writeRuns(r)
}

// Runs tells which run the store is in.
func (s *Store) Runs() Runs {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.run
}

// Confirm begins the next run, durably: metadata has taken its name. It is called
// before the store serves.
func (s *Store) Confirm() error {
	next := s.Runs().Next
	if next == 0 {
		return nil
	}
	err := s.writeRuns(Runs{Last: next})
	if err == nil {
		if err = disk.SyncAll(s.disk); err != nil {
			err = status.Errorf(status.IO, "sync the store's runs: %w", err)
		}
	}
	if err != nil {
		var out outbox
		s.mu.Lock()
		s.fail(err, &out)
		s.unlock(&out)
	}
	return err
}
