package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cairnstore/cairn/proto/status"
)

// This file adds checksums to raft's storage. Neither raft-boltdb nor raft's snapshot store detects
// every flipped bit: log entries, the vote and snapshot metadata have no checksum. Here each gets
// one, which is verified on every read, and the whole log is read once at startup. A mismatch is
// status.Corrupt: the node serves nothing and repairs itself (self_repair.go).
//
//	log entry     crc32c (4) over index, term, type and data, in Extensions
//	vote, term    under "sealed:"+key: value, crc32c (4) over key and value
//	snapshot      a file "sum" next to meta.json: its crc32c, as 8 hex digits

// checksummedLog is raft's log with checksums. It also converts bbolt's panics on a corrupt page
// into errors.
type checksummedLog struct {
	raft.LogStore
	doubt func(index uint64, why error) // called on corruption; may be nil
	room  func() error                  // fails if commands must not be stored; may be nil
}

var (
	_ raft.LogStore          = (*checksummedLog)(nil)
	_ raft.MonotonicLogStore = (*checksummedLog)(nil)
)

func sumOf(l *raft.Log) uint32 {
	var h [17]byte
	binary.BigEndian.PutUint64(h[:], l.Index)
	binary.BigEndian.PutUint64(h[8:], l.Term)
	h[16] = byte(l.Type)
	return crc32.Update(crc32.Checksum(h[:], castagnoli), castagnoli, l.Data)
}

// catchCorruption calls fn and converts a panic into a Corrupt error.
func catchCorruption(what string, fn func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = status.Errorf(status.Corrupt, "%s is corrupt: %v", what, r)
		}
	}()
	return fn()
}

// errEntry means that a single entry is corrupt, while the file that holds it is intact.
var errEntry = status.New(status.Corrupt, "has a wrong checksum")

// GetLog implements raft.LogStore.
func (s *checksummedLog) GetLog(index uint64, l *raft.Log) error {
	err := s.read(index, l)
	if status.Of(err) == status.Corrupt && s.doubt != nil {
		s.doubt(index, err)
	}
	return err
}

func (s *checksummedLog) read(index uint64, l *raft.Log) error {
	err := catchCorruption("the metadata log", func() error { return s.LogStore.GetLog(index, l) })
	if err == nil && (l.Index != index || len(l.Extensions) != 4 || binary.BigEndian.Uint32(l.Extensions) != sumOf(l)) {
		err = fmt.Errorf("entry %d of the metadata log %w", index, errEntry)
	}
	l.Extensions = nil
	return err
}

// StoreLog implements raft.LogStore.
func (s *checksummedLog) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. The entries belong to raft, so checksums are added to copies.
// Entries that raft needs for an election are stored even when space is low (disk_space.go).
func (s *checksummedLog) StoreLogs(logs []*raft.Log) error {
	if s.room != nil && slices.ContainsFunc(logs, func(l *raft.Log) bool { return l.Type == raft.LogCommand }) {
		if err := s.room(); err != nil {
			return err
		}
	}
	summed := make([]*raft.Log, len(logs))
	for i, l := range logs {
		c := *l
		c.Extensions = binary.BigEndian.AppendUint32(nil, sumOf(l))
		summed[i] = &c
	}
	return s.LogStore.StoreLogs(summed)
}

// cutPiece is the number of entries deleted per transaction. bbolt runs one write transaction at a
// time, so commits wait for it.
const cutPiece = 512

// DeleteRange implements raft.LogStore. A prefix that a snapshot has replaced is deleted in batches
// from the front, so a crash leaves a log that merely starts later. A suffix is deleted in one
// transaction, because the log must never have a gap.
func (s *checksummedLog) DeleteRange(lo, hi uint64) error {
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	for lo == first && hi-lo >= cutPiece && hi > lo {
		if err := s.LogStore.DeleteRange(lo, lo+cutPiece-1); err != nil {
			return err
		}
		lo += cutPiece
		first = lo
	}
	return s.LogStore.DeleteRange(lo, hi)
}

// IsMonotonic implements raft.MonotonicLogStore, so that a node that installs another node's
// snapshot deletes its old log. Otherwise raft would keep the old entries and continue after the
// snapshot, leaving a gap.
func (*checksummedLog) IsMonotonic() bool { return true }

// check reads every entry. whole is the first index from which the log is intact and contiguous up
// to its end, and bad is the last corrupt entry.
func (s *checksummedLog) check() (whole, bad uint64, err error) {
	err = catchCorruption("the metadata log", func() error {
		first, err := s.FirstIndex()
		if err != nil {
			return err
		}
		last, err := s.LastIndex()
		if err != nil {
			return err
		}
		whole = first
		for i := first; i <= last && i > 0; i++ {
			var l raft.Log
			switch err := s.read(i, &l); {
			case errors.Is(err, errEntry):
				whole, bad = i+1, i
			case errors.Is(err, raft.ErrLogNotFound):
				whole = i + 1
			case err != nil:
				return err
			}
		}
		return nil
	})
	return whole, bad, err
}

// forgetOld deletes stale entries that a crash left behind while another node's snapshot was
// installed: entries before a gap, or a log that ends before the snapshot. Some of them may never
// have been committed.
func (s *checksummedLog) forgetOld(whole, snapshot uint64) error {
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	if last < snapshot {
		whole = last + 1
	}
	if first == 0 || first >= whole {
		return nil
	}
	return s.DeleteRange(first, whole-1)
}

// checksummedVote is raft's stable store for term and vote, with checksums.
type checksummedVote struct{ raft.StableStore }

var _ raft.StableStore = checksummedVote{}

// voteKeys are all keys that raft stores.
var voteKeys = []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand"}

func voteKey(key []byte) []byte { return append([]byte("sealed:"), key...) }

// Set implements raft.StableStore.
func (s checksummedVote) Set(key, val []byte) error {
	k := voteKey(key)
	sum := crc32.Update(crc32.Checksum(k, castagnoli), castagnoli, val)
	return s.StableStore.Set(k, binary.BigEndian.AppendUint32(append([]byte(nil), val...), sum))
}

// Get implements raft.StableStore.
func (s checksummedVote) Get(key []byte) (val []byte, err error) {
	k := voteKey(key)
	err = catchCorruption("the metadata vote", func() error { val, err = s.StableStore.Get(k); return err })
	if err != nil {
		return nil, err
	}
	n := len(val) - 4
	if n < 0 || binary.BigEndian.Uint32(val[n:]) != crc32.Update(crc32.Checksum(k, castagnoli), castagnoli, val[:n]) {
		return nil, status.Errorf(status.Corrupt, "%s of this metadata node has a wrong checksum", key)
	}
	return val[:n:n], nil
}

// SetUint64 implements raft.StableStore.
func (s checksummedVote) SetUint64(key []byte, val uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

// GetUint64 implements raft.StableStore.
func (s checksummedVote) GetUint64(key []byte) (uint64, error) {
	b, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(b) != 8 {
		return 0, status.Errorf(status.Corrupt, "%s of this metadata node has %d bytes instead of 8", key, len(b))
	}
	return binary.BigEndian.Uint64(b), nil
}

// check verifies the stored term and vote.
func (s checksummedVote) check() error {
	for _, key := range voteKeys {
		if _, err := s.Get([]byte(key)); err != nil && err.Error() != raftboltdb.ErrKeyNotFound.Error() {
			return err // raft also recognizes "not found" by its text
		}
	}
	return nil
}
