// This file reads a disk's store ID and cluster name, and reads and writes its cluster ID.

package store

import (
	"bytes"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Label identifies the store on a disk and the cluster that it belongs to.
type Label struct {
	ID          ids.StoreID
	Cluster     string // the cluster's name, which is not unique
	ClusterUUID string // "" if not written yet
	OldFormat   bool   // opening it needs Config.Migrate
}

// The cluster ID is stored in block 4, with a copy in block 5. It is not part of the superblock,
// because older releases would drop it when they rewrite the superblock.
//
//	 0        8       16       20        4092  4096
//	+--------+-------+--------+----+-----+-----+
//	|CAIRNCID| store | length | id | 0 … | crc |
//	+--------+-------+--------+----+-----+-----+
//
// Crash consistency: a lost or torn copy leaves the other one, or a store without a cluster ID. Its
// own cluster recognises such a store and rewrites the ID. Any other cluster rejects it.
const (
	uuidMagic = "CAIRNCID"
	uuidBlock = 4

	// LabelBytes is the number of bytes at the start of a disk that DecodeLabel needs.
	LabelBytes = (uuidBlock + 2) * blockBytes
)

// DecodeLabel parses the first LabelBytes of a disk. It returns NotFound if they do not belong to a
// store, and Corrupt if both superblocks are damaged.
func DecodeLabel(head []byte) (Label, error) {
	p, err := decodeSuper(head[:blockBytes])
	if err != nil {
		q, err2 := decodeSuper(head[blockBytes : 2*blockBytes])
		if status.Of(err2) == status.NotFound {
			return Label{}, err
		} else if err2 != nil {
			return Label{}, err2
		}
		p = q
	}
	l := Label{ID: p.ID, Cluster: p.Cluster, OldFormat: p.old()}
	for i := uuidBlock; i < uuidBlock+2 && l.ClusterUUID == ""; i++ {
		l.ClusterUUID = decodeUUID(head[i*blockBytes:(i+1)*blockBytes], p.mark())
	}
	return l, nil
}

// ReadLabel is DecodeLabel for an open disk.
func ReadLabel(d disk.Disk) (Label, error) {
	head, err := ReadHead(readerOf(d))
	if err != nil {
		return Label{}, err
	}
	return DecodeLabel(head)
}

func readerOf(d disk.Disk) func(b []byte, off int64) error {
	return func(b []byte, off int64) error { return disk.ReadAt(d, b, off) }
}

// readSupers reads both superblocks into b. One that is unreadable is left zero if the other one is
// intact. Otherwise the result is an error, because the disk may well hold a store.
func readSupers(b []byte, readAt func(b []byte, off int64) error) error {
	var failed error
	intact := false
	for off := int64(0); off < 2*blockBytes; off += blockBytes {
		block := b[off : off+blockBytes]
		if err := readAt(block, off); err != nil {
			failed = err
			clear(block)
		} else if _, err := decodeSuper(block); err == nil {
			intact = true
		}
	}
	if failed != nil && !intact {
		return status.Errorf(status.IO, "read the superblock: %w", failed)
	}
	return nil
}

// ReadHead reads the input of DecodeLabel. Only one superblock must be readable. A bad sector
// after them counts as a missing copy of the cluster ID and does not prevent the store from
// opening.
func ReadHead(readAt func(b []byte, off int64) error) ([]byte, error) {
	head := make([]byte, LabelBytes)
	if err := readSupers(head, readAt); err != nil {
		return nil, err
	}
	for off := int64(uuidBlock * blockBytes); off < LabelBytes; off += blockBytes {
		if b := head[off : off+blockBytes]; readAt(b, off) != nil {
			clear(b)
		}
	}
	return head, nil
}

func encodeUUID(uuid string, mark uint64) []byte {
	b := make([]byte, blockBytes)
	copy(b, uuidMagic)
	le.PutUint64(b[8:], mark)
	le.PutUint32(b[16:], uint32(len(uuid)))
	copy(b[20:], uuid)
	le.PutUint32(b[blockBytes-4:], wire.Checksum(b[:blockBytes-4]))
	return b
}

// decodeUUID returns "" for a damaged block, and for one left on the disk by an earlier store.
func decodeUUID(b []byte, mark uint64) string {
	n := le.Uint32(b[16:])
	if string(b[:8]) != uuidMagic || le.Uint64(b[8:]) != mark || n > maxCluster || le.Uint32(b[blockBytes-4:]) != wire.Checksum(b[:blockBytes-4]) {
		return ""
	}
	return string(b[20 : 20+n])
}

// keepBlock writes a block before the log, unless it has that content.
func (s *Store) keepBlock(block int64, want []byte) error {
	found := make([]byte, blockBytes)
	if disk.ReadAt(s.disk, found, block*blockBytes) == nil && bytes.Equal(found, want) {
		return nil
	}
	return disk.WriteAt(s.disk, want, block*blockBytes)
}

// SetClusterUUID writes each copy of the cluster ID that is missing, damaged or different. The
// store may be serving. The ID becomes durable with the store's next sync, because a separate sync
// could consume an error that the log must see.
func (s *Store) SetClusterUUID(uuid string) error {
	if uuid == "" || len(uuid) > maxCluster {
		return status.Errorf(status.Invalid, "a cluster id has 1 to %d bytes, not %d", maxCluster, len(uuid))
	}
	s.mu.Lock()
	want := encodeUUID(uuid, s.super.mark())
	s.mu.Unlock()
	for i := range int64(2) {
		if err := s.keepBlock(uuidBlock+i, want); err != nil {
			return status.Errorf(status.IO, "write the cluster id to the store: %w", err)
		}
	}
	return nil
}
