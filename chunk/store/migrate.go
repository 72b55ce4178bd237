// This file migrates a store of formats 2 to 5 to format 6.
//
// Their logs are valid logs of format 6, which has added tags (3), long lists of layers (4), large segments and
// block numbers (5), and index segments. Their index was kept outside the disk, and was only a cache of the log.
// So Open raises both superblocks, finds no checkpoint, and rebuilds the index (index_rebuild.go).
//
// Crash consistency: one superblock is intact at all times. If the two differ, the newer format applies, and the
// next Open makes them equal. Nothing else is written until both have the new format, so an older release never
// misreads the store. An interrupted rebuild starts again.

package store

import (
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

// ErrOldFormat is returned by an Open without Config.Migrate that would have to migrate the store.
var ErrOldFormat = status.Errorf(status.Unsupported, "the store has the format of a release before 1.2.0, and may not be migrated yet")

func (p *super) old() bool { return p.format < formatIndex }

// migrate raises the superblocks. bad is the copy that readSuper wants rewritten, or -1.
func (p *super) migrate(cfg Config, bad int64) error {
	if !cfg.Migrate {
		return ErrOldFormat
	}
	if err := disk.SyncAll(cfg.Disk); err != nil { // a copy that a scrub has repaired may not be durable yet
		return status.Errorf(status.IO, "sync the disk: %w", err)
	}
	p.format = formatIndex
	first := max(bad, 0)
	if err := p.write(cfg.Disk, first); err != nil {
		return err
	}
	return p.write(cfg.Disk, 1-first)
}

// oldRoot decodes the root of a checkpoint outside the disk. It has no manifest, so only Inspect has a use for it.
func oldRoot(r *record) root {
	return root{from: r.chunk, oldPages: uint64(r.layer)<<32 | uint64(r.block)}
}
