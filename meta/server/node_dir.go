// This file manages a node's data directory and the record in node.json.

package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// formatVersion is the version of the layout of a node's directory:
//
//	node.json    the record: written first, replaced atomically
//	lock         flock of the running process
//	raft.db      raft's log and vote (raft-boltdb): authoritative, synced
//	snapshots/   the newest few of raft's snapshots
//	state/       Badger: a cache of the two above; may be deleted while the node is stopped
//	refused.json hosts that are refused fencing leases (meta/grantor)
//	lineage.json the restore that the node descends from, if any (lineage.go)
//	superseded   marks that the cluster was restored without this directory
//
// Version 2 added checksums to the log and the vote.
const formatVersion = 2

// record identifies the directory's node, and restricts its votes in elections (see voter).
type record struct {
	Format    int    `json:"format"`
	ID        string `json:"id"`
	Cluster   string `json:"cluster,omitempty"`
	Joined    bool   `json:"joined"`               // raft has been or may be started
	NeedIndex uint64 `json:"need_index,omitempty"` // no voting until the log reaches this index
	AboveTerm uint64 `json:"above_term,omitempty"` // no voting up to this term
	JoinID    string `json:"life,omitempty"`       // the id under which the node was or will be added
	Added     bool   `json:"added,omitempty"`      // a leader has written to it, so its log must exist from now on
	Removed   bool   `json:"removed,omitempty"`    // permanently
	Lost      bool   `json:"lost,omitempty"`       // its data was wiped, so it must never bootstrap a new cluster
	Doubt     string `json:"doubt,omitempty"`      // what to wipe at the next start; see self_repair.go
	Members   []Peer `json:"members,omitempty"`    // all nodes, as last known
	Sum       string `json:"sum,omitempty"`        // crc32c of the rest, 8 hex digits
}

// resyncAdvice is the remedy for a damaged file that the node cannot repair.
const resyncAdvice = "move the directory away so that this node resyncs from the others; a cluster's only node needs " +
	"`cairn meta backup FILE --from-node DIR` and a restore instead"

// nodeDir is the locked directory of one node.
type nodeDir struct {
	path string
	lock *os.File

	mu  sync.Mutex // guards rec once the node runs
	rec record
}

func (d *nodeDir) file(name string) string { return filepath.Join(d.path, name) }

// openDir locks the directory and reads or creates its record.
func openDir(path, id, cluster string) (*nodeDir, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("creating the metadata directory: %w", err)
	}
	d := &nodeDir{path: path}
	lock, err := lockFile(d.file("lock"), "the metadata directory "+path)
	if err != nil {
		return nil, err
	}
	d.lock = lock
	if err := d.load(id, cluster); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return d, nil
}

func (d *nodeDir) load(id, cluster string) error {
	b, err := os.ReadFile(d.file("node.json"))
	if errors.Is(err, fs.ErrNotExist) {
		for _, name := range []string{"raft.db", "snapshots", "state"} {
			if _, err := os.Lstat(d.file(name)); err == nil {
				return status.Errorf(status.Corrupt, "%s holds %s but no node.json: restore that file, or "+resyncAdvice, d.path, name)
			}
		}
		d.rec = record{Format: formatVersion, ID: id, Cluster: cluster}
		return d.save()
	}
	if err != nil {
		return fmt.Errorf("reading the metadata directory: %w", err)
	}
	if err := json.Unmarshal(b, &d.rec); err != nil {
		return status.Errorf(status.Corrupt, "%s is corrupt (%w): restore it, or "+resyncAdvice, d.file("node.json"), err)
	}
	switch {
	case d.rec.Format != formatVersion:
		return status.Errorf(status.Unsupported, "the metadata directory %s has format version %d and this binary supports version %d: use the cairn version that wrote it", d.path, d.rec.Format, formatVersion)
	case !d.rec.sound():
		return status.Errorf(status.Corrupt, "%s is corrupt (checksum mismatch): restore it, or "+resyncAdvice, d.file("node.json"))
	case d.rec.ID != id:
		return status.Errorf(status.Conflict, "the metadata directory %s belongs to node %s, not to %s: use that node's own directory", d.path, d.rec.ID, id)
	case cluster != "" && d.rec.Cluster != "" && d.rec.Cluster != cluster:
		return status.Errorf(status.Conflict, "the metadata directory %s belongs to cluster %s, not to %s: use another directory", d.path, d.rec.Cluster, cluster)
	}
	return nil
}

// sound reports whether the record matches its checksum.
func (r record) sound() bool {
	got, err := r.withSum()
	return err == nil && got.Sum == r.Sum
}

// withSum returns the record with its checksum.
func (r record) withSum() (record, error) {
	r.Sum = ""
	b, err := json.Marshal(r)
	r.Sum = fmt.Sprintf("%08x", crc32.Checksum(b, castagnoli))
	return r, err
}

// save replaces the record atomically and durably.
func (d *nodeDir) save() (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("writing %s: %w", d.file("node.json"), err)
		}
	}()
	if d.rec, err = d.rec.withSum(); err != nil {
		return err
	}
	b, err := json.MarshalIndent(d.rec, "", "  ")
	if err != nil {
		return err
	}
	return linux.Replace(d.file("node.json"), append(b, '\n'))
}

// record returns the current record.
func (d *nodeDir) record() record {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rec
}

// removeUnfinished removes the large temporary files that a crash may have left. It must run before
// the node writes any.
func (d *nodeDir) removeUnfinished() error {
	names, err := fs.Glob(os.DirFS(d.path), "snapshots/*.tmp")
	for _, name := range append(names, "raft.db.new", replayDir, divergedFile+".new", salvagedFile+".new") {
		err = errors.Join(err, os.RemoveAll(d.file(name)))
	}
	if err != nil {
		return fmt.Errorf("removing unfinished metadata files: %w", err)
	}
	return nil
}

func (d *nodeDir) close() error { return unlock(d.lock) }

// lockFile takes an exclusive lock on path. what names the locked resource in the error.
func lockFile(path, what string) (*os.File, error) {
	f, err := linux.LockFile(path)
	if errors.Is(err, status.Held) {
		return nil, status.Errorf(status.Held, "%s is in use by another process: stop it, or use another directory", what)
	}
	return f, err
}

// unlock releases the lock explicitly. Closing the descriptor is not enough, because a forked child
// holds a copy until it calls exec.
func unlock(lock *os.File) error {
	return errors.Join(os.NewSyscallError("flock", linux.Lock(lock, unix.LOCK_UN)), lock.Close())
}
