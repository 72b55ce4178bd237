// Package backup stores backups of volumes outside the cluster, in a directory or in S3-compatible
// object storage.
//
// It defines the repository format and the order of writes, and implements creating, verifying,
// restoring and removing backups. A [Repo] is a repository on a [Bucket], and an [Index] describes
// one backup. The package knows nothing about clusters: the caller supplies the changed ranges, a
// reader for the snapshot and a writer for the restored volume.
//
// # Format (docs/dev/formats.md)
//
//	cairn-backup                 the format record
//	data/ab/abcdef…              an object, named by its content: a piece (1 MiB
//	                             of a volume), or a list (the names of a chunk's
//	                             64 pieces, 32 bytes each)
//	volumes/NAME/ID              the index of a complete backup
//	running/NAME/ID              the entry of an incomplete backup, also an index
//	condemned/N                  the objects that a sweep may delete
//	locks/ID                     a lock of a command, or the pin of a restore
//
// An index is a line of JSON followed by a line with its checksum. It references one list for each
// chunk that is not all zeros. In a list, 32 zero bytes stand for a piece of zeros. Each index is
// therefore self-contained, and unchanged data is shared between backups.
//
// Format 1 is unencrypted, and format 2 is the same, encrypted: see encryptedBucket and
// [Conversion]. In both, locks keep backups and removals apart. Format 3, encrypted or not, adds
// compression (object.go), attempts that need no lock (attempt.go), a sweep that runs while backups
// do (sweep.go), documents (document.go) and immutability (immutable.go).
//
// # Crash consistency
//
// Pieces are written before the list that references them, lists before the index, and each object
// is written atomically. An interrupted backup leaves only its entry and unreferenced objects, which
// the next backup reuses. A removal deletes the index first.
package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The formats of repositories. Other versions are rejected.
const (
	Version          = 1 // unencrypted; also the version of every index
	encryptedVersion = 2
	CurrentFormat    = 3 // encrypted or not; the format of new repositories
)

// Sizes of the format.
const (
	PieceBytes  = 1 << 20
	ChunkPieces = 64
	ChunkBytes  = ChunkPieces * PieceBytes
)

const (
	formatName = "cairn-backup"
	sumLine    = "sha256 "
)

// Bucket stores objects. Names are relative and slash-separated.
type Bucket interface {
	// Put creates or replaces an object atomically. The object is durable when Put returns.
	// Put does not keep data.
	Put(ctx context.Context, name string, data []byte) error
	// Get reads an object. It returns a status.NotFound error if the object does not exist.
	Get(ctx context.Context, name string) ([]byte, error)
	// Has reports whether an object exists.
	Has(ctx context.Context, name string) (bool, error)
	// List calls each for every name that starts with prefix.
	List(ctx context.Context, prefix string, each func(name string) error) error
	// Remove deletes an object. A missing object is not an error.
	Remove(ctx context.Context, name string) error
	// String returns the bucket's location for use in messages.
	String() string
}

// Index describes one backup.
type Index struct {
	Version   int               `json:"version"`
	Volume    string            `json:"volume"` // name at the time of the backup
	VolumeID  uint64            `json:"volumeId"`
	ID        string            `json:"id"` // local time of the machine that made the backup
	Snapshot  string            `json:"snapshot"`
	CutUnixNs int64             `json:"cutUnixNs"`      // cluster time; increases with each backup
	Base      string            `json:"base,omitempty"` // base of an incremental backup
	SizeBytes uint64            `json:"sizeBytes"`
	Written   uint64            `json:"writtenBytes"` // size of the new pieces
	Read      uint64            `json:"readBytes"`    // from the volume
	Chunks    map[uint32]string `json:"chunks"`       // chunk index → name of its list
	Done      map[uint32]bool   `json:"done,omitempty"`

	// Earlier releases omit and ignore the remaining fields.
	ClusterUUID string          `json:"clusterId,omitempty"` // the volume's cluster
	Settings    *VolumeSettings `json:"settings,omitempty"`
	Deferred    bool            `json:"deferred,omitempty"` // the user took the snapshot in advance, for a later command to copy
	Restores    uint64          `json:"restores,omitempty"` // of the cluster's metadata, since the volume was created

	Task     uint64   `json:"task,omitempty"`    // of the volume's cluster; 0 for a command that holds the volume's lock
	Attempt  uint64   `json:"attempt,omitempty"` // of the task; Begin chooses it if there is no task
	Policy   string   `json:"policy,omitempty"`
	Sequence uint64   `json:"sequence,omitempty"` // orders the recovery points of a policy
	Tiers    []string `json:"tiers,omitempty"`
	VM       string   `json:"vm,omitempty"`
	Parts    []string `json:"parts,omitempty"`       // the backups that a document describes, as VOLUME@ID
	Rewrite  bool     `json:"rewrite,omitempty"`     // objects are written even if they exist
	Stored   uint64   `json:"storedBytes,omitempty"` // size of the new pieces after compression

	// LockedUntilUnix is the date until which the backup was made immutable. RenewLock may have
	// extended it.
	LockedUntilUnix int64 `json:"lockedUntilUnix,omitempty"`
	// Avoids lists the sweeps that cannot delete any object of the backup.
	Avoids []string `json:"avoids,omitempty"`
	// Left is the work that remains. It is nil in a complete backup, and before Create has run.
	Left *Work `json:"left,omitempty"`

	pinned bool       // by a task
	lists  [][]string // of the first chunks in ascending order, where DataBytes has read them
}

// Work is what an incomplete backup has yet to do.
type Work struct {
	Read Dirty           `json:"read"` // pieces to read from the snapshot
	Lock map[uint32]bool `json:"lock"` // chunks whose objects may not be locked until the backup's date
	// SafeUntilUnix is a date until which all objects of the backup are locked already.
	SafeUntilUnix int64 `json:"safeUntilUnix,omitempty"`
}

// TaskID identifies a task among those of all clusters.
type TaskID struct {
	Cluster string `json:"clusterId"`
	ID      uint64 `json:"id"`
}

// VolumeSettings are the settings that a volume had when it was backed up.
type VolumeSettings struct {
	Replicas uint32            `json:"replicas"`
	Domain   string            `json:"domain"`
	Tenant   string            `json:"tenant,omitempty"`
	Thick    bool              `json:"thick,omitempty"`
	Key      string            `json:"encryptedWith,omitempty"` // name of the key that wrapped its keys
	Tags     map[string]string `json:"tags,omitempty"`
	QoS      VolumeQoS         `json:"qos,omitzero"`
}

// VolumeQoS are a volume's limits and reservations. Zero means none.
type VolumeQoS struct {
	MaxIOPS      uint64 `json:"iopsMax,omitempty"`
	MinIOPS      uint64 `json:"iopsMin,omitempty"`
	MaxBandwidth uint64 `json:"bytesPerSecondMax,omitempty"`
	MinBandwidth uint64 `json:"bytesPerSecondMin,omitempty"`
	BurstMs      uint32 `json:"burstMs,omitempty"`
}

// Name returns VOLUME@ID.
func (x *Index) Name() string { return ids.SnapshotName(x.Volume, x.ID) }

// Created returns the time at which the backup's snapshot was taken.
func (x *Index) Created() time.Time { return time.Unix(0, x.CutUnixNs).UTC() }

// Repo is a backup repository in a bucket.
type Repo struct {
	limit *copier.Limit
	b     Bucket
	rec   record    // as it was when the repository was opened
	lost  bool      // the repository was opened without its record
	known bool      // OpenKnown has checked its ID
	asOf  time.Time // of a view that AsOf returned
	sim   *simulation
}

// simulation replaces the clock and the random names, and runs all work on the caller's goroutine,
// so that a test is deterministic.
type simulation struct {
	now    func() time.Time
	random func() string
}

func (r *Repo) now() time.Time {
	if r.sim != nil {
		return r.sim.now()
	}
	return time.Now()
}

// randomName returns at least 26 characters from A-Z and 2-7.
func (r *Repo) randomName() string {
	if r.sim != nil {
		return r.sim.random()
	}
	return rand.Text()
}

// nameOf returns the content-derived name of an object. In an encrypted repository, computing it
// requires the key.
func (r *Repo) nameOf(data []byte) string {
	if s, ok := r.b.(*encryptedBucket); ok {
		return hex.EncodeToString(mac(s.pieces, data))
	}
	return plainName(data)
}

func plainName(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

func objectPath(name string) string { return dataDir + name[:2] + "/" + name }

// putJSON writes a line of JSON and a line with its checksum. A date other than 0 locks the file.
func (r *Repo) putJSON(ctx context.Context, path string, v any, lockUntil int64) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	raw = append(raw, '\n')
	return r.write(ctx, path, append(raw, sumLine+r.nameOf(raw)+"\n"...), lockUntil)
}

func (r *Repo) decodeJSON(path string, raw []byte, v any) error {
	body, sum, ok := bytes.Cut(raw, []byte("\n"))
	if !ok || string(sum) != sumLine+r.nameOf(raw[:len(body)+1])+"\n" || json.Unmarshal(body, v) != nil {
		return status.Errorf(status.Corrupt, "%s/%s is damaged: checksum mismatch", r.b, path)
	}
	return nil
}

// putIndex writes x as an entry, or as a complete backup.
func (r *Repo) putIndex(ctx context.Context, state fileState, x *Index) error {
	until := x.LockedUntilUnix
	if state != stateComplete {
		until = 0
	}
	return r.putJSON(ctx, x.file(state).path(), x, until)
}

func (r *Repo) getIndex(ctx context.Context, path string) (x *Index, err error) {
	err = r.read(ctx, path, func(raw []byte) (err error) {
		x, err = r.decodeIndex(path, raw)
		return err
	})
	return x, err
}

func (r *Repo) decodeIndex(path string, raw []byte) (*Index, error) {
	x := &Index{}
	if err := r.decodeJSON(path, raw, x); err != nil {
		return nil, err
	}
	if x.Version != Version {
		return nil, status.Errorf(status.Unsupported, "%s/%s has format version %d; this cairn supports %d", r.b, path, x.Version, Version)
	}
	return x, nil
}

// list reads the names of a chunk's pieces. A piece of zeros has the name "".
func (r *Repo) list(ctx context.Context, x *Index, chunk uint32) ([]string, error) {
	names := make([]string, ChunkPieces)
	if x == nil || x.Chunks[chunk] == "" {
		return names, nil
	}
	raw, err := r.object(ctx, x.Chunks[chunk], nil)
	if err != nil {
		return nil, err
	}
	if len(raw) != ChunkPieces*sha256.Size {
		return nil, status.Errorf(status.Corrupt, "%s/%s is not a valid list of pieces", r.b, objectPath(x.Chunks[chunk]))
	}
	for i := range names {
		if p := raw[i*sha256.Size : (i+1)*sha256.Size]; !bytes.Equal(p, make([]byte, sha256.Size)) {
			names[i] = hex.EncodeToString(p)
		}
	}
	return names, nil
}

// putList writes the list of a chunk's pieces and returns its name, or "" if all pieces are zeros.
func (w *objectWriter) putList(ctx context.Context, names []string) (string, error) {
	raw := make([]byte, ChunkPieces*sha256.Size)
	for i, n := range names {
		if n != "" {
			if _, err := hex.Decode(raw[i*sha256.Size:], []byte(n)); err != nil {
				return "", fmt.Errorf("invalid object name %q: %w", n, err)
			}
		}
	}
	if bytes.Equal(raw, make([]byte, len(raw))) {
		return "", nil
	}
	name, _, err := w.put(ctx, raw)
	return name, err
}
