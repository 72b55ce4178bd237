// This file implements the old-copy fault, which restores a store from an earlier disk image.

package sim

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	maxImages       = 4
	markEvery       = 2 * time.Second // interval of store marks in heartbeats; short enough that a short run has some
	checkpointBytes = 512 << 10
)

// readCache returns a small cache in every seventh seed. Stores then read past their disk's.
func (w *world) readCache() *blockcache.Cache {
	if w.cfg.Seed%7 != 5 {
		return nil
	}
	c, err := blockcache.New(64 << 10)
	if err != nil {
		w.violate("sim", "%v", err)
	}
	return c
}

// image is an earlier state of a store's disk.
type image struct {
	mem *disk.Mem
	run uint64
	lsn uint64 // log position written at that time
}

// reportMarks sends the store's part of a heartbeat and has the leader save the marks. It
// occasionally takes an image of the host.
func (n *node) reportMarks() {
	if n.w.healing != nil { // the heartbeats have the marks
		return
	}
	if l := n.w.meta.leader; l != nil && n.w.now-n.markedAt >= markEvery && !n.w.gates[n.index].vms.cut() {
		n.markedAt = n.w.now
		n.w.meta.renew(&pb.RenewRequest{Host: n.host}, func(*pb.RenewReply) {
			if err := l.SaveMarks(l.now()); err != nil {
				n.w.violate("sim", "cannot save store marks: %v", err)
			}
		})
	}
	if n.w.shape.rot || !n.w.chance(15) || n.indexState.damaged {
		return
	}
	if len(n.images) == maxImages {
		i := n.w.rng.IntN(maxImages)
		n.images = slices.Delete(n.images, i, i+1)
	}
	n.images = append(n.images, image{n.disk.mem.Crash(0, 100), n.store.Runs().Last, n.store.Position().Written})
}

func (n *node) usage() *pb.StoreUsage {
	u, m := n.store.Usage(), n.mark()
	condition := pb.StoreUsage_OK
	if u.Failed {
		condition = pb.StoreUsage_FAILED
	} else if u.NoSpace {
		condition = pb.StoreUsage_NO_SPACE
	}
	return &pb.StoreUsage{Store: m.Store, Run: m.Run, Lsn: m.Lsn, Condition: condition,
		CapacityBytes: u.CapacityBytes, UsedBytes: u.UsedBytes, LiveBytes: u.OccupiedBytes, RoomBytes: &u.RoomBytes, State: u.State}
}

func (n *node) mark() *pb.StoreMark {
	return &pb.StoreMark{Store: n.id[:], Run: n.store.Runs().Last, Lsn: n.store.Position().Durable}
}

// marked reports whether the metadata knows that the store has advanced past an image. If not,
// writes between the last mark and a kill could be lost undetected.
func (n *node) marked(im *image) bool {
	m := state.MarkOf(n.w.meta.kv, n.id[:])
	return m != nil && (m.Run != im.run || m.Lsn > im.lsn)
}

// imageOf returns the image that a fault selects, or nil.
func (n *node) imageOf(f Fault) *image {
	if len(n.images) == 0 {
		return nil
	}
	return &n.images[int(f.Arg>>8)%len(n.images)]
}

// restore stops the process, cleanly or not, and restores the host from an image. It opens the
// store a few times before the metadata learns of the restore, and finally calls then.
func (n *node) restore(f Fault, then func()) {
	im := *n.imageOf(f)
	back := func() {
		n.w.note(n.name, "restored", func() string { return "restored from an earlier image" }, im.lsn)
		n.stop(99)
		n.disk.mem = im.mem.Crash(0, 100)
		n.boot += int(f.Arg >> 16 & 1)
		n.indexState = indexState{}
		clear(n.forgot)
		for range f.Arg >> 20 & 3 {
			if _, err := n.open(); err != nil {
				n.w.violate("P3", "cannot open %s from an image: %v", n.name, err)
				return
			}
			n.stop(100)
		}
		n.restored, n.gone, n.lostAt, n.darkSince = true, true, n.w.tick(), n.w.now
		n.w.powerLost()
		then()
	}
	if !f.clean() {
		back()
		return
	}
	n.disk.drain()
	n.now(n.store.Close)
	m := n.mark()
	n.stop(100)
	n.restoring = true
	n.w.meta.agent(n.host).do(&pb.Command{Op: &pb.Command_MarkStores{MarkStores: &pb.MarkStores{Marks: []*pb.StoreMark{m}}}}, func(*pb.Result, error) {
		n.restoring = false
		back()
	})
}

// clean reports whether the host is shut down cleanly before the restore.
func (f Fault) clean() bool { return f.Arg%2 == 0 }
