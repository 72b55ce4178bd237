// This file has what the simulator needs to run and to check a repository.

package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Simulate replaces the clock and the source of random names, which have 26 capital letters. From then
// on, r makes all requests on the caller's goroutine, and never sleeps.
func (r *Repo) Simulate(now func() time.Time, random func() string) {
	r.sim = &simulation{now: now, random: random}
}

// InitEncrypted creates a repository with a given key and no passphrase, which saves the time that
// Init spends on deriving a key from one.
func (s *MemStorage) InitEncrypted(ctx context.Context, master [16]byte) (*Repo, error) {
	cost := argonCost
	cost.Salt = make([]byte, 16)
	rec := &record{Format: formatName, Version: encryptedVersion, Argon2: &cost, Key: make([]byte, 32), Check: key(master).derive("check")}
	rec.upgrade(CurrentFormat)
	r := newRepo(s.Direct(), rec, master)
	return r, r.putRecord(ctx)
}

// Files returns the names in the storage of everything that a complete backup needs, and the
// locations of its pieces by offset.
func (r *Repo) Files(ctx context.Context, x *Index) (files []string, pieces map[uint64]string, err error) {
	files, pieces = []string{formatName, r.stored(x.file(stateComplete).path())}, map[uint64]string{}
	for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		files = append(files, x.list(c).path())
		some, err := r.pieces(ctx, x, c)
		if err != nil {
			return files, pieces, err
		}
		for _, p := range some {
			files, pieces[p.off] = append(files, p.path()), fmt.Sprintln(p.name, p.size, p.pack, p.at, p.stored)
		}
	}
	return files, pieces, nil
}

// Traces returns the names in the storage of a complete backup's index and receipt, and reports whether the name of
// one of its packs must identify it too.
func (r *Repo) Traces(x *Index) (index, receiptName string, inPacks bool) {
	return r.stored(x.file(stateComplete).path()), r.stored(receipt{x.Volume, x.ID, x.Order}.path()), x.packed() && len(x.Chunks) > 0
}

// ReadPiece reads and verifies a piece that Files has located.
func (r *Repo) ReadPiece(ctx context.Context, location string) (data []byte, err error) {
	var p piece
	if _, err := fmt.Sscan(location, &p.name, &p.size, &p.pack, &p.at, &p.stored); err != nil {
		return nil, err
	}
	lost, err := r.fetch(ctx, []piece{p}, func(_ uint64, content []byte) error { data = bytes.Clone(content); return nil })
	return data, cmp.Or(err, r.newDamage().add(lost))
}
