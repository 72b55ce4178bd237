// This file verifies backups.

package backup

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// Bad describes a missing or damaged object that a backup needs.
type Bad struct {
	Backup string // VOLUME@ID; empty for an index that was renamed or moved
	Offset uint64 // within the volume
	Why    string // names the object
}

// Verify reads every piece and list that the backups need, once each, and returns those that are missing or
// damaged, and the indexes that were renamed or moved. It marks all backups that need a damaged one, and
// clears the marks of those among xs that are intact. An error means that the bucket could not be read.
func (r *Repo) Verify(ctx context.Context, xs []*Index, step func(int64)) (bad []Bad, objects int, err error) {
	if err := r.checkCopy(ctx); err != nil {
		return nil, 0, err
	}
	alive, d := func() { step(0) }, r.newDamage()
	strays, err := r.checkIndexes(ctx, xs, alive)
	if err != nil {
		return nil, 0, err
	}
	for _, s := range strays {
		bad = append(bad, Bad{Why: s.Error()})
	}
	objects, err = d.readAll(ctx, xs, step)
	err = cmp.Or(err, d.record(ctx, xs, alive))
	for _, x := range slices.SortedStableFunc(slices.Values(xs), func(a, b *Index) int { return len(a.Parts) - len(b.Parts) }) {
		if err == nil {
			var some []Bad
			some, err = d.verdict(ctx, x, alive)
			bad = append(bad, some...)
		}
	}
	slices.SortFunc(bad, func(a, b Bad) int {
		return cmp.Or(cmp.Compare(a.Backup, b.Backup), cmp.Compare(a.Offset, b.Offset))
	})
	return bad, objects, err
}

// verdict returns the damage of a backup that has been read, unless it was deleted meanwhile.
func (d *Damage) verdict(ctx context.Context, x *Index, step func()) ([]Bad, error) {
	bad, err := d.ranges(ctx, x, step)
	switch {
	case err != nil:
		return nil, err
	case len(bad) > 0:
		a, err := d.r.attemptsOf(ctx, x.Volume, x.ID)
		if !a.counts() {
			return nil, err
		}
		if x.Damage = cmp.Or(x.Damage, bad[0].Why); d.r.isUnwritten(x.Name()) {
			bad[0].Why += "; the repository did not accept a record of this, so make the next backup with --full"
		}
	case x.Damage != "":
		err = d.r.unmark(ctx, x)
	}
	return bad, err
}

// readAll reads the pieces and lists of the backups, and returns their number. It goes chunk by chunk:
// a packed piece is shared only at the same offset, so it need not be remembered for long.
func (d *Damage) readAll(ctx context.Context, xs []*Index, step func(int64)) (objects int, err error) {
	users := map[uint32][]*Index{}
	for _, x := range xs {
		for c := range x.Chunks {
			users[c] = append(users[c], x)
		}
	}
	reads := d.r.newPipeline(ctx, workers)
	lists, loose := d.r.newPipeline(reads.ctx, workers), map[piece]bool{}
	for _, c := range slices.Sorted(maps.Keys(users)) {
		listed, packed := map[string]bool{}, map[piece]bool{}
		seen := func(p piece) (before bool) {
			set := packed
			if p.pack == "" {
				set, p = loose, piece{name: p.name, size: p.size}
			}
			if before, set[p] = set[p], true; !before {
				objects++
			}
			return before
		}
		for _, x := range users[c] {
			again := listed[x.Chunks[c]]
			listed[x.Chunks[c]] = true
			lists.startInOrder(func(ctx context.Context) (_ func() error, err error) {
				var pieces []piece
				if !again {
					if pieces, err = d.pieces(ctx, x, c); status.Of(err) == status.Corrupt {
						err = nil
					}
				}
				return func() error {
					seen(x.list(c))
					step(x.chunkBytes(c) - d.startReads(reads, slices.DeleteFunc(pieces, seen), step))
					return nil
				}, err
			})
		}
	}
	if err := lists.wait(); err != nil {
		reads.fail(err)
	}
	return objects, reads.wait()
}

// startReads returns the bytes that it has passed to step.
func (d *Damage) startReads(reads *pipeline, pieces []piece, step func(int64)) int64 {
	for _, batch := range batches(pieces) {
		_ = d.r.throttle(reads.ctx, sizeOf(batch)) // wait reports it
		reads.start(func(ctx context.Context) error {
			lost, err := d.r.fetch(ctx, batch, discard)
			_ = d.add(lost) // the others are read too
			return err
		})
		step(sizeOf(batch))
	}
	return sizeOf(pieces)
}
