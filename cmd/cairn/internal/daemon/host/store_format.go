package host

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file formats a configured disk as a new store, on request.

// FormatStore implements pb.HostControlServer.
func (c *control) FormatStore(ctx context.Context, r *pb.FormatStoreRequest) (*pb.StoreReply, error) {
	h, rep := c.h, &pb.StoreReply{}
	err := h.disks.with(ctx, func() error {
		i := slices.IndexFunc(h.disks.all(), func(d *hostDisk) bool { return filepath.Clean(d.cfg.Path) == filepath.Clean(r.Path) })
		if i < 0 {
			return status.Errorf(status.NotFound, "host %s has no [[store]] with the path %s, only %s: `cairn store add` adds a disk", h.cfg.Name, r.Path, strings.Join(h.cfg.StorePaths(), ", "))
		}
		d := h.disks.all()[i]
		if err := h.format(ctx, d, r.Erase, namesMemory(d)); err != nil {
			return err
		}
		id := d.store.ID()
		rep.Store, rep.Path = id[:], d.cfg.Path
		return nil
	})
	if err != nil {
		rep.Status, rep.Detail = uint32(status.Of(err)), err.Error()
	}
	return rep, nil
}

// format creates a store on a disk that is not in use, and puts it into use. If it is
// interrupted after the store exists, retryDisks does the rest.
func (h *Host) format(ctx context.Context, d *hostDisk, erase, volatile bool) error {
	if d.inUse {
		return h.inUseError(d)
	}
	c, err := h.viewCluster(ctx)
	if err != nil {
		return err
	}
	if h.probe(d); d.probeErr != nil {
		return status.Errorf(status.Of(d.probeErr), "cannot format %s: %w", d.cfg.Path, d.probeErr)
	}
	if err := h.checkPersistent(d, volatile); err != nil {
		return err
	}
	path := d.cfg.Path
	if d.found.Content == mount.OneStore || d.found.Content == mount.OtherData {
		refusal := h.use(ctx, c, d) // the right disk may have come back since the last attempt
		if h.report(d, refusal); refusal == nil {
			return h.inUseError(d)
		}
		if !erasable(refusal) {
			return status.Errorf(status.Of(refusal), "%s is not formatted, because the store on it may still be usable: %w", path, refusal)
		}
		if !erase {
			return status.Errorf(status.Exists, "%s is not empty (%s): --erase destroys its content", path, d.problem.Load().Why)
		}
		if path, err = h.erase(d); err != nil {
			return err
		}
		h.log.Warn("erased a disk", "path", d.cfg.Path, "held", refusal)
		if err := h.cloneMarker(d.found.Label.ID.Short()).remove(); err != nil {
			return err
		}
	}
	if err := h.create(d, path); err != nil {
		return err
	}
	err = h.use(ctx, c, d)
	h.report(d, err)
	return err
}

// namesMemory reports whether the configuration itself asks for a store in memory.
func namesMemory(d *hostDisk) bool { return strings.HasPrefix(d.cfg.Path, mount.StageDir+"/") }

// erasable reports whether a disk was refused for its content, not for a passing condition.
func erasable(refusal error) bool {
	return errors.Is(refusal, status.Conflict) || errors.Is(refusal, status.Corrupt) || errors.Is(refusal, status.IO)
}

func (h *Host) inUseError(d *hostDisk) error {
	if stopped(d.store) != "" {
		return status.Errorf(status.Held, "host %s still has the failed store %s at %s open: install a new disk and run `cairn store replace %[2]s PATH`", h.cfg.Name, d.store.ID().Short(), d.cfg.Path)
	}
	return status.Errorf(status.Held, "%s holds store %s, which is in use on host %s: nothing was formatted", d.cfg.Path, d.store.ID().Short(), h.cfg.Name)
}
