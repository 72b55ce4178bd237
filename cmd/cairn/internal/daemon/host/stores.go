package host

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file holds this host's open stores and drives their background work.

// stepEvery is the interval of the stores' background work, unless all stores are idle.
const stepEvery = 100 * time.Millisecond

// hostStore is an open store with its storage class.
type hostStore struct {
	*mount.Store
	class string // fast or slow; "" means fast

	damaged atomic.Pointer[[]uint64] // ids of volumes with unreadable blocks; nil before the first check

	visitors sync.RWMutex // read-locked by Host.stores; locked permanently when the store is released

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

// closeStores closes every store that is open, in use or not.
func (h *Host) closeStores() (err error) {
	h.disks.turn <- struct{}{} // never released, so that nothing is opened afterwards
	for _, d := range h.disks.all() {
		if d.store != nil {
			err = errors.Join(err, d.store.Close())
		}
	}
	// An older release takes a store for an older copy unless its side files match its position.
	if h.disks.numbered > len(h.disks.all()) {
		for i, d := range h.disks.all() {
			if d.store != nil {
				err = errors.Join(err, mount.Renumber(h.cfg.Dir, d.store.ID(), i+1))
			}
		}
	}
	return err
}

// stepStores drives the stores' background work and records their positions.
func (h *Host) stepStores(ctx context.Context) {
	start := time.Now()
	for every := stepEvery; linux.Sleep(ctx, linux.UntilNext(every)) == nil; {
		every = volume.RestingTick
		for _, s := range h.stores {
			if err := s.Step(time.Since(start)); err != nil {
				h.log.Warn("cannot record a store's position", "store", s.ID().Short(), "err", err)
			}
			if !s.Rests(time.Since(start)) {
				every = stepEvery
			}
		}
	}
}
