package store

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file keeps a volume record: bytes that describe a volume to `cairn store rescue`, and mean
// nothing to the store.
//
// It takes the place of the label of chunk 0 (survey.go), and likewise consists of tombstones. So it
// counts as no data, fits into a full store, and is deleted with the volume. The version of each
// tombstone is a word of 32 bits plus 1, which is below every version that a writer assigns.
//
//	block 0           2 × the length in bytes + the slot in use
//	from block 1      slot 0: four bytes in each word, little endian
//	from block 65537  slot 1
//
// Crash consistency: block 0 is written after the other slot has been filled, and a crash keeps a prefix
// of the log. That leaves the old record or the new one.
const (
	// MaxVolumeRecord is the size limit of a volume record, in bytes.
	MaxVolumeRecord = 4 * slotWords

	slotWords   = 1 << 16
	wordsAtOnce = 512 // while the store's lock is held
)

// recordPlace is the word in block 0.
type recordPlace uint32

func (p recordPlace) first() ids.Block { return ids.Block(1 + p%2*slotWords) }
func (p recordPlace) bytes() int       { return min(int(p/2), MaxVolumeRecord) }
func (p recordPlace) words() uint32    { return uint32(p.bytes()+3) / 4 }

// VolumesAdded returns a number that rises whenever the store gets a volume.
func (s *Store) VolumesAdded() uint64 { return s.volumesAdded.Load() }

// AddVolume lets the store take the record of a volume of which it has no data, if its table has room.
func (s *Store) AddVolume(id ids.VolumeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.stopped() && !s.dropped(id, 0, 0) && s.tableMayGrow(headForVolumes) {
		s.vol(id)
	}
}

// HighestVersion returns a version that no block of a volume in this store exceeds.
func (s *Store) HighestVersion(id ids.VolumeID) ids.Version {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.vols[id]; v != nil {
		return v.high
	}
	return 0
}

// VolumeRecord returns the record of a volume, which is empty if there is none. Damage to the log may
// have altered it.
func (s *Store) VolumeRecord(id ids.VolumeID) ([]byte, error) {
	at, err := s.recordPlace(id)
	if err != nil || at.bytes() == 0 {
		return nil, err
	}
	b, err := s.readWords(id, at.first(), at.words())
	return b[:at.bytes()], err
}

func (s *Store) recordPlace(id ids.VolumeID) (recordPlace, error) {
	b, err := s.readWords(id, 0, 1)
	return recordPlace(le.Uint32(b)), err
}

func (s *Store) readWords(id ids.VolumeID, first ids.Block, n uint32) ([]byte, error) {
	b := make([]byte, 4*n)
	return b, s.waitForPages(func() { s.idx.want(s.chunkOf(id, labelBase, labelLayer), first, n) }, func() (err error) {
		if c := s.chunkOf(id, labelBase, labelLayer); c != nil {
			_, err = s.eachEntry(c, first, first+ids.Block(n), 0, func(e wire.Entry) bool {
				le.PutUint32(b[4*(e.Block-first):], uint32(e.Version-1))
				return true
			})
		}
		return err
	})
}

// SetVolumeRecord replaces the record of a volume, which is durable after the store's next sync. It returns
// NotFound if the store does not have the volume, and Unavailable if it is too busy. Calls for one volume must
// not overlap.
func (s *Store) SetVolumeRecord(id ids.VolumeID, record []byte) error {
	if len(record) > MaxVolumeRecord {
		return status.Errorf(status.TooBig, "the record of volume %d has %d bytes: the limit is %d", id, len(record), MaxVolumeRecord)
	}
	old, err := s.recordPlace(id)
	if err != nil {
		return err
	}
	at := recordPlace(2*len(record)) + 1 - old%2
	padded := slices.Concat(record, zeros[:3])
	runs := make([]run, 0, at.words()+2)
	for i := range at.words() {
		runs = append(runs, wordRun(at.first()+ids.Block(i), 1, le.Uint32(padded[4*i:])))
	}
	runs = append(runs, wordRun(0, 1, uint32(at)))
	if old.words() > 0 { // leaves compaction one record to keep instead of many
		runs = append(runs, wordRun(old.first(), old.words(), 0))
	}
	for part := range slices.Chunk(runs, wordsAtOnce) {
		if err := s.appendWords(id, part); err != nil {
			return err
		}
	}
	return nil
}

// Synced returns a channel that is closed once all volume records are durable. It stays open if the store stops.
func (s *Store) Synced() <-chan struct{} {
	var out outbox
	done := make(chan struct{})
	s.mu.Lock()
	switch {
	case s.stopped():
	case s.durable >= s.lsn:
		close(done)
	default:
		s.whenDurable(func(*outbox) { close(done) })
		s.pump(&out)
	}
	s.unlock(&out)
	return done
}

func wordRun(first ids.Block, n, word uint32) run {
	return run{kind: kindZero, block: first, n: n, version: ids.Version(word) + 1}
}

func (s *Store) appendWords(id ids.VolumeID, runs []run) error {
	var failed error
	refused := s.waitForPages(func() {
		for _, w := range runs {
			s.idx.want(s.chunkOf(id, labelBase, labelLayer), w.block, w.n)
		}
	}, func() error {
		v := s.vols[id]
		if v == nil || s.dropped(id, 0, 0) {
			return status.Errorf(status.NotFound, "the store does not have volume %d", id)
		}
		if !s.roomFor(uint32(len(runs)/64)+1, reserveWrites) || s.stagedBytes() > maxStaged || s.idx.full() {
			return errWait
		}
		for i := 0; i < len(runs) && failed == nil; i++ {
			failed = s.appendRun(v.chunk(labelBase, labelLayer, true), runs[i])
		}
		return nil
	})
	var out outbox
	s.mu.Lock()
	if failed != nil {
		s.fail(failed, &out)
	}
	if !s.stopped() {
		s.proceed(&out)
	}
	s.unlock(&out)
	return cmp.Or(refused, failed)
}
