// This file defines the key schema of the state, and typed accessors for it.

package state

import (
	"encoding/binary"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/proto/pb"
)

// Tables, identified by the first byte of a key. Numbers are big-endian, so byte order equals
// numeric order. Keys that begin with 0x00 belong to meta/server and are never hashed.
//
//	m name               counters and singletons
//	v id(8)              pb.Volume
//	n name               volume id(8)
//	o origin(8) vol(8)   empty: the volume is a clone of the origin
//	c volume(8) index(4) pb.Chunk
//	u store(16) vol(8)   empty: the store is a member of the volume
//	h name               pb.Host
//	s id(16)             pb.Store
//	k name               pb.VM
//	e seq(8)             pb.Event
//	x session            last use (8), last seq (8), owner
//	X owner 0 session    empty: sessions by owner, for those that have one
//	t time(8) session    empty: sessions by last use
//	r session 0 seq(8)   pb.Result
//	j sha256(32)         pb.JoinToken
//	q name               pb.Tenant
//	w store vol(8) ch(8) empty: an orphaned replica that the store must delete
//	d time(8) id(8)      empty: a Housekeeping deadline of a volume, or of hosts if id is 0
//	y id(8)              empty: a volume that wants more replicas than it has
//	l id(8) …            the number of chunks with the same layout (layout_counts.go)
const (
	tMeta, tVolume, tName, tChunk, tUse, tHost  = 'm', 'v', 'n', 'c', 'u', 'h'
	tStore, tVM, tEvent, tSession, tAge, tReply = 's', 'k', 'e', 'x', 't', 'r'
	tToken, tTenant, tDue, tOrigin, tOrphan     = 'j', 'q', 'd', 'o', 'w'
	tWanting, tOwned                            = 'y', 'X'
)

func key(table byte, parts ...any) []byte {
	k := []byte{table}
	for _, p := range parts {
		switch p := p.(type) {
		case string:
			k = append(k, p...)
		case []byte:
			k = append(k, p...)
		case uint64:
			k = binary.BigEndian.AppendUint64(k, p)
		case uint32:
			k = binary.BigEndian.AppendUint32(k, p)
		default:
			panic(fmt.Sprintf("state: key part of type %T", p))
		}
	}
	return k
}

func u64(b []byte) uint64 {
	if len(b) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}

func put64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// encode marshals a message deterministically, so that every node stores the same bytes.
func encode(m proto.Message) []byte {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("state: encoding %T: %v", m, err)) // only for invalid UTF-8, which is rejected on input
	}
	return b
}

// put writes a message. For a volume it also updates the accounting and the indexes.
func put(kv KV, k []byte, m proto.Message) {
	if t, is := m.(*pb.Tenant); is {
		identifyTenant(kv, t)
	}
	b := encode(m)
	if v, is := m.(*pb.Volume); is && k[0] == tVolume {
		old := VolumeByID(kv, v.Id)
		recount(kv, old, v)
		listWanting(kv, old, v)
		listExports(kv, old, v)
		listRollbacks(kv, old, v)
	}
	kv.Set(k, b)
}

// load reads a message and reports whether it exists. It panics if the value does not decode: that
// is a broken invariant, because the underlying store verifies checksums.
func load(kv KV, k []byte, m proto.Message) bool {
	b := kv.Get(k)
	if b == nil {
		return false
	}
	decode(b, m)
	return true
}

func decode(b []byte, m proto.Message) {
	if err := proto.Unmarshal(b, m); err != nil {
		panic(fmt.Sprintf("state: decoding %T: %v", m, err))
	}
}

// next increments a counter and returns its new value, so ids are never reused.
func next(kv KV, name string) uint64 {
	n := u64(kv.Get(key(tMeta, name))) + 1
	kv.Set(key(tMeta, name), put64(n))
	return n
}

// all decodes the values with a key prefix, starting at from, up to limit of them (0 for no limit).
func all[T any, P interface {
	*T
	proto.Message
}](kv KV, prefix, from []byte, limit int) []P {
	var out []P
	kv.Scan(prefix, from, func(_, v []byte) bool {
		m := P(new(T))
		decode(v, m)
		out = append(out, m)
		return limit <= 0 || len(out) < limit
	})
	return out
}

// one returns the value at k, or nil.
func one[T any, P interface {
	*T
	proto.Message
}](kv KV, k []byte) P {
	m := P(new(T))
	if !load(kv, k, m) {
		return nil
	}
	return m
}

// VolumeByID returns a volume, or nil.
func VolumeByID(kv KV, id uint64) *pb.Volume { return one[pb.Volume](kv, key(tVolume, id)) }

// VolumeByName returns a volume by its name or by "id:N", or nil.
func VolumeByName(kv KV, name string) *pb.Volume {
	var id uint64
	if n, err := fmt.Sscanf(name, "id:%d", &id); n == 1 && err == nil && !ofOtherCluster(kv, name) {
		return VolumeByID(kv, id)
	}
	b := kv.Get(key(tName, name))
	if b == nil {
		return nil
	}
	return VolumeByID(kv, u64(b))
}

// Volumes returns all volumes except deleted ones, ordered by id.
func Volumes(kv KV) []*pb.Volume {
	return volumesThat(kv, func(v *pb.Volume) bool { return v.DeletedUnixNs == 0 })
}

// Chunks returns a volume's chunk map, ordered by index.
func Chunks(kv KV, volume uint64) []*pb.Chunk {
	return all[pb.Chunk](kv, key(tChunk, volume), nil, 0)
}

// ChunksFrom returns up to limit chunks of a volume, at or after an index.
func ChunksFrom(kv KV, volume uint64, first uint32, limit int) []*pb.Chunk {
	return all[pb.Chunk](kv, key(tChunk, volume), key(tChunk, volume, first), limit)
}

// ChunkAt returns the chunk at an index of a volume, or nil.
func ChunkAt(kv KV, volume uint64, index uint32) *pb.Chunk {
	return one[pb.Chunk](kv, key(tChunk, volume, index))
}

// Hosts returns all hosts, ordered by name.
func Hosts(kv KV) []*pb.Host { return all[pb.Host](kv, key(tHost), nil, 0) }

// HostByName returns a host, or nil.
func HostByName(kv KV, name string) *pb.Host { return one[pb.Host](kv, key(tHost, name)) }

// Stores returns all stores, ordered by id.
func Stores(kv KV) []*pb.Store { return all[pb.Store](kv, key(tStore), nil, 0) }

// StoreByID returns a store by its 16-byte id, or nil.
func StoreByID(kv KV, id []byte) *pb.Store {
	if len(id) != 16 {
		return nil
	}
	return one[pb.Store](kv, key(tStore, id))
}

// VMByName returns a VM, or nil.
func VMByName(kv KV, name string) *pb.VM { return one[pb.VM](kv, key(tVM, name)) }

// VMs returns all VMs, ordered by name.
func VMs(kv KV) []*pb.VM { return all[pb.VM](kv, key(tVM), nil, 0) }

// ClusterID returns the cluster's name, or "" before InitCluster.
func ClusterID(kv KV) string { return string(kv.Get(key(tMeta, "cluster"))) }

// Label returns a host's value for a failure domain label. A host without the label forms a failure
// domain of its own.
func Label(h *pb.Host, domain string) string { return risk.Domain(h, domain) }

// Gone returns those of the given volumes that have been removed. An id that was never allocated
// does not count: either the caller belongs to another cluster or this state is an older copy, and
// in both cases no data may be deleted.
func Gone(kv KV, volumes []uint64) []uint64 {
	given := u64(kv.Get(key(tMeta, "volume")))
	lost := lostIDs(kv)
	var out []uint64
	for _, id := range volumes {
		if id <= given && !lost.has(id) && kv.Get(key(tVolume, id)) == nil {
			out = append(out, id)
		}
	}
	return out
}
