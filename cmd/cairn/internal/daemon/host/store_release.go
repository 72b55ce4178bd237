// This file takes an empty store out of a running host.

package host

import (
	"context"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ReleaseStore implements pb.HostControlServer.
func (c *control) ReleaseStore(ctx context.Context, r *pb.StoreRef) (*pb.HostReply, error) {
	id, err := ids.StoreIDFromBytes(r.Store)
	if err != nil {
		return reply(status.Errorf(status.Invalid, "%w", err)), nil
	}
	return reply(c.h.disks.with(ctx, func() error { return c.h.release(ctx, id) })), nil
}

// release removes a store's table from the configuration, and closes the store.
func (h *Host) release(ctx context.Context, id ids.StoreID) error {
	d, only := h.disks.of(id[:]), len(h.disks.all()) == 1
	stores := clusterops.Stores((&admin.Session{Meta: h.meta}))
	if d == nil || only && !d.inUse { // a configuration needs one table
		if stores.CheckEmpty(ctx, id[:]) == nil { // otherwise the metadata service refuses to remove it
			h.disks.inventory.SetRemoved(id, true)
			h.saveInventory()
		}
		return nil
	}
	if err := stores.CheckEmpty(ctx, id[:]); err != nil {
		return err
	}
	if only {
		return status.Errorf(status.Held, "store %s is the only one of host %s: add another with `cairn store add` first, or remove the host", id.Short(), h.cfg.Name)
	}
	if _, err := h.cfg.StoresInFile(); err != nil {
		return err
	}
	if d.inUse {
		h.withdraw(d.store)
	}
	err := stores.CheckEmpty(ctx, id[:]) // again: a retired store still receives chunks that fit nowhere else
	if err == nil {
		err = h.cfg.SetStore(d.table.Path, nil)
	}
	if err != nil {
		if d.inUse {
			h.serveStore(d.store)
		}
		return err
	}
	h.disks.replace(d, nil)
	h.disks.inventory.Set(d.cfg.Path, mount.Entry{})
	h.disks.inventory.SetRemoved(id, true)
	h.saveInventory()
	h.log.Info("released a store", "store", id.Short(), "path", d.cfg.Path)
	if !h.closeUnneeded(d) {
		return nil // the next start deletes its side files
	}
	return mount.Prune(h.cfg.Dir, func(other ids.StoreID) bool { return other != id })
}

// serveStore makes a registered store available.
func (h *Host) serveStore(s *hostStore) {
	h.inUse.add(s)
	h.shareMemory()
	s.stepping.Do(func() { go h.stepStore(h.disks.steps, s) })
	h.chunks.Add(s)
	h.gw.RenewNow()
	h.wakeGC()
}

// withdraw undoes serveStore.
func (h *Host) withdraw(s *hostStore) {
	h.inUse.remove(s)
	h.chunks.Remove(s.ID())
	h.gw.RenewNow()
}

// closeUnneeded closes the store of a disk that is no longer needed, and reports whether that ended in time.
func (h *Host) closeUnneeded(d *hostDisk) bool {
	if err := h.drop(d); err != nil {
		h.log.Warn("a store that is no longer used did not close cleanly", "path", d.cfg.Path, "err", err)
	}
	return d.closing == nil
}
