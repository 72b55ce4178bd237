// This file deletes the packs that no backup needs.

package backup

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// A pack is used only by the backup that wrote it, and by those that claim it while another file still
// names it (pack_share.go). So nothing can begin to use a pack without a reference, and a sweep waits for
// nobody. It lists the packs, and then reads the entries, the indexes and the pins.
//
// Meanwhile a reference can move to a file that the listing lacks. The sweep therefore lists again, and reads
// what is new, until it has made quietPasses in a row in which no backup vanished unread.
const (
	quietPasses = 2
	maxPasses   = 50
)

type packSweep struct {
	*sweepRun
	needed  map[string]bool    // for each listed pack
	absent  map[string]packUse // needed by a complete backup, and not listed
	writers map[string]uint64  // for the tag of each running backup, the lowest attempt whose packs it may use
	read    map[indexFile]bool // complete backups
	seen    map[string]bool    // the tags of the backups that were read, or deleted before the sweep

	outdated bool // the inventory overlooks a backup
	loose    looseSweep
}

func (s *sweepRun) sweepPacks(ctx context.Context) (err error) {
	p := &packSweep{sweepRun: s, needed: map[string]bool{}, absent: map[string]packUse{}, writers: map[string]uint64{}, read: map[indexFile]bool{}, seen: map[string]bool{},
		loose: looseSweep{listed: objectSet{}}}
	if s.inventory == nil {
		if s.inventory, err = s.r.getInventory(ctx); err != nil {
			return err
		}
	}
	deletions, err := s.r.deletions(ctx)
	if err != nil {
		return err
	}
	for _, tag := range slices.Concat(deletions, s.deleted) {
		p.seen[tag] = true
	}
	err = s.listData(ctx, func(path string) {
		if name := packAt(path); name != "" {
			p.needed[name] = false
		} else if isLoose(path) {
			p.loose.listed[objectKey(path[len(dataDir)+3:])] = struct{}{}
		}
	})
	if err != nil {
		return err
	}
	if err := p.mark(ctx); err != nil {
		return errUndetermined(err)
	}
	unneeded, doubt, err := p.toDelete(ctx)
	if err != nil {
		return errUndetermined(err)
	}
	missing, err := s.r.missingPacks(ctx, p.absent) // most were written after the listing
	if err != nil {
		return err
	}
	for _, name := range missing {
		_ = s.found.addMissing(packPath(name)) // the sweep goes on
	}
	if err := s.deleteFiles(ctx, unneeded); err != nil {
		return err
	}
	if err := p.removeDeletions(ctx, deletions, unneeded); err != nil {
		return err
	}
	return p.sweepLoose(ctx, doubt)
}

func (p *packSweep) mark(ctx context.Context) error {
	for pass, quiet := 0, 0; quiet < quietPasses; pass++ {
		if pass == maxPasses {
			return status.Errorf(status.Unavailable, "backups keep being deleted from %s while they are read: try again", p.r.b)
		}
		l, err := p.r.scanWith(ctx, "", func(f indexFile) bool { return !p.read[f] }, func(x *Index) {
			p.outdated = p.outdated || p.r.overlooks(p.inventory, x)
			p.keep(x)
		})
		if err == nil && (pass == 0 || len(l.Damaged) > 0) {
			err = p.r.checkNoneOverlooked(ctx, l)
		}
		if err != nil {
			return err
		}
		earlier, err := p.r.readEarlier(ctx, &l)
		if err != nil {
			return err
		}
		for _, x := range earlier {
			p.keep(x)
		}
		if p.note(l); l.vanished {
			quiet = 0
		} else {
			quiet++
		}
	}
	pinned, err := p.r.pinned(ctx, p.SweepOptions)
	for _, x := range pinned {
		if p.keep(x); !p.read[x.file(stateComplete)] && !slices.Contains(p.Pinned, x.Name()) {
			p.Pinned = append(p.Pinned, x.Name())
		}
	}
	return err
}

// keep marks the packs of a backup as needed, and frees the memory of its chunks.
func (p *packSweep) keep(x *Index) {
	p.progress(func() {
		for name, use := range x.packs() {
			if needed, listed := p.needed[name]; listed && !needed {
				p.needed[strings.Clone(name)] = true
			} else if !listed && x.Left == nil {
				p.absent[name] = use
			}
		}
		if !x.packed() {
			p.loose.users = append(p.loose.users, new(*x))
		}
		x.Chunks = nil
	})
}

// note records which backups a pass has read. An attempt with progress of its own takes no more from
// earlier ones.
func (p *packSweep) note(l Listing) {
	for _, x := range l.all() {
		p.seen[p.r.backupTag(x)] = true
	}
	for _, x := range slices.Concat(l.Complete, l.Documents) {
		p.read[x.file(stateComplete)] = true
	}
	for _, x := range l.Running {
		tag := p.r.backupTag(x)
		if _, seen := p.writers[tag]; !x.hasProgress() {
			p.writers[tag] = 0
		} else if !seen {
			p.writers[tag] = x.Attempt
		}
		if !x.packed() && (x.Task != 0 || !p.exclusive) && !slices.Contains(p.Incomplete, x.Name()) {
			p.Incomplete = append(p.Incomplete, x.Name())
		}
	}
}

func (p *packSweep) unneeded() (paths []string) {
	for name, needed := range p.needed {
		tag, attempt := writerOf(name)
		if lowest, running := p.writers[tag]; !needed && (!running || attempt < lowest) {
			paths = append(paths, packPath(name))
		}
	}
	slices.Sort(paths)
	return paths
}
