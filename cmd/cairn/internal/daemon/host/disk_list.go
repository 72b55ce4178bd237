// This file searches and changes the list of a host's disks.

package host

import (
	"encoding/hex"
	"slices"

	"github.com/cairnstore/cairn/chunk/mount"
)

// all returns the disks in the order of the configuration. The result never changes.
func (ds *disks) all() []*hostDisk {
	if list := ds.list.Load(); list != nil {
		return *list
	}
	return nil
}

// replace puts next in the place of old. Without old it appends, and without next it removes.
func (ds *disks) replace(old, next *hostDisk) {
	list := slices.Clone(ds.all())
	if i := slices.Index(list, old); i >= 0 {
		list[i] = next
	} else {
		list = append(list, next)
	}
	if next != nil {
		ds.numbered++
		next.cfg.Number = ds.numbered
	}
	list = slices.DeleteFunc(list, func(d *hostDisk) bool { return d == nil })
	ds.list.Store(&list)
}

// find returns a disk that matches, preferably one in use, or nil.
func (ds *disks) find(match func(*hostDisk) bool) (found *hostDisk) {
	for _, d := range ds.all() {
		if (found == nil || d.inUse) && match(d) {
			found = d
		}
	}
	return found
}

// at returns the disk that a path leads to, or nil.
func (ds *disks) at(path string) *hostDisk {
	return ds.find(func(d *hostDisk) bool { return mount.SameDisk(d.cfg.Path, path) })
}

// of returns the disk that has a store, or from which it is missing, or nil.
func (ds *disks) of(store []byte) *hostDisk {
	return ds.find(func(d *hostDisk) bool {
		if d.found.Content == mount.OneStore {
			return string(d.found.Label.ID[:]) == string(store)
		}
		return len(store) > 0 && ds.inventory.Get(d.cfg.Path).Store == hex.EncodeToString(store)
	})
}
