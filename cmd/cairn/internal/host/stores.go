package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/config"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// stepEvery is the time between steps of the stores' background work, unless all rest.
const stepEvery = 100 * time.Millisecond

// hostStore is an open store, and what the cluster uses it for.
type hostStore struct {
	*mount.Store
	class string // fast, slow; "": fast

	damaged atomic.Pointer[[]uint64] // volumes with unreadable blocks, by id; nil: not looked for yet
}

// openStores opens every store, making those that do not exist. One that cannot
// be opened does not keep the others from serving.
func (h *Host) openStores() error {
	boot, err := linux.BootID()
	if err != nil {
		return fmt.Errorf("cannot tell whether the machine lost power: %w", err)
	}
	rules, err := diskRules(h.cfg.Name)
	if err != nil {
		return err
	}
	var errs []error
	for i, sc := range h.cfg.Stores {
		s, err := mount.Open(mount.Config{Path: sc.Path, SizeBytes: cmp.Or(sc.SizeBytes, config.DefaultStoreSize), Thin: sc.Thin, ScrubPace: sc.ScrubPace,
			Cluster: h.cfg.Cluster, Boot: boot, Dir: h.cfg.Dir, Number: i + 1, Rules: rules, NextRules: h.followRules(rules)})
		if status.Of(err) == status.NotFound {
			err = status.Errorf(status.Corrupt, "its superblocks are gone: if the disk is damaged, or what was there may go, move the file away (a device: erase it with `wipefs -a` and `blkdiscard -z`) and start the host, which makes a new store there; the other copies are whole: `cairn store retire` the old one")
		}
		if err != nil {
			err = fmt.Errorf("store %s: %w", sc.Path, err)
			h.log.Error("a store cannot be opened", "err", err)
			errs = append(errs, err)
			continue
		}
		if note := s.Usage().Note; note != "" {
			h.log.Warn("a store was found damaged", "store", s.ID().Short(), "what", note)
		}
		h.stores = append(h.stores, &hostStore{Store: s, class: sc.Class})
		h.undo = append(h.undo, s.Close)
	}
	if len(h.stores) == 0 {
		return errors.Join(errs...)
	}
	return nil
}

// stepStores drives the stores' background work and remembers how far they are.
func (h *Host) stepStores(ctx context.Context) {
	start := time.Now()
	for every := stepEvery; linux.Sleep(ctx, linux.UntilNext(every)) == nil; {
		every = volume.RestingTick
		for _, s := range h.stores {
			if err := s.Step(time.Since(start)); err != nil {
				h.log.Warn("what a store has done is not recorded", "store", s.ID().Short(), "err", err)
			}
			if !s.Rests(time.Since(start)) {
				every = stepEvery
			}
		}
	}
}
