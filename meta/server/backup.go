package server

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file writes, verifies and restores metadata backups. A backup is a single file:
//
//	magic "cairnmb1" (8), header length (4), header (JSON), crc32c of the
//	header (4), then a snapshot in raft's format, which ends with its own hash
//
// This is version 1 of the format.
const backupMagic = "cairnmb1"

// BackupHeader describes a backup.
type BackupHeader struct {
	Cluster string    `json:"cluster"`
	Time    time.Time `json:"time"`
	Index   uint64    `json:"index"`  // of the last command in it
	Term    uint64    `json:"term"`   // of the leader that made it
	Hash    string    `json:"hash"`   // of the state
	Format  int       `json:"format"` // state version

	ClusterUUID string `json:"clusterId,omitempty"` // from state version 7 on

	Members []Peer `json:"members,omitempty"` // the voting nodes; older versions wrote none

	RestoredUnixNs int64 `json:"restoredUnixNs,omitempty"` // when the cluster started after its last restore, if it had one

	Era        uint64 `json:"era,omitempty"` // these two are the pb.Moment of the state, from state version 9 on
	EraClockNs int64  `json:"eraClockNs,omitempty"`

	// Includes has the hashes of earlier backups whose states this one continues. An index and a term do not
	// show that, because nodes whose directories were reverted reach them again with other commands.
	Includes []string `json:"includes,omitempty"`
}

// maxIncluded is the limit of BackupHeader.Includes.
const maxIncluded = 256

// servedBackups remembers the backups that this process has made as the leader. Their commands were committed, so
// each later state of the process continues them.
type servedBackups struct {
	mu     sync.Mutex
	hashes []string // oldest first; replaced, never changed
}

func (b *servedBackups) list() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.hashes
}

func (b *servedBackups) add(hash string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.hashes = slices.Concat(b.hashes[max(0, len(b.hashes)+1-maxIncluded):], []string{hash})
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const backupPiece = 256 << 10

// backupWriter sends everything written to it as backup pieces.
type backupWriter struct {
	send func(*pb.BackupPiece) error
}

// Write implements io.Writer.
func (p backupWriter) Write(b []byte) (int, error) {
	return len(b), p.send(&pb.BackupPiece{Data: bytes.Clone(b)})
}

// Backup implements pb.MetaServer.
func (s *Server) Backup(req *pb.BackupRequest, out pb.Meta_BackupServer) error {
	err := s.mayBackUp(out.Context(), req.GetTask())
	if err == nil {
		err = s.backup(req, out)
	}
	if err != nil {
		return out.Send(&pb.BackupPiece{Status: uint32(status.Of(err)), Detail: err.Error(), Leader: s.leaderAPI()})
	}
	return nil
}

func (s *Server) backup(req *pb.BackupRequest, out pb.Meta_BackupServer) error {
	leave, err := s.backups.Take(keyring.CallOwner(out.Context()), share.Limit{What: "metadata backups in progress", Total: maxBackups})
	if err != nil {
		return err
	}
	defer leave()
	if req.WithoutQuorum {
		return s.backupOwnLog(backupWriter{out.Send})
	}
	t, err := s.lead()
	if err != nil {
		return err
	}
	earlier := s.served.list() // before the snapshot, which must be the newer state
	snap, err := s.fsm.Snapshot()
	if err != nil {
		return err
	}
	defer snap.Release()
	if err := s.verifyTerm(t); err != nil {
		return err
	}
	sn := snap.(*snapshot)
	h := sn.header(time.Now(), t.number, s.peersOf(voters(s.servers())), s.lineage.Load())
	h.Includes = earlier
	s.served.add(h.Hash)
	return sn.writeWith(backupWriter{out.Send}, h)
}

func (s *Server) writeBackup(out io.Writer, sn *snapshot, term uint64) error {
	return sn.writeBackup(out, time.Now(), term, s.peersOf(voters(s.servers())), s.lineage.Load())
}

func (s *snapshot) writeBackup(out io.Writer, at time.Time, term uint64, members []Peer, l *lineage) error {
	return s.writeWith(out, s.header(at, term, members, l))
}

func (s *snapshot) header(at time.Time, term uint64, members []Peer, l *lineage) BackupHeader {
	now := state.Now(s.kv)
	return BackupHeader{Era: now.GetEra(), EraClockNs: now.GetClockNs(), Time: at.UTC(), Index: s.applied, Term: term, Hash: fmt.Sprintf("%016x", s.hash), Format: int(state.FormatOf(s.kv)),
		Cluster: state.ClusterID(s.kv), ClusterUUID: state.ClusterUUID(s.kv), Members: members, RestoredUnixNs: l.proto().GetStartedUnixNs()}
}

func (s *snapshot) writeWith(out io.Writer, h BackupHeader) error {
	w := bufio.NewWriterSize(out, backupPiece)
	if err := writeHeader(w, h); err != nil {
		return err
	}
	if err := s.write(w); err != nil {
		return err
	}
	return w.Flush()
}

// lastCommand returns the time of the last command. Only a leader knows that its state is newer than that.
func (s *snapshot) lastCommand() time.Time { return time.Unix(0, state.Clock(s.kv)+state.Offset(s.kv)) }

func writeHeader(w io.Writer, h BackupHeader) error {
	j, err := json.Marshal(h)
	if err != nil {
		return err
	}
	b := binary.BigEndian.AppendUint32([]byte(backupMagic), uint32(len(j)))
	b = binary.BigEndian.AppendUint32(append(b, j...), crc32.Checksum(j, castagnoli))
	_, err = w.Write(b)
	return err
}

func damaged(err error) error {
	if _, unreadable := errors.AsType[*os.PathError](err); unreadable {
		return status.Errorf(status.IO, "the backup cannot be read (%w): try again, or use another copy", err)
	}
	return status.Errorf(status.Corrupt, "the backup is corrupt or truncated (%w): use another copy", err)
}

func readHeader(r io.Reader) (h BackupHeader, err error) {
	var head [12]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return h, damaged(err)
	}
	n := binary.BigEndian.Uint32(head[8:])
	for magic, with := range map[string]string{"\x1f\x8b": "gunzip", "\x28\xb5\x2f\xfd": "unzstd", "\xfd7zXZ": "unxz", "BZh": "bunzip2"} {
		if strings.HasPrefix(string(head[:]), magic) {
			return h, status.Errorf(status.Unsupported, "the backup is compressed: decompress it with %s first", with)
		}
	}
	if string(head[:8]) != backupMagic || n > 1<<16 {
		return h, status.Errorf(status.Unsupported, "this file is not a metadata backup, or has an unsupported format version")
	}
	b := make([]byte, n+4)
	if _, err := io.ReadFull(r, b); err != nil {
		return h, damaged(err)
	}
	if binary.BigEndian.Uint32(b[n:]) != crc32.Checksum(b[:n], castagnoli) {
		return h, damaged(errors.New("header checksum mismatch"))
	}
	if err := json.Unmarshal(b[:n], &h); err != nil {
		return h, damaged(err)
	}
	if h.Format > int(state.Format) {
		return h, status.Errorf(status.Unsupported, "the backup has state version %d and this binary supports only %d: use the cairn version that made it, or a newer one", h.Format, state.Format)
	}
	return h, nil
}

// IsBackup reports whether a file that starts with these bytes is a backup, intact or not.
func IsBackup(start []byte) bool { return bytes.HasPrefix(start, []byte(backupMagic)) }

// CheckBackup reads and verifies a whole backup, and returns its header.
func CheckBackup(r io.Reader) (BackupHeader, error) {
	br := bufio.NewReaderSize(r, 1<<20)
	h, err := readHeader(br)
	if err != nil {
		return h, err
	}
	applied, sum, err := readPairs(br, func(_, _ []byte) error { return nil })
	if err != nil {
		return h, damaged(err)
	}
	if got := fmt.Sprintf("%016x", sum); got != h.Hash || applied != h.Index {
		return h, damaged(fmt.Errorf("its state has the hash %s, not %s", got, h.Hash))
	}
	if _, err := br.ReadByte(); !errors.Is(err, io.EOF) {
		return h, damaged(cmp.Or(err, errors.New("unexpected data after its end")))
	}
	return h, nil
}

// Restore creates a node's directory from a backup. Every member restores the same file, so all
// start with the same state, as if each had just taken it as a snapshot. The state is adjusted so
// that no id allocated since the backup is allocated again (state.Restorer). The returned header
// lists the members of the restored cluster (restore_members.go).
//
// Crash safety: the directory's record is written last. Without it the node refuses to start, and
// the restore must be repeated into an empty directory.
func Restore(cfg Config, file string) (h BackupHeader, err error) {
	if entries, err := os.ReadDir(cfg.Dir); err == nil && len(entries) > 0 {
		return h, status.Errorf(status.Exists, "%s is not empty: restore the backup into a new directory", cfg.Dir)
	}
	f, err := os.Open(file)
	if err != nil {
		return h, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if h, err = CheckBackup(f); err != nil {
		return h, err
	}
	if cfg.Cluster != "" && h.Cluster != "" && cfg.Cluster != h.Cluster {
		return h, status.Errorf(status.Conflict, "the backup is of cluster %s, but the configuration is for cluster %s: use a matching backup", h.Cluster, cfg.Cluster)
	}
	if err := cfg.checkBackupCluster(h); err != nil {
		return h, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return h, err
	}
	members, err := restoredMembers(cfg, h, f)
	if err != nil {
		return h, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return h, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return h, err
	}
	lineage := restoredLineage(h, members)
	h.Members = members
	if err := restoreRaft(cfg, h, f); err != nil {
		return h, err
	}
	d := &nodeDir{path: cfg.Dir, rec: restoredRecord(cfg, members)}
	if err := d.saveLineage(lineage); err != nil {
		return h, err
	}
	return h, d.save()
}

// restoreRaft writes the snapshot and the term into an empty directory.
func restoreRaft(cfg Config, h BackupHeader, f io.Reader) (err error) {
	br := bufio.NewReaderSize(f, 1<<20)
	if _, err := readHeader(br); err != nil {
		return err
	}
	bolt, err := raftboltdb.NewBoltStore(filepath.Join(cfg.Dir, "raft.db"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bolt.Close()) }()
	if err := (checksummedVote{bolt}).SetUint64([]byte("CurrentTerm"), h.Term); err != nil {
		return err
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(cfg.Dir, snapshotsKept, raftLogger(cfg.Log))
	if err != nil {
		return err
	}
	var c raft.Configuration
	for _, p := range h.Members {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(p.ID), Address: uniqueAddr(c.Servers, p)})
	}
	_, encode := raft.NewInmemTransport("") // used only to encode the peers in a legacy field
	sink, err := snaps.Create(raft.SnapshotVersionMax, h.Index, h.Term, c, h.Index, encode)
	if err != nil {
		return err
	}
	if err := rewrite(sink, br, h); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// rewrite copies the state, converting each pair with state.Restorer.
func rewrite(out io.Writer, in io.Reader, h BackupHeader) error {
	w := bufio.NewWriterSize(out, 1<<20)
	var sum, count uint64
	if _, err := w.Write(binary.BigEndian.AppendUint64([]byte(snapMagic), h.Index)); err != nil {
		return err
	}
	var writeErr error // not the backup's fault
	pair := func(k, v []byte) error {
		sum += state.HashPair(k, v)
		count++
		writeErr = writePair(w, k, v)
		return writeErr
	}
	re := state.Restorer{MadeUnixNs: h.Time.UnixNano()}
	if _, _, err := readPairs(in, func(k, v []byte) error {
		if k, v = re.Pair(k, v); k == nil {
			return nil
		}
		return pair(k, v)
	}); err != nil {
		return cmp.Or(writeErr, damaged(err))
	}
	for _, m := range re.Marks() {
		if err := pair(m[0], m[1]); err != nil {
			return err
		}
	}
	return writeTail(w, count, sum)
}
