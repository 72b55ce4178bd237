package host

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file holds this host's open stores and drives their background work.

// stepEvery is the interval of a store's background work, unless it is idle.
const stepEvery = 100 * time.Millisecond

// hostStore is an open store with its storage class.
type hostStore struct {
	*mount.Store
	class string // fast or slow; "" means fast

	damaged atomic.Pointer[[]uint64] // ids of volumes with unreadable blocks; nil before the first check

	earlierSums uint64    // checksum errors before it was opened again to rebuild its index
	told        scrubNews // these two belong to reportDamage
	toldSums    uint64

	visitors  sync.RWMutex // read-locked by Host.stores; locked permanently when the store is closed
	growing   turn
	stepping  sync.Once // starts stepStore
	sideFiles sideFiles
	atPath    storePath
	records   storeRecords

	compression storeCompression

	file     *disk.File
	syncs    syncHistory
	looks    lateLooks    // belongs to watchDelays
	lastPace atomic.Int32 // a diskPace
	stalled  atomic.Bool  // see lateLooks.stalled

	device    drive.Device                     // that holds it
	drives    []drive.Drive                    // as found when it was opened
	health    atomic.Pointer[[]*pb.DiskHealth] // one for each drive
	checked   time.Time                        // when watchDrives last started smartctl
	checking  atomic.Bool                      // smartctl is running
	described atomic.Uint64                    // the capacity that the metadata knows; 0 if it does not know the disk
}

// is reports whether the store has an id.
func (s *hostStore) is(id []byte) bool {
	own := s.ID()
	return string(own[:]) == string(id)
}

// storeList holds the stores that are in use.
type storeList struct {
	mu   sync.Mutex
	list []*hostStore // guarded by mu
}

func (l *storeList) add(s *hostStore) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = append(l.list, s)
}

func (l *storeList) remove(s *hostStore) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = slices.DeleteFunc(slices.Clone(l.list), func(o *hostStore) bool { return o == s })
}

func (l *storeList) all() []*hostStore {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.list
}

// stores iterates over the stores that are in use. A store is not closed during its turn.
func (h *Host) stores(yield func(int, *hostStore) bool) {
	for i, s := range h.inUse.all() {
		if !s.visitors.TryRLock() {
			continue
		}
		more := yield(i, s)
		if s.visitors.RUnlock(); !more {
			return
		}
	}
}

// localStore returns a store of this host, or nil if it is not in use here.
func (h *Host) localStore(id ids.StoreID) client.Submitter {
	for _, s := range h.stores {
		if s.ID() == id {
			return s
		}
	}
	return nil
}

// closeStores closes every store that is open, in use or not, all at once. It leaves behind those whose
// disks hang, which is like a crash for them. Their disks stay locked until the kernel has ended this
// process. Everything else is released, so that the next process can start before that.
func (h *Host) closeStores() (err error) {
	h.disks.endSteps()
	select {
	case h.disks.turn <- struct{}{}: // never released, so that nothing is opened afterwards
	case <-time.After(h.timing.close):
		return status.Errorf(status.Unavailable, "the stores were not closed, because a command is still waiting for a disk: check the kernel log; the next start recovers them")
	}
	all := h.disks.all()
	stores := make([]*hostStore, len(all))
	for i, d := range all {
		stores[i] = d.store
		h.beginDrop(d)
	}
	for i, d := range all {
		err = errors.Join(err, h.awaitDrop(d))
		if d.closing != nil {
			h.inUse.remove(stores[i]) // it has no final position
		}
	}
	return err
}

// stepStore drives a store's background work, such as compaction, and records its position. It returns when
// the store or the host closes.
func (h *Host) stepStore(ctx context.Context, s *hostStore) {
	start := time.Now()
	for every := stepEvery; linux.Sleep(ctx, linux.UntilNext(every)) == nil && s.visitors.TryRLock(); {
		if h.allowsOwnIndex() {
			h.records.notice(s)
		}
		if h.hasEras() {
			s.ExcludeOldReleases()
		}
		h.steerCompression(s)
		s.Advance(time.Since(start))
		h.recordStore(s)
		if every = stepEvery; s.Rests(time.Since(start)) {
			every = volume.RestingTick
		}
		s.visitors.RUnlock()
	}
}
