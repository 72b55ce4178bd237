// This file defines the model: the expected contents and settings of volumes, snapshots and
// backups.

package lifecycle

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"slices"
)

// Guests use two windows of each chunk, so that all they can have written is quick to read.
const (
	blockBytes   = 4096
	chunkBytes   = 64 << 20
	windowBlocks = 16
	windowBytes  = windowBlocks * blockBytes
	secondWindow = 40 << 20 // beyond the end of a volume of 96 MiB, in a chunk that this volume has
)

// windows returns the offsets of the windows in a volume of this size.
func windows(size int64) (offsets []int64) {
	for chunk := int64(0); chunk < size; chunk += chunkBytes {
		for _, at := range []int64{chunk, chunk + secondWindow} {
			if at+windowBytes <= size {
				offsets = append(offsets, at)
			}
		}
	}
	return offsets
}

// A stamp numbers a write within its round. 0 stands for zeros.
type stamp uint64

// noiseBytes says, by stamp, how many random bytes follow the first 16 of a block. The last two kinds do not compress.
var noiseBytes = [...]int{0, 1000, 2000, 3200, 3800, blockBytes - 16}

// blockOf returns the bytes that a write puts into the block at an offset.
func blockOf(s stamp, offset int64) []byte {
	if s == 0 {
		return make([]byte, blockBytes)
	}
	unit := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(s)), uint64(offset))
	block := bytes.Repeat(unit, blockBytes/len(unit))
	_, _ = rand.NewChaCha8([32]byte(block)).Read(block[len(unit):][:noiseBytes[s%stamp(len(noiseBytes))]]) // it never fails
	return block
}

// stampOf is the reverse of blockOf; false if no write has put these bytes there.
func stampOf(block []byte, offset int64) (stamp, bool) {
	s := stamp(binary.BigEndian.Uint64(block))
	return s, bytes.Equal(block, blockOf(s, offset))
}

// isGuestBlock reports whether one of a round's writes has produced a block that is not zero.
func (r *round) isGuestBlock(block []byte) bool {
	s := stamp(binary.BigEndian.Uint64(block))
	return s > 0 && s <= r.stamps && bytes.Equal(block, blockOf(s, int64(binary.BigEndian.Uint64(block[8:]))))
}

// contents has the values that each block may hold, by offset. A missing block holds zeros.
// There are several after a write that overlapped a snapshot, and a read settles them. The
// slices are never changed in place.
type contents map[int64][]stamp

func (c contents) at(offset int64) []stamp {
	if s, ok := c[offset]; ok {
		return s
	}
	return []stamp{0}
}

// allow adds to the values that a block may hold.
func (c contents) allow(offset int64, more ...stamp) {
	all := slices.Concat(c.at(offset), more)
	slices.Sort(all)
	c[offset] = slices.Compact(all)
}

// upTo returns a copy of the blocks before an offset.
func (c contents) upTo(size int64) contents {
	out := contents{}
	for offset, s := range c {
		if offset < size {
			out[offset] = s
		}
	}
	return out
}

// An image is what a volume, a snapshot or a backup shows.
type image struct {
	size     int64
	contents contents
}

func (i image) copy() image { return image{i.size, i.contents.upTo(i.size)} }

// hasDataFrom reports whether a block from an offset on is certainly not zero.
func (i image) hasDataFrom(from int64) bool {
	for offset, stamps := range i.contents {
		if offset >= from && offset < i.size && !slices.Contains(stamps, 0) {
			return true
		}
	}
	return false
}

// volume is what the model expects of a volume.
type volume struct {
	image
	name       string // the current one; the model finds it by its first
	deleted    bool
	shrunkFrom int64 // > 0: a shrink can be undone, and contents has the blocks beyond the end
	replicas   int
	keys       []string // the key that wraps its own is one of these; "": it is unencrypted
	tenant     string
	tag        string
	iops       int
	snapshots  map[string]snapshot

	uncompressed bool // it has opted out of compression
}

type snapshot struct {
	image
	keys []string
}

// A backup holds one of its images.
type backup struct {
	name string // VOLUME@ID
	image
	of         volume // for its settings
	registered bool   // it is in the registered repository
}

// A vm is stopped. It is never changed in place.
type vm struct {
	name      string
	disks     []string
	deleted   bool
	snapshots []string // all that were taken; the disks have those that are left
}

// model is what the cluster and the repository of backups must hold.
type model struct {
	volumes map[string]*volume
	backups map[string]backup

	vm           *vm
	vmBackup     []backup // the disks of the latest backup of a VM
	vmBackupName string
}

func newModel() *model { return &model{volumes: map[string]*volume{}, backups: map[string]backup{}} }

// with returns a copy of the model after some changes.
func (m *model) with(effects ...effect) *model {
	out := &model{volumes: map[string]*volume{}, backups: maps.Clone(m.backups), vm: m.vm, vmBackup: m.vmBackup, vmBackupName: m.vmBackupName}
	for id, v := range m.volumes {
		c := *v
		c.contents, c.snapshots = maps.Clone(v.contents), map[string]snapshot{}
		for name, s := range v.snapshots {
			c.snapshots[name] = snapshot{s.copy(), s.keys}
		}
		out.volumes[id] = &c
	}
	for _, e := range effects {
		if e != nil {
			e(out)
		}
	}
	return out
}

// withLate returns a copy of the model after e and an abandoned command. A late removal comes last,
// because e may need that volume.
func (m *model) withLate(late, e effect) *model {
	out := m.with(late)
	if len(out.volumes) < len(m.volumes) {
		return m.with(e, late)
	}
	return out.with(e)
}

// add makes a new volume.
func (m *model) add(name string, from image, replicas int, keys ...string) *volume {
	v := &volume{image: from.copy(), name: name, replicas: replicas, keys: keys, snapshots: map[string]snapshot{}}
	m.volumes[name] = v
	return v
}

// restore makes a volume from a backup.
func (m *model) restore(b backup, name string, replicas int, keys []string) {
	v := m.add(name, b.image, replicas, keys...)
	v.tenant, v.tag, v.iops, v.uncompressed = b.of.tenant, b.of.tag, b.of.iops, b.of.uncompressed
}

// An effect is what a command changes.
type effect func(*model)

// onVolume is an effect on one volume, if that exists.
func onVolume(id string, change func(*volume)) effect {
	return func(m *model) {
		if v := m.volumes[id]; v != nil {
			change(v)
		}
	}
}

// union returns the strings of all lists, once each.
func union(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
