// This file limits the space of thin stores to what their file systems have.

package health

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// fileSystem is what lies under a thin store.
type fileSystem struct {
	id   uint64 // 0: the store is not thin, or its host does not tell
	room uint64 // for the new data of all its stores
}

func fileSystemOf(u *pb.StoreUsage) fileSystem {
	return fileSystem{u.GetFileSystem(), u.GetFileSystemRoomBytes()}
}

// withinFileSystems returns a copy of hosts in which no byte of a file system is promised twice, not even by
// hosts that run on one machine. What a store does not need of its equal share goes to the others.
func withinFileSystems(hosts []Host) []Host {
	hosts = slices.Clone(hosts)
	sharers := map[uint64][]*Store{}
	for i := range hosts {
		hosts[i].Stores = slices.Clone(hosts[i].Stores)
		for j := range hosts[i].Stores {
			s := &hosts[i].Stores[j]
			if s.Room == nil || !s.takesData() {
				continue
			}
			if s.below {
				s.limitTo(*s.Room)
			}
			if s.fs.id != 0 {
				sharers[s.fs.id] = append(sharers[s.fs.id], s)
			}
		}
	}
	for _, stores := range sharers {
		slices.SortStableFunc(stores, func(a, b *Store) int { return cmp.Compare(a.unallocated(), b.unallocated()) })
		left := slices.MinFunc(stores, func(a, b *Store) int { return cmp.Compare(a.fs.room, b.fs.room) }).fs.room
		for i, s := range stores {
			if share := left / uint64(len(stores)-i); share < s.unallocated() {
				s.limitTo(share + s.spare)
			}
			left -= s.unallocated()
		}
	}
	return hosts
}

// unallocated returns the part of a thin store's room that must come from its file system.
func (s *Store) unallocated() uint64 { return *s.Room - min(*s.Room, s.spare) }

// Unbacked returns the part of the stores' capacity for which their file systems have no space.
func Unbacked(hosts []Host) (bytes uint64) {
	for _, h := range withinFileSystems(hosts) {
		for _, s := range h.Stores {
			if s.lacking > 0 {
				bytes += s.Capacity - min(s.Capacity, s.Used+*s.Room)
			}
		}
	}
	return bytes
}

// limitTo leaves the store this much space beyond its data.
func (s *Store) limitTo(room uint64) {
	s.Room, s.lacking = &room, s.lacking+s.usableBytes()-min(s.usableBytes(), s.occupied()+room)
}
