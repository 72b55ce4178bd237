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
//	data/…                       packs, or in formats 1 to 3 single pieces and lists
//	volumes/NAME/ID              the index of a complete backup
//	running/NAME/ID              the entry of an incomplete backup, also an index
//	damaged/NAME/ID              the mark of a damaged backup
//	receipts/NAME/ID@ORDER       the proof that a backup should exist
//	deleted/TAG                  the record that a backup's packs may be freed
//	inventory                    the backups from before there were receipts
//	outlines/NAME                a cache of the indexes without their chunks
//	families/FAMILY/ID-NAME      a note that a volume has a common origin with others
//	retired/…                    notes that volumes or VMs were deleted or demoted
//	locks/ID                     a lock of a command, or the pin of a restore
//
// An index is a line of JSON followed by a line with its checksum. It references one list for each
// chunk that is not all zeros, and the list has the hashes of the chunk's pieces. Each index is
// therefore self-contained, and unchanged data is shared between backups.
//
// Backups are written in format 4, which keeps pieces of 64 KiB in packs (pack*.go). It has compression
// (object.go), attempts that need no lock (attempt.go), a sweep that runs while backups do (sweep.go),
// documents (document.go), immutability (immutable.go) and encryption (encryptedBucket and [Conversion]).
//
// Formats 1 to 3 have a loose object for each MiB, named by its content. Their backups are read, locked and
// deleted (legacy*.go), also in a repository that has been upgraded. No new one is made.
//
// # Crash consistency
//
// Pieces and lists are written before the index or the entry that references them, and each file is
// written atomically. An interrupted backup leaves only its entry and its data, which the next backup
// reuses. A removal deletes the index before any data.
package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The formats of repositories. Other versions are rejected.
const (
	Version          = 1 // unencrypted; also the version of the indexes of formats 1 to 3
	encryptedVersion = 2
	attemptFormat    = 3 // this and later ones are encrypted or not
	packedFormat     = 4
	CurrentFormat    = packedFormat // the only one that takes backups

	packedIndexVersion = 2
)

// The units in which volumes are read. Format 4 divides each of these pieces further.
const (
	PieceBytes  = 1 << 20
	ChunkPieces = 64
	ChunkBytes  = ChunkPieces * PieceBytes
)

const (
	formatName = "cairn-backup"
	sumLine    = "sha256 "

	compressJSONFrom = 16 << 10 // in format 4, a larger file is a zstd frame
	maxJSONBytes     = 8 << 30
	zstdMagic        = "\x28\xb5\x2f\xfd"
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

// Index describes one backup. A new field needs a new outlineVersion.
type Index struct {
	Version   int               `json:"version"`
	Volume    string            `json:"volume"` // name at the time of the backup
	VolumeID  uint64            `json:"volumeId"`
	ID        string            `json:"id"` // local time of the machine that made the backup
	Snapshot  string            `json:"snapshot"`
	CutUnixNs int64             `json:"cutUnixNs"`      // cluster time
	Base      string            `json:"base,omitempty"` // base of an incremental backup
	SizeBytes uint64            `json:"sizeBytes"`
	Written   uint64            `json:"writtenBytes"` // size of the new pieces
	Read      uint64            `json:"readBytes"`    // from the volume
	Chunks    map[uint32]string `json:"chunks"`       // chunk index → name or location of its list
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
	Rewrite  bool     `json:"rewrite,omitempty"`     // it shares no data with other backups
	Stored   uint64   `json:"storedBytes,omitempty"` // size of the new pieces after compression

	// Order sorts the backups of one name, whatever the clocks said; see Follow. It is 0 for as long as
	// release 1.2.0 may delete the backup, because that would leave its receipt behind.
	Order int64 `json:"order,omitempty"`

	// Lineage is empty for the disks of a VM, whose manifest has it.
	Lineage Lineage `json:"lineage,omitzero"`

	// Continues is set if the volume or VM was restored from a backup with the same name, cluster and tenant. It is
	// the subject of that backup, or the one that it continues in turn.
	Continues *Subject `json:"continues,omitempty"`

	// LockedUntilUnix is the date until which the backup was made immutable. RenewLock may have
	// extended it.
	LockedUntilUnix int64 `json:"lockedUntilUnix,omitempty"`
	// Left is the work that remains. It is nil in a complete backup, and before Create has run.
	Left *Work `json:"left,omitempty"`

	// Similar names a backup, as VOLUME@ID, whose pieces are reused where they are equal. It counts only if
	// there is no base.
	Similar string `json:"-"`
	// Damage says why a complete backup cannot be restored in full. It is empty unless damage was found.
	Damage string `json:"-"`

	outlined bool               // it comes from an outline, and lacks its chunks
	wrong    bool               // its damage is of a kind that checksums do not show
	pinned   bool               // by a task
	lists    map[uint32][]piece // those that DataBytes has read
}

// Work is what an incomplete backup has yet to do.
type Work struct {
	Read Dirty           `json:"read"` // pieces to read from the snapshot
	Lock map[uint32]bool `json:"lock"` // chunks whose objects may not be locked until the backup's date
	// SafeUntilUnix is a date until which all objects of the backup are locked already.
	SafeUntilUnix int64 `json:"safeUntilUnix,omitempty"`
	// From names the complete backup whose data this one shares.
	From string `json:"from,omitempty"`
	// Repairing says that the backup has started over because of damage, so that its own mark is outdated.
	Repairing bool `json:"repairing,omitempty"`
	// Unconfirmed says that the packs may have been deleted before this entry named them.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
}

// TaskID identifies a task among those of all clusters.
type TaskID struct {
	Cluster string `json:"clusterId"`
	ID      uint64 `json:"id"`
}

// VolumeSettings are the settings that a volume had when it was backed up.
type VolumeSettings struct {
	_ struct{} `doc:"a volume's settings at the time of a backup"`

	Replicas uint32            `json:"replicas" doc:"number of replicas"`
	Domain   string            `json:"domain" doc:"its failure domain"`
	Tenant   string            `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Thick    bool              `json:"thick,omitempty" doc:"whether space is reserved for the whole volume"`
	Key      string            `json:"encryptedWith,omitempty" doc:"name of the key that wraps the volume's keys; absent if it is not encrypted"`
	Tags     map[string]string `json:"tags,omitempty" doc:"tags, as names and values"`
	QoS      VolumeQoS         `json:"qos,omitzero" doc:"limits and reservations of I/O"`

	Uncompressed bool `json:"uncompressed,omitempty" doc:"whether the volume has opted out of compression"`
}

// VolumeQoS are a volume's limits and reservations. Zero means none.
type VolumeQoS struct {
	_ struct{} `doc:"the limits and reservations of a volume at the time of a backup"`

	MaxIOPS      uint64 `json:"iopsMax,omitempty" doc:"IOPS limit of a volume; 0 for none"`
	MinIOPS      uint64 `json:"iopsMin,omitempty" doc:"IOPS reservation; 0 for none"`
	MaxBandwidth uint64 `json:"bytesPerSecondMax,omitempty" doc:"throughput limit of a volume; 0 for none"`
	MinBandwidth uint64 `json:"bytesPerSecondMin,omitempty" doc:"throughput reservation; 0 for none"`
	BurstMs      uint32 `json:"burstMs,omitempty" doc:"time for which I/O may burst above the limit"`
}

// Name returns VOLUME@ID.
func (x *Index) Name() string { return ids.SnapshotName(x.Volume, x.ID) }

// Tenant returns the name of the tenant whose volume or VM was backed up, or "".
func (x *Index) Tenant() string {
	if x.Settings == nil {
		return ""
	}
	return x.Settings.Tenant
}

// Created returns the time at which the backup's snapshot was taken.
func (x *Index) Created() time.Time { return time.Unix(0, x.CutUnixNs).UTC() }

// Repo is a backup repository in a bucket.
type Repo struct {
	limits []*copier.Limit
	b      Bucket
	rec    record    // as it was when the repository was opened
	lost   bool      // the repository was opened without its record
	known  bool      // OpenKnown has checked its ID
	asOf   time.Time // of a view that AsOf returned
	sim    *simulation

	readOnly bool
	outlines map[indexFile]*Index // of the view in scanOutlines

	unwritten *sync.Map // the marks that the storage has refused, by backup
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
	raw = append(raw, sumLine+r.nameOf(raw)+"\n"...)
	size := int64(len(raw))
	if r.Format() == packedFormat && size > compressJSONFrom {
		if raw = compressor().EncodeAll(raw, nil); size > maxJSONBytes || len(raw) > maxIndexBytes-maxPieceOverhead {
			return status.Errorf(status.TooBig, "the index %s would have %s, which is too large to be read: back the volume up with --full, or divide it", path, ids.FormatSize(uint64(size)))
		}
	}
	return r.write(ctx, path, raw, lockUntil)
}

func (r *Repo) decodeJSON(path string, raw []byte, v any) error {
	if bytes.HasPrefix(raw, []byte(zstdMagic)) {
		raw, _ = indexDecompressor().DecodeAll(raw, nil) // the checksum shows a failure
	}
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
	if err := r.checkIndex(path, x); err != nil {
		return nil, err
	}
	return x, nil
}

func (r *Repo) checkIndex(path string, x *Index) error {
	if x.Version != Version && !x.packed() {
		return status.Errorf(status.Unsupported, "%s/%s has format version %d; this cairn supports up to %d", r.b, path, x.Version, packedIndexVersion)
	}
	for c := range x.Chunks {
		if list := x.list(c); len(list.name) != 2*sha256.Size || x.packed() && !list.fitsPack() {
			return status.Errorf(status.Corrupt, "%s/%s is damaged: chunk %d has no valid list", r.b, path, c)
		}
	}
	return nil
}
