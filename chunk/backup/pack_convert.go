// This file encrypts backups of any format: each is backed up again, with its predecessor as the base.
// The first backup of a volume takes the first of another volume, if they share data.

package backup

import (
	"context"
	"hash/maphash"
	"maps"
	"slices"
)

type packConversion struct {
	*Conversion
	step func(int64)
	done map[string]*Index // by an interrupted conversion

	last converted // the backup that was converted last

	// holders has, for the hash of the first piece of each MiB, the latest first backup of a volume that has that piece.
	// It takes about 30 MiB for each TiB of distinct data.
	holders map[uint64]int
	firsts  []converted
	seed    maphash.Seed
}

type converted struct{ plain, encrypted *Index }

func (c *Conversion) newPackConversion(ctx context.Context, step func(int64)) (*packConversion, error) {
	p := &packConversion{Conversion: c, step: step, done: map[string]*Index{}, holders: map[uint64]int{}, seed: maphash.MakeSeed()}
	l, err := c.Encrypted.scan(ctx, "", isComplete)
	for _, y := range slices.Concat(l.Complete, l.Documents) {
		p.done[y.Name()] = y
	}
	return p, err
}

// convert gives y the encrypted chunks of the complete backup x.
func (p *packConversion) convert(ctx context.Context, x, y *Index) (err error) {
	defer p.step(x.Bytes())
	base := p.last
	if p.last = (converted{x, y}); base.plain == nil || base.plain.Volume != x.Volume {
		if base, err = p.mostSimilar(ctx, p.last); err != nil {
			return err
		}
	}
	if was := p.done[x.Name()]; was != nil && was.Damage == "" && was.Attempt == x.Attempt && y.sameSource(was) {
		if missing, err := p.Encrypted.missingPacks(ctx, was.packs()); err != nil || len(missing) == 0 {
			y.Chunks = was.Chunks
			return err
		}
	}
	if err := p.bucket.Put(ctx, convertingDir+p.Encrypted.backupTag(y), nil); err != nil {
		return err
	}
	dirty, err := p.Plain.differences(ctx, base.plain, x)
	b := p.Encrypted.newBackupRun(new(*y), base.encrypted, dirty, p.Plain.NewReader(ctx, x), func(int64) { p.step(0) })
	for b.startFrom(base.encrypted); err == nil && len(b.x.Left.Read) > 0; {
		err = b.packRound(ctx)
	}
	if err == nil && p.Encrypted.needsOwnPack(b.x) {
		err = b.ownPackRound(ctx)
	}
	y.Chunks = b.x.Chunks
	return err
}

// mostSimilar returns the backup that shares most with the first of a volume, or an empty one. It offers first to later volumes.
func (p *packConversion) mostSimilar(ctx context.Context, first converted) (converted, error) {
	best, most, shared := converted{&Index{}, &Index{}}, 0, map[int]int{}
	for _, c := range slices.Sorted(maps.Keys(first.plain.Chunks)) {
		pieces, err := p.Plain.pieces(ctx, first.plain, c)
		if p.step(0); err != nil {
			return best, err
		}
		for _, sample := range slices.DeleteFunc(pieces, func(p piece) bool { return p.off%PieceBytes != 0 }) {
			key := maphash.Comparable(p.seed, sample)
			if i, held := p.holders[key]; held && i < len(p.firsts) {
				if shared[i]++; shared[i] > most {
					best, most = p.firsts[i], shared[i]
				}
			}
			p.holders[key] = len(p.firsts)
		}
	}
	p.firsts = append(p.firsts, first)
	return best, nil
}

// differences returns the pieces in which two backups differ.
func (r *Repo) differences(ctx context.Context, a, b *Index) (Dirty, error) {
	chunks, dirty := slices.AppendSeq(slices.Collect(maps.Keys(a.Chunks)), maps.Keys(b.Chunks)), Dirty{}
	slices.Sort(chunks)
	for _, c := range slices.DeleteFunc(slices.Compact(chunks), func(c uint32) bool { return a.Chunks[c] == b.Chunks[c] }) {
		count := map[piece]int{}
		for _, x := range []*Index{a, b} {
			pieces, err := r.pieces(ctx, x, c)
			if err != nil {
				return nil, err
			}
			for _, p := range pieces {
				count[p]++
			}
		}
		for p, n := range count {
			if n == 1 {
				dirty.Add(p.off, 1)
			}
		}
	}
	return dirty, nil
}
