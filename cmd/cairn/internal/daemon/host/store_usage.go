package host

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// usageOf returns a store's usage. The free space of a thin store is limited by the underlying file
// system, whose free space is divided among this host's stores on it.
func (h *Host) usageOf(s *hostStore) *pb.StoreUsage {
	u, m := s.Usage(), s.mark()
	out := &pb.StoreUsage{Store: m.Store, Run: m.Run, Lsn: m.Lsn, CapacityBytes: u.CapacityBytes, UsedBytes: u.UsedBytes, LiveBytes: u.OccupiedBytes, State: u.State,
		Disk: s.disk(), Health: s.driveHealth(), RoomBytes: &u.RoomBytes, RoomBelow: u.NoSpace && !u.Failed, Condition: conditionOf(u)}
	if damaged := s.damaged.Load(); damaged != nil {
		out.DamagedVolumes = *damaged
	}
	out.RawBytes, out.UsableBytes, out.RoomMemory, out.TableFull = u.RawBytes, u.UsableBytes, u.RoomByMemory, u.TableFull
	out.IndexBytes, out.SavedBytes, out.HeldBytes, out.SpareBytes = u.IndexDiskBytes, u.LiveBytes-u.OccupiedBytes, u.HeldBytes, u.SpareBytes
	out.SideFilesError = s.sideFiles.problem(h.timing.sideFiles)
	syncs := s.syncs.report()
	out.SyncUs, out.SyncsIdle = uint64(syncs.usual.Microseconds()), syncs.idle
	switch pace := s.pace(); {
	case u.Failed:
	case pace == paceHung:
		out.State, out.Condition = hungState, pb.StoreUsage_HUNG
	case pace == paceSlow:
		out.SlowIo = true
	default:
		out.Stalled = s.stalled.Load()
	}
	if mine := s.Below(); mine != nil {
		out.FileSystem, out.FileSystemRoomBytes = fileSystemID(mine.FS), mine.Free/100*thinDataPercent
		if left := h.shareOf(mine) + u.SpareBytes; left < u.RoomBytes {
			*out.RoomBytes, out.RoomBelow, out.RoomMemory = left, true, false
		}
	}
	free := *out.RoomBytes
	if out.RoomMemory { // a block that no longer compresses needs no more memory
		open := u.CapacityBytes - u.CapacityBytes/20
		free = open - min(open, u.OccupiedBytes+u.HeldBytes)
	}
	out.MissingBytes = out.SavedBytes - min(out.SavedBytes, free)
	return out
}

// shareOf returns the new data that a file system takes for each of this host's stores on it.
func (h *Host) shareOf(fs *mount.Below) uint64 {
	sharers := uint64(0)
	for _, o := range h.inUse.all() {
		if b := o.Below(); b != nil && b.FS == fs.FS {
			sharers++
		}
	}
	return fs.Free / 100 * thinDataPercent / max(sharers, 1)
}

// thinDataPercent is how much of a file system's free space becomes data. A thin store also allocates a
// sixth more for compaction, and the headers of its records.
const thinDataPercent = 80

var bootID = sync.OnceValues(linux.BootID)

// fileSystemID returns a number that only the stores on one file system of one machine share, or 0.
func fileSystemID(fs unix.Fsid) uint64 {
	boot, err := bootID()
	if err != nil || fs == (unix.Fsid{}) {
		return 0
	}
	sum := sha256.Sum256(fmt.Append(nil, boot, fs))
	return binary.LittleEndian.Uint64(sum[:])
}

// contents returns a random sample of each store's chunks.
func (h *Host) contents() (out []*pb.StoreContents) {
	for _, s := range h.stores {
		out = append(out, s.Contents(rand.Uint64()))
	}
	return out
}

// ratioOf returns a store's compression ratio, from 1 to 3.
func ratioOf(u store.Usage) float64 {
	return max(1, float64(u.LiveBytes)/float64(max(u.OccupiedBytes, 1)))
}

func conditionOf(u store.Usage) pb.StoreUsage_Condition {
	switch {
	case u.Failed:
		return pb.StoreUsage_FAILED
	case u.NoSpace:
		return pb.StoreUsage_NO_SPACE
	}
	return pb.StoreUsage_OK
}

// deviceCounters returns the counters of the store's device, if it has any.
func (s *hostStore) deviceCounters() []*pb.DeviceCounters {
	c, id := s.device.Counters(), s.ID()
	if c == nil {
		return nil
	}
	took := s.Latency()
	c.Store, c.ReadLatency, c.WriteLatency = id[:], latencyBuckets(&took.Reads), latencyBuckets(&took.Writes)
	return []*pb.DeviceCounters{c}
}

// hungUnopened reports the stores that the host cannot open because their disks hang.
func (h *Host) hungUnopened() (out []*pb.StoreUsage) {
	for _, d := range h.disks.all() {
		if u := d.hung.Load(); u != nil && !slices.ContainsFunc(h.inUse.all(), func(s *hostStore) bool { return s.is(u.Store) }) {
			out = append(out, u)
		}
	}
	return out
}
