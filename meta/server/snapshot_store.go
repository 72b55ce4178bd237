package server

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// checksummedSnaps is raft's snapshot store with a checksum over each snapshot's metadata. List
// omits snapshots whose metadata is corrupt. Their contents are covered by raft's own checksum and
// by the trailing state hash.
type checksummedSnaps struct {
	*raft.FileSnapshotStore
	dir  string       // holds the snapshots
	room func() error // fails if there is no space for a snapshot

	withheld func() bool // reports that no snapshot may be opened; may be nil
}

var _ raft.SnapshotStore = (*checksummedSnaps)(nil)

func (s *checksummedSnaps) sum(id string) (string, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, id, "meta.json"))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%08x", crc32.Checksum(b, castagnoli)), nil
}

// sound verifies a snapshot's metadata against its checksum. A missing checksum file is accepted: a
// crash came between the two writes, and the snapshot is as raft left it. An empty file is accepted
// too, because older releases did not sync it.
func (s *checksummedSnaps) sound(id string) error {
	want, err := os.ReadFile(filepath.Join(s.dir, id, "sum"))
	if errors.Is(err, os.ErrNotExist) || err == nil && len(want) == 0 {
		return nil
	}
	if err != nil {
		return err
	}
	got, err := s.sum(id)
	if err != nil {
		return err
	}
	if got != string(want) {
		return status.Errorf(status.Corrupt, "meta.json of metadata snapshot %s has a wrong checksum", id)
	}
	return nil
}

// List implements raft.SnapshotStore.
func (s *checksummedSnaps) List() ([]*raft.SnapshotMeta, error) {
	all, err := s.FileSnapshotStore.List()
	return slices.DeleteFunc(all, func(m *raft.SnapshotMeta) bool { return s.sound(m.ID) != nil }), err
}

// checkListed fails if List omits a snapshot only because its metadata cannot be read.
func (s *checksummedSnaps) checkListed() error {
	dirs, err := os.ReadDir(s.dir)
	for _, d := range dirs {
		if _, err := s.sum(d.Name()); d.IsDir() && mayBeIntact(err) {
			return s.errUnreadable(d.Name(), err)
		}
	}
	return err
}

func (s *checksummedSnaps) errUnreadable(id string, cause error) error {
	return status.Errorf(status.IO, "cannot read the metadata snapshot %s, which may be intact (%w): remove the cause, or move that snapshot away to do without it",
		filepath.Join(s.dir, id), cause)
}

// Open implements raft.SnapshotStore.
func (s *checksummedSnaps) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.withheld != nil && s.withheld() {
		return nil, nil, errDiverged
	}
	if err := s.sound(id); err != nil {
		return nil, nil, err
	}
	return s.FileSnapshotStore.Open(id)
}

// openNewestSnapshot opens the newest intact snapshot in a node's directory. Without one, data is nil.
func openNewestSnapshot(dir string) (at *raft.SnapshotMeta, data io.ReadCloser, err error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, raftLogger(slog.Default()))
	if err != nil {
		return nil, nil, fmt.Errorf("opening the metadata snapshots in %s (if it is read-only, copy it first): %w", dir, err)
	}
	snaps := &checksummedSnaps{FileSnapshotStore: files, dir: filepath.Join(dir, "snapshots")}
	all, err := snaps.List()
	for _, m := range all {
		if at, data, err := snaps.Open(m.ID); err == nil {
			return at, data, nil
		}
	}
	return nil, nil, err
}

// snapshotReach returns the index of the last command in the newest intact snapshot, or 0. That can be later
// than raft's index of the snapshot, because the state is ahead of raft while a node replays its log.
func snapshotReach(dir string) (uint64, error) {
	_, data, err := openNewestSnapshot(dir)
	if data == nil {
		return 0, err
	}
	applied, err := readApplied(data)
	return applied, errors.Join(err, data.Close())
}

// Create implements raft.SnapshotStore.
func (s *checksummedSnaps) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, ci uint64, t raft.Transport) (raft.SnapshotSink, error) {
	if err := s.room(); err != nil {
		return nil, err
	}
	sink, err := s.FileSnapshotStore.Create(v, index, term, c, ci, t)
	if err != nil {
		return nil, err
	}
	data, err := os.OpenFile(filepath.Join(s.unfinished(sink), "state.bin"), os.O_RDWR, 0)
	if err != nil {
		return nil, errors.Join(err, sink.Cancel(), os.RemoveAll(s.unfinished(sink)))
	}
	return &checksummedSink{SnapshotSink: sink, s: s, data: data}, nil
}

// unfinished returns the directory of a snapshot that is being written. Raft renames it when the
// snapshot is complete, and may leave it behind if a write fails.
func (s *checksummedSnaps) unfinished(sink raft.SnapshotSink) string {
	return filepath.Join(s.dir, sink.ID()+".tmp")
}

// syncPiece is the most unsynced snapshot data. A commit's sync on the same file system may have to
// wait for it.
const syncPiece = 4 << 20

type checksummedSink struct {
	raft.SnapshotSink
	s     *checksummedSnaps
	data  *os.File // second descriptor of raft's file, for syncing
	bytes int      // since the last sync
	ended bool     // raft closes a sink twice
}

// Write implements io.Writer.
func (k *checksummedSink) Write(b []byte) (int, error) {
	n, err := k.SnapshotSink.Write(b)
	if k.bytes += n; k.bytes >= syncPiece && err == nil {
		k.bytes = 0
		err = k.data.Sync()
	}
	return n, err
}

// Cancel implements raft.SnapshotSink.
func (k *checksummedSink) Cancel() error {
	if k.ended {
		return nil
	}
	k.ended = true
	return errors.Join(k.SnapshotSink.Cancel(), k.data.Close(), os.RemoveAll(k.s.unfinished(k)))
}

// Close implements io.Closer. It completes the snapshot and then writes its checksum.
func (k *checksummedSink) Close() error {
	if k.ended {
		return nil
	}
	k.ended = true
	if err := errors.Join(k.SnapshotSink.Close(), k.data.Close()); err != nil {
		return errors.Join(err, os.RemoveAll(k.s.unfinished(k)))
	}
	sum, err := k.s.sum(k.ID())
	if errors.Is(err, os.ErrNotExist) {
		return nil // raft has already removed it, because newer snapshots exist
	}
	if err != nil {
		return err
	}
	return linux.Replace(filepath.Join(k.s.dir, k.ID(), "sum"), []byte(sum))
}

// createSnapshotAt begins a snapshot that raft did not ask for. index must be committed, and not
// before the newest snapshot. The term and the members come from that snapshot and the log, in
// which commands before index may be corrupt.
func (s *Server) createSnapshotAt(index uint64) (raft.SnapshotSink, error) {
	newest, err := s.newestSnapshot()
	if err != nil {
		return nil, err
	}
	var at raft.SnapshotMeta
	if newest != nil {
		at = *newest
	}
	if at.Index > index {
		return nil, status.Errorf(status.Conflict, "a snapshot after command %d already exists", index)
	}
	for i := at.Index + 1; i <= index; i++ {
		var l raft.Log
		switch err := s.logs.read(i, &l); {
		case err != nil && (i == index || l.Index != i || l.Type != raft.LogCommand): // it may have been a membership change
			return nil, status.Errorf(status.Corrupt, "a snapshot needs entry %d of the metadata log: %v", i, err)
		case l.Type == raft.LogConfiguration:
			at.Configuration, at.ConfigurationIndex = raft.DecodeConfiguration(l.Data), i
		}
		at.Term = l.Term
	}
	if len(at.Configuration.Servers) == 0 {
		return nil, status.Errorf(status.Corrupt, "the metadata log lists no members up to entry %d", index)
	}
	_, encode := raft.NewInmemTransport("") // used only to encode the peers in a legacy field
	return s.snaps.Create(raft.SnapshotVersionMax, index, at.Term, at.Configuration, at.ConfigurationIndex, encode)
}
