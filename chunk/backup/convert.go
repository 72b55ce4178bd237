package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Conversion turns an unencrypted repository, or an empty bucket, into an encrypted repository:
//
//  1. The new format record is written as cairn-backup-next.
//  2. An encrypted copy of each object is written. The unencrypted objects remain authoritative.
//  3. All encrypted objects are read back and verified.
//  4. The new record replaces the old one. From here on only the encrypted objects are valid.
//  5. The unencrypted objects are removed.
//
// An interrupted conversion restarts with the same key and skips data that is already encrypted.
type Conversion struct {
	Plain     *Repo // nil if only the last step remains
	Encrypted *Repo
	bucket    Bucket
	next      *record
}

// Convert prepares the encryption of a bucket. If the bucket is already encrypted, passphrase must
// be its passphrase.
func Convert(ctx context.Context, b Bucket, passphrase string) (*Conversion, error) {
	return ConvertOlderIf(ctx, b, passphrase, nil)
}

// ConvertOlderIf is Convert, but an empty bucket gets the format of earlier releases if older, which
// may be nil, returns true.
func ConvertOlderIf(ctx context.Context, b Bucket, passphrase string, older func() bool) (*Conversion, error) {
	now, err := findRecord(ctx, b)
	if err == nil && now.encrypted() {
		k, err := now.open(b.String(), passphrase)
		return &Conversion{nil, newRepo(b, now, k), b, now}, err
	}
	if err == nil && now.LockSeconds > 0 {
		return nil, status.Errorf(status.Conflict, "%s is immutable, so its unencrypted data cannot be removed: create a new, encrypted repository", b)
	}
	if err != nil && status.Of(err) != status.NotFound {
		return nil, err
	}
	var k key
	next, nerr := readRecord(ctx, b, nextName)
	if status.Of(err) == status.NotFound && status.Of(nerr) == status.NotFound {
		if err := checkEmpty(ctx, b); err != nil {
			return nil, err
		}
	}
	if nerr == nil {
		k, nerr = next.open(b.String(), passphrase)
	}
	current := now != nil && now.Version == CurrentFormat // an older repository keeps its generation
	if now == nil {
		current = older == nil || !older()
	}
	if nerr == nil && now != nil && current != (next.Version == CurrentFormat) {
		nerr = status.NotFound // it was upgraded after an interrupted conversion
	}
	switch status.Of(nerr) {
	case status.OK:
	case status.NotFound, status.Permission, status.Corrupt: // no valid data uses another key yet
		k = newKey()
		if next, err = newRecord(k, passphrase); err != nil {
			return nil, err
		}
		if current {
			next.upgrade()
		}
		if err := next.put(ctx, b, nextName); err != nil {
			return nil, err
		}
	default:
		return nil, nerr
	}
	c := &Conversion{&Repo{b: b}, newRepo(b, next, k), b, next}
	if now != nil {
		c.Plain.rec = *now
	}
	c.Encrypted.lost = true // until Run has replaced the record
	return c, nil
}

// checkNotConverting fails while the repository is being encrypted. Tasks take no lock, so they
// check this after they have written their entry. A conversion looks for entries after it has
// written the new record.
func (r *Repo) checkNotConverting(ctx context.Context) error {
	if r.Encrypted() || r.versioned() {
		return nil
	}
	has, err := r.b.Has(ctx, nextName)
	if err == nil && has {
		err = status.Errorf(status.Held, "%s is being encrypted: wait, or finish that with `cairn repo encrypt %s`", r.b, ids.ShellWord(r.b.String()))
	}
	return cmp.Or(err, r.checkRecord(ctx))
}

// Bytes returns an upper bound on the number of bytes that Run reads.
func (c *Conversion) Bytes(ctx context.Context) (n int64, err error) {
	if c.Plain == nil {
		return 0, nil
	}
	l, err := c.Plain.everyIndex(ctx)
	for _, x := range l.all() {
		n += 2 * x.Bytes()
	}
	return n, err
}

// Run performs the remaining steps of the conversion. The caller must hold the locks of both
// repositories.
func (c *Conversion) Run(ctx context.Context, step func(int64)) error {
	if c.Encrypted.versioned() { // it was never unencrypted since it became immutable
		return nil
	}
	gone := []string{"volumes/", "running/", condemnedDir}
	if c.Plain == nil {
		gone = append(gone, "locks/") // stale: the unencrypted repository no longer exists
	} else {
		if err := c.copy(ctx, step); err != nil {
			return err
		}
		if err := c.next.put(ctx, c.bucket, formatName); err != nil {
			return err
		}
	}
	c.Encrypted.lost = false
	if err := c.next.put(ctx, c.bucket, copyName); err != nil {
		return err
	}
	for _, prefix := range gone {
		if err := removeAll(ctx, c.bucket, prefix); err != nil {
			return err
		}
	}
	pins, err := (&Repo{b: c.bucket}).names(ctx, "locks/", pinPath.MatchString) // each holds an unencrypted index
	for _, name := range append(pins, nextName) {
		if err == nil {
			err = c.bucket.Remove(ctx, name)
		}
	}
	if err != nil {
		return err
	}
	if err := c.Encrypted.prepare(ctx); err != nil {
		return err
	}
	_, err = c.Encrypted.freeSpace(ctx)
	return err
}

func removeAll(ctx context.Context, b Bucket, prefix string) error {
	if d, ok := b.(*Dir); ok { // directory names would reveal volume names
		return os.RemoveAll(filepath.Join(d.path, prefix))
	}
	var names []string
	if err := b.List(ctx, prefix, func(n string) error { names = append(names, n); return nil }); err != nil {
		return err
	}
	for _, n := range names {
		if err := b.Remove(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

// copy writes all backups to the encrypted repository and verifies them.
func (c *Conversion) copy(ctx context.Context, step func(int64)) error {
	lists, pieces := map[string]string{}, map[string]string{"": ""} // old name → new name
	plain, err := c.Plain.everyIndex(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(plain.Running, func(x *Index) bool { return x.Task != 0 }); i >= 0 {
		x := plain.Running[i]
		return errors.Join(status.Errorf(status.Held, "task %d is making backup %s: wait for it, or cancel it and delete that backup", x.Task, x.Name()), c.bucket.Remove(ctx, nextName))
	}
	var all []*Index
	for state, xs := range [][]*Index{stateRunning: plain.Running, stateComplete: slices.Concat(plain.Complete, plain.Documents)} {
		where := fileState(state)
		if err := removeAll(ctx, c.bucket, sealedDir+where.dir()); err != nil { // left by an interrupted conversion
			return err
		}
		for _, x := range xs {
			y := *x
			y.Chunks, y.Avoids = map[uint32]string{}, nil
			for _, chunk := range slices.Sorted(maps.Keys(x.Chunks)) {
				old := x.Chunks[chunk]
				if lists[old] == "" {
					if lists[old], err = c.copyChunk(ctx, x, chunk, pieces); err != nil {
						return fmt.Errorf("cannot encrypt backup %s: %w; run `cairn backup verify` to list all damaged objects", x.Name(), err)
					}
				}
				y.Chunks[chunk] = lists[old]
				step(x.chunkBytes(chunk))
			}
			if err := c.Encrypted.putIndex(ctx, where, &y); err != nil {
				return err
			}
			all = append(all, &y)
		}
	}
	bad, _, err := c.Encrypted.Verify(ctx, all, step)
	if err == nil && len(bad) > 0 {
		err = status.Errorf(status.Corrupt, "the newly encrypted data failed verification, and the unencrypted backups are unchanged: %s; remove "+
			"that object and run the command again", bad[0].Why)
	}
	return err
}

// copyChunk encrypts the pieces of a chunk that have not been copied yet, then writes the chunk's
// list.
func (c *Conversion) copyChunk(ctx context.Context, x *Index, chunk uint32, pieces map[string]string) (string, error) {
	names, err := c.Plain.list(ctx, x, chunk)
	if err != nil {
		return "", err
	}
	var mu sync.Mutex // guards pieces
	w := &objectWriter{r: c.Encrypted}
	err = c.Plain.forEachPiece(ctx, nonZeroPieces(names), func(ctx context.Context, p int) error {
		mu.Lock()
		name, ok := pieces[names[p]]
		mu.Unlock()
		if !ok {
			data, err := c.Plain.object(ctx, names[p], nil)
			if err != nil {
				return err
			}
			if name, _, err = w.put(ctx, data); err != nil {
				return err
			}
		}
		mu.Lock()
		defer mu.Unlock()
		pieces[names[p]] = name
		names[p] = name // each goroutine writes its own element
		return nil
	})
	if err != nil {
		return "", err
	}
	return w.putList(ctx, names)
}
