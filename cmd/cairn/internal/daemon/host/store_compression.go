// This file tells the stores what they may compress, and how much space they must leave to thick volumes.

package host

import (
	"maps"
	"sync/atomic"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// compressionOrders is what the last heartbeat's reply said.
type compressionOrders struct {
	on     bool
	shares []*pb.ThickShare
}

// storeCompression is what a store is told about compression. The store forgets it when it is closed.
type storeCompression struct {
	volumes map[ids.VolumeID]bool // these two belong to volumeRecords.keep
	changed bool

	published atomic.Pointer[map[ids.VolumeID]bool] // a copy of volumes

	told      *map[ids.VolumeID]bool // these belong to stepStore
	held      uint64
	roomBelow *uint64
}

// note records whether a volume may be compressed.
func (c *storeCompression) note(v *pb.Volume) {
	id, may := ids.VolumeID(v.Id), state.Compressible(v)
	if was, known := c.volumes[id]; known && was == may {
		return
	}
	if c.volumes == nil {
		c.volumes = map[ids.VolumeID]bool{}
	}
	c.volumes[id], c.changed = may, true
}

// publish hands the changes to stepStore, without the volumes that have left the store.
func (c *storeCompression) publish(known map[ids.VolumeID]bool) {
	if c.changed {
		maps.DeleteFunc(c.volumes, func(id ids.VolumeID, _ bool) bool { return !known[id] })
		c.published.Store(new(maps.Clone(c.volumes)))
		c.changed = false
	}
}

// steerCompression passes changes on to a store.
func (h *Host) steerCompression(s *hostStore) {
	c, orders := &s.compression, h.compression.Load()
	if orders == nil {
		return
	}
	switch volumes := c.published.Load(); {
	case orders.on && volumes != c.told:
		s.Compress(*volumes)
		c.told = volumes
	case !orders.on && c.told != nil:
		s.Compress(nil)
		c.told = nil
	}
	var held uint64
	for _, share := range orders.shares {
		if s.is(share.Store) {
			held = unwritten(share, s.Volumes())
		}
	}
	if held != c.held {
		s.HoldBack(held)
		c.held = held
	}
	if below := s.Below(); below != nil {
		if room := h.shareOf(below); c.roomBelow == nil || room != *c.roomBelow {
			s.SetRoomBelow(room)
			c.roomBelow = &room
		}
	}
}

// unwritten returns the part of a store's share that thick volumes have yet to write.
func unwritten(share *pb.ThickShare, stored map[ids.VolumeID]uint64) uint64 {
	bytes := share.UnplacedBytes
	for id, placed := range share.PlacedBytes {
		bytes += placed - min(placed, stored[ids.VolumeID(id)])
	}
	return bytes
}
