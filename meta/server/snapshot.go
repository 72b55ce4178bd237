package server

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// This file writes snapshots of the whole state, for raft and for backups.

// A snapshot consists of the magic (8) and the applied index (8); then pairs of key length (4,
// never 0), value length (4), key and value; then 0 (4), the pair count (8) and the state hash (8).
// The pairs are sorted by key, except for a few at the end of a restored snapshot.
const snapMagic = "cairnms1"

type snapshot struct {
	*readSnapshot
	applied, hash uint64
}

// Snapshot implements raft.FSM. It opens a point-in-time view that is read later.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if f.diverged.Load() {
		return nil, errDiverged
	}
	return f.snapshot()
}

func (f *fsm) snapshot() (*snapshot, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	m, err := f.openReadSnapshot()
	if err != nil {
		return nil, err
	}
	return &snapshot{readSnapshot: m, applied: f.applied, hash: f.hash}, nil
}

// Release implements raft.FSMSnapshot.
func (s *snapshot) Release() { s.close() }

// Persist implements raft.FSMSnapshot.
func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	if err := s.write(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// The snapshot writer pauses after each piece for as long as the piece took, because commits need
// the same CPUs and disk. Its output is also synced piece by piece (checksummedSink); otherwise the
// next commit would wait for all of it.
const (
	snapPiece   = 256 << 10 // bytes between two pauses
	snapRestMax = 100 * time.Millisecond
)

type pacer struct {
	bytes int
	since time.Time
}

func (r *pacer) after(n int) {
	if r.bytes += n; r.bytes < snapPiece {
		return
	}
	time.Sleep(min(time.Since(r.since), snapRestMax))
	r.bytes, r.since = 0, time.Now()
}

// write encodes the snapshot. It aborts if the state is about to be replaced or closed.
func (s *snapshot) write(out io.Writer) error {
	s.f.swap.RLock()
	defer s.f.swap.RUnlock()
	if s.f.db != s.db {
		return status.Errorf(status.Conflict, "the metadata state was replaced before its snapshot was written")
	}
	w := bufio.NewWriterSize(out, snapPiece)
	var sum, count uint64
	pace := pacer{since: time.Now()}
	_, err := w.Write(binary.BigEndian.AppendUint64([]byte(snapMagic), s.applied))
	scanned := each(s.kv.txn, nil, nil, func(k, v []byte) bool {
		if s.f.ending.Load() > 0 {
			err = status.Errorf(status.Shutdown, "the metadata state was closed or replaced before its snapshot was written")
		}
		if err == nil {
			err = writePair(w, k, v)
		}
		sum += state.HashPair(k, v)
		count++
		pace.after(8 + len(k) + len(v))
		return err == nil
	})
	if err = errors.Join(err, scanned); err != nil {
		return err
	}
	if sum != s.hash {
		return fmt.Errorf("state hash mismatch (%x from a scan, %x from incremental updates): no snapshot was taken", sum, s.hash)
	}
	return writeTail(w, count, sum)
}

func writePair(w *bufio.Writer, k, v []byte) error {
	h := binary.BigEndian.AppendUint32(w.AvailableBuffer(), uint32(len(k)))
	_, err := w.Write(binary.BigEndian.AppendUint32(h, uint32(len(v))))
	for _, b := range [][]byte{k, v} {
		if err == nil {
			_, err = w.Write(b)
		}
	}
	return err
}

func writeTail(w *bufio.Writer, count, sum uint64) error {
	tail := binary.BigEndian.AppendUint64(make([]byte, 4), count)
	if _, err := w.Write(binary.BigEndian.AppendUint64(tail, sum)); err != nil {
		return err
	}
	return w.Flush()
}
