// This file makes a backup from the files of one node, for when the quorum is lost.

package server

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// replayBatch is the number of log entries that are applied in one transaction.
const replayBatch = 64

// replayDir is where a running node rebuilds its state.
const replayDir = "state.replay"

// BackupDirectory writes a backup of a stopped node's newest snapshot and its whole log. One node cannot
// know which of its last entries were committed, and leaving them out could lose acknowledged commands.
// The node's files do not change: the state is rebuilt in a temporary directory.
func BackupDirectory(dir string, out io.Writer) error {
	var rec record
	b, err := os.ReadFile(filepath.Join(dir, "node.json"))
	if _, noLog := os.Stat(filepath.Join(dir, "raft.db")); err != nil && noLog != nil {
		return status.Errorf(status.Invalid, "%s is not the directory of a metadata node (%w): give the `dir` of its meta.toml", dir, err)
	}
	unusable := status.Errorf(status.Corrupt, "%s/node.json is missing, corrupt or of a later version: use another node's directory", dir)
	damaged := err != nil || json.Unmarshal(b, &rec) != nil || !rec.sound()
	if rec.Format != 0 && rec.Format != formatVersion {
		return unusable
	}
	if damaged {
		rec = record{}
	}
	if _, err := os.Stat(filepath.Join(dir, supersededFile)); err == nil || rec.Removed {
		return status.Errorf(status.Conflict, "the cluster has gone on without %s, after a removal or a restore: use another node's directory, or a backup", dir)
	}
	tmp, err := os.MkdirTemp("", "cairn-meta-")
	if err != nil {
		return err
	}
	r := &replay{dir: dir}
	return r.backUp(out, rec, tmp, func() error {
		err := r.run()
		// Only the record says whether one of several nodes had caught up. A node that is joining may know of one member only, and has not voted.
		if err == nil && damaged && (len(r.at.Configuration.Servers) > 1 || !r.voted) {
			return unusable
		}
		return err
	})
}

// backupOwnLog is BackupDirectory for this node, while it has no leader. Its state would not do: a
// follower applies a command only after the leader has acknowledged it.
func (s *Server) backupOwnLog(out io.Writer) error {
	s.replaying.Lock()
	defer s.replaying.Unlock()
	before := s.node()
	if before.LastTerm == 0 || s.removed.Load() || s.fsm.diverged.Load() {
		return status.Errorf(status.Conflict, "metadata node %s has a leader again, or no usable log: see `cairn meta ls`, and retry", s.cfg.ID)
	}
	if err := s.room(freeReserve + 2*bytesIn(s.dir.file("state"))); err != nil { // Badger crashes on a full disk
		return err
	}
	tmp := s.dir.file(replayDir)
	if err := errors.Join(os.RemoveAll(tmp), os.Mkdir(tmp, 0o700)); err != nil {
		return err
	}
	r := &replay{dir: s.dir.path}
	return r.backUp(out, s.dir.record(), tmp, func() error {
		err := r.load(s.logs)
		if err == nil && (r.at.Index != before.LastIndex || r.at.Term != before.LastTerm) {
			return status.Errorf(status.Conflict, "the log of metadata node %s has changed during the backup: retry", s.cfg.ID)
		}
		return err
	})
}

// bytesIn estimates the size of Badger's tables in a directory.
func bytesIn(dir string) (n uint64) {
	tables, _ := fs.Glob(os.DirFS(dir), "*.sst") // the pattern is valid
	for _, name := range tables {
		if st, err := os.Stat(filepath.Join(dir, name)); err == nil {
			n += uint64(st.Size())
		}
	}
	return n
}

// backUp has load rebuild the state in tmp, writes it to out, and removes tmp.
func (r *replay) backUp(out io.Writer, rec record, tmp string, load func() error) (err error) {
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	if r.fsm, _, err = openFSM(filepath.Join(tmp, "state"), tableBytes(rec.ID), linux.SinceBoot, 0, 0); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.fsm.close()) }()
	r.fsm.secret = make([]byte, 32) // tmp may be less protected than the node's directory, and outlasts a kill
	_, _ = rand.Read(r.fsm.secret)  // it never fails
	if err := r.fsm.wipe(); err != nil {
		return err
	}
	r.fsm.knows, r.fsm.fatal = state.Format, func(err error) { r.tooNew = err }
	if err := catchCorruption("the metadata in "+r.dir, load); err != nil {
		return err
	}
	if r.at.Index < rec.NeedIndex || len(r.at.Configuration.Servers) == 0 {
		return status.Errorf(status.Conflict, "node %s has not received the whole metadata: use another node's directory, or a backup", rec.ID)
	}
	sn, err := r.fsm.snapshot()
	if err != nil {
		return err
	}
	defer sn.Release()
	sn.applied = r.at.Index
	l, _ := readLineage(r.dir) // it only guards against a wrong clock, so its loss must not prevent a rescue
	return sn.writeBackup(out, sn.lastCommand(), r.at.Term, r.members(rec.Members), l)
}

// replay rebuilds the state from a node's snapshot and log.
type replay struct {
	dir    string
	fsm    *fsm
	at     raft.SnapshotMeta // index, term and members of what fsm holds
	voted  bool
	tooNew error
}

func (r *replay) run() (err error) {
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(r.dir, "raft.db"), BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: time.Second}})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return status.Errorf(status.Held, "the metadata node in %s is running: stop it first", r.dir)
	}
	if err != nil {
		return fmt.Errorf("opening the metadata log: %w", err)
	}
	defer func() { err = errors.Join(err, bolt.Close()) }()
	term, _ := checksummedVote{bolt}.GetUint64([]byte("LastVoteTerm")) // a damaged vote counts as none, which matters only if node.json is damaged too
	r.voted = term > 0
	return r.load(&checksummedLog{LogStore: bolt})
}

func (r *replay) load(logs *checksummedLog) error {
	if err := r.loadSnapshot(); err != nil {
		return err
	}
	return errors.Join(r.applyLog(logs), r.tooNew)
}

// loadSnapshot restores the newest snapshot that is intact, if any. The log must continue from there.
func (r *replay) loadSnapshot() error {
	at, data, err := openNewestSnapshot(r.dir)
	if data == nil {
		return err
	}
	r.at = *at
	return errors.Join(r.fsm.Restore(io.NopCloser(data)), data.Close())
}

func (r *replay) applyLog(logs *checksummedLog) error {
	last, err := logs.LastIndex()
	var batch []*raft.Log
	for i := r.at.Index + 1; err == nil && i <= last; i++ {
		l := &raft.Log{}
		if err := logs.read(i, l); err != nil {
			return status.Errorf(status.Corrupt, "cannot read entry %d of the metadata log in %s (%w): use another node's directory, or a backup", i, r.dir, err)
		}
		if r.at.Index, r.at.Term = i, l.Term; l.Type == raft.LogConfiguration {
			r.at.Configuration = raft.DecodeConfiguration(l.Data)
		}
		if batch = append(batch, l); len(batch) == replayBatch || i == last {
			r.fsm.ApplyBatch(batch)
			batch = nil
		}
	}
	return err
}

// members returns the voters. The addresses that the node last knew may be newer than raft's.
func (r *replay) members(known []Peer) (out []Peer) {
	for _, sv := range voters(r.at.Configuration.Servers) {
		p := Peer{ID: string(sv.ID)}
		p.RaftAddr, p.APIAddr = cutAddr(sv.Address)
		if i := slices.IndexFunc(known, func(k Peer) bool { return k.ID == p.ID }); i >= 0 {
			p = known[i]
		}
		out = append(out, p)
	}
	return out
}
