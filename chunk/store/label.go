package store

import (
	"bytes"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Label says which store a disk holds and which cluster it belongs to.
type Label struct {
	ID          ids.StoreID
	Cluster     string // the cluster's name, which is not unique
	ClusterUUID string // "": not written yet
}

// The cluster's id is kept in block 4, with a copy in block 5. It is not part of the
// superblock, because older programs would drop it when they rewrite that.
//
//	 0        8       16       20        4092  4096
//	+--------+-------+--------+----+-----+-----+
//	|CAIRNCID| store | length | id | 0 … | crc |
//	+--------+-------+--------+----+-----+-----+
//
// Crash points: a copy that is lost or torn leaves the other one, or a store without an
// id. Its own cluster knows that store and writes the id again; any other refuses it.
const (
	uuidMagic = "CAIRNCID"
	uuidBlock = 4

	// LabelBytes is how much of a disk's beginning DecodeLabel needs.
	LabelBytes = (uuidBlock + 2) * blockBytes
)

// DecodeLabel reads the first LabelBytes of a disk. NotFound: they are not those of a
// store; Corrupt: both superblocks are damaged.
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
	l := Label{ID: p.ID, Cluster: p.Cluster}
	for i := uuidBlock; i < uuidBlock+2 && l.ClusterUUID == ""; i++ {
		l.ClusterUUID = decodeUUID(head[i*blockBytes:(i+1)*blockBytes], p.mark())
	}
	return l, nil
}

// ReadLabel is DecodeLabel for an open disk.
func ReadLabel(d disk.Disk) (Label, error) {
	head, err := ReadHead(func(b []byte, off int64) error { return disk.ReadAt(d, b, off) })
	if err != nil {
		return Label{}, err
	}
	return DecodeLabel(head)
}

// ReadHead reads what DecodeLabel needs. Only the superblocks must be readable: a bad sector
// behind them does not keep a store from opening, and counts as a missing copy of the id.
func ReadHead(readAt func(b []byte, off int64) error) ([]byte, error) {
	head := make([]byte, LabelBytes)
	if err := readAt(head[:2*blockBytes], 0); err != nil {
		return nil, status.Errorf(status.IO, "read the superblock: %w", err)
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

// decodeUUID returns "" for a damaged block, and for one that an earlier store left on the disk.
func decodeUUID(b []byte, mark uint64) string {
	n := le.Uint32(b[16:])
	if string(b[:8]) != uuidMagic || le.Uint64(b[8:]) != mark || n > maxCluster || le.Uint32(b[blockBytes-4:]) != wire.Checksum(b[:blockBytes-4]) {
		return ""
	}
	return string(b[20 : 20+n])
}

// SetClusterUUID writes the cluster's id where it is missing, damaged or different. The
// store may be serving. The id becomes durable with the store's next sync: a sync of its
// own could consume an error that the log has to see.
func (s *Store) SetClusterUUID(uuid string) error {
	if uuid == "" || len(uuid) > maxCluster {
		return status.Errorf(status.Invalid, "a cluster id has 1 to %d bytes, not %d", maxCluster, len(uuid))
	}
	s.mu.Lock()
	want := encodeUUID(uuid, s.super.mark())
	s.mu.Unlock()
	found := make([]byte, blockBytes)
	for i := range int64(2) {
		off := (uuidBlock + i) * blockBytes
		if disk.ReadAt(s.disk, found, off) == nil && bytes.Equal(found, want) {
			continue
		}
		if err := disk.WriteAt(s.disk, want, off); err != nil {
			return status.Errorf(status.IO, "write the cluster id to the store: %w", err)
		}
	}
	return nil
}
