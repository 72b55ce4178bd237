// This file encrypts backups of any format: each is backed up again, with its predecessor as the base.

package backup

import (
	"context"
	"maps"
	"slices"
)

type packConversion struct {
	*Conversion
	step func(int64)
	done map[string]*Index // by an interrupted conversion

	plain, encrypted *Index // the backup that was converted last
}

func (c *Conversion) newPackConversion(ctx context.Context, step func(int64)) (*packConversion, error) {
	p := &packConversion{Conversion: c, step: step, done: map[string]*Index{}}
	l, err := c.Encrypted.scan(ctx, "", isComplete)
	for _, y := range slices.Concat(l.Complete, l.Documents) {
		p.done[y.Name()] = y
	}
	return p, err
}

// convert gives y the encrypted chunks of the complete backup x.
func (p *packConversion) convert(ctx context.Context, x, y *Index) (err error) {
	defer p.step(x.Bytes())
	if p.plain == nil || p.plain.Volume != x.Volume {
		p.plain, p.encrypted = &Index{}, &Index{}
	}
	defer func() { p.plain, p.encrypted = x, y }()
	if was := p.done[x.Name()]; was != nil && was.Damage == "" && was.Attempt == x.Attempt && y.sameSource(was) {
		if missing, err := p.Encrypted.missingPacks(ctx, was.packs()); err != nil || len(missing) == 0 {
			y.Chunks = was.Chunks
			return err
		}
	}
	dirty, err := p.Plain.differences(ctx, p.plain, x)
	b := p.Encrypted.newBackupRun(new(*y), p.encrypted, dirty, p.Plain.NewReader(ctx, x), func(int64) { p.step(0) })
	for b.startFrom(p.encrypted); err == nil && len(b.x.Left.Read) > 0; {
		err = b.packRound(ctx)
	}
	if err == nil && p.Encrypted.needsOwnPack(b.x) {
		err = b.ownPackRound(ctx)
	}
	y.Chunks = b.x.Chunks
	return err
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
