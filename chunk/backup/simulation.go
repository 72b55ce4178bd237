// This file has what the simulator needs to run and to check a repository.

package backup

import (
	"context"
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
	rec.upgrade()
	r := newRepo(s.Direct(), rec, master)
	return r, r.putRecord(ctx)
}

// Files returns the names in the storage of everything that a complete backup needs, and the object
// names of its pieces by offset.
func (r *Repo) Files(ctx context.Context, x *Index) (files []string, pieces map[uint64]string, err error) {
	files, pieces = []string{formatName, r.stored(x.file(stateComplete).path())}, map[uint64]string{}
	for _, list := range slices.Sorted(maps.Values(x.Chunks)) {
		files = append(files, objectPath(list))
	}
	err = r.eachPiece(ctx, x, 0, func(off uint64, name string) error {
		files, pieces[off] = append(files, objectPath(name)), name
		return nil
	})
	return files, pieces, err
}

// ReadObject reads and verifies an object, and reports whether its name has a salt.
func (r *Repo) ReadObject(ctx context.Context, name string) (data []byte, salted bool, err error) {
	data, err = r.object(ctx, name, nil)
	return data, err == nil && r.nameOf(data) != name, err
}
