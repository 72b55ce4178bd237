package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Conversion turns an unencrypted repository, or an empty bucket, into an encrypted repository of the
// current format:
//
//  1. The new format record is written as cairn-backup-next.
//  2. An encrypted copy of each backup is written. The unencrypted objects remain authoritative.
//  3. All encrypted objects are read back and verified.
//  4. The new record replaces the old one. From here on only the encrypted objects are valid.
//  5. The unencrypted objects are removed.
//
// An interrupted conversion restarts with the same key and skips data that is already encrypted.
// Until step 4 it can be cancelled, and it is if the storage fills up.
type Conversion struct {
	Plain     *Repo // nil if only the last step remains
	Encrypted *Repo
	bucket    Bucket
	next      *record
}

// Convert prepares the encryption of a bucket. If the bucket is already encrypted, passphrase must
// be its passphrase.
func Convert(ctx context.Context, b Bucket, passphrase *Passphrase) (*Conversion, error) {
	now, err := findRecord(ctx, b)
	if was, _ := orHidden(ctx, b, now, err); was != nil && was.hidden != nil {
		return nil, was.hidden
	}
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
	if now != nil { // the conversion would delete the data of a missing backup
		plain := newRepo(b, now, key{})
		if err := cmp.Or(plain.CheckNoneLost(ctx, ""), plain.checkNoneDoubtful(ctx)); err != nil {
			return nil, err
		}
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
	if nerr == nil && next.Version != CurrentFormat {
		nerr = status.NotFound // an earlier release has begun it
	}
	switch status.Of(nerr) {
	case status.OK:
	case status.NotFound, status.Permission, status.Corrupt: // no valid data uses another key yet
		k = newKey()
		if next, err = newRecord(k, passphrase.Text); err != nil {
			return nil, err
		}
		next.upgrade(CurrentFormat)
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
		err = status.Errorf(status.Held, "%s is being encrypted: wait, finish that with `cairn repo encrypt %s`, or end it by adding --cancel", r.b, ids.ShellWord(r.b.String()))
	}
	return cmp.Or(err, r.checkRecord(ctx))
}

// Bytes returns an upper bound on the number of bytes that Run reads.
func (c *Conversion) Bytes(ctx context.Context) (n int64, err error) {
	if c.Plain == nil {
		return 0, nil
	}
	l, err := c.Plain.everyIndex(ctx, func(*Index) {})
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
	if c.Plain != nil {
		if err := c.copy(ctx, step); isFull(err) {
			return c.undo(ctx, err)
		} else if err != nil {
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
	if err := c.removePlainFiles(ctx); err != nil {
		return err
	}
	if err := c.abandonPlainData(ctx); err != nil {
		return err
	}
	pins, err := (&Repo{b: c.bucket}).names(ctx, "locks/", pinPath().MatchString) // each holds an unencrypted index
	for _, name := range append(pins, nextName) {
		if err == nil {
			err = c.bucket.Remove(ctx, name)
		}
	}
	if err != nil {
		return err
	}
	if err := c.Encrypted.prepare(); err != nil {
		return err
	}
	swept, err := c.Encrypted.freeSpace(ctx)
	if err == nil && swept.Doubtful > 0 { // as after a conversion that an earlier release has not finished
		err = status.Errorf(status.Conflict, "%s is encrypted, but keeps unreferenced objects that may not be, because a backup may be missing: "+
			"if the repository is complete, delete them with `cairn repo sweep %s --abandon`", c.bucket, ids.ShellWord(c.bucket.String()))
	}
	return err
}

// abandonPlainData lets a sweep free the unencrypted data, unless the conversion had finished before.
func (c *Conversion) abandonPlainData(ctx context.Context) error {
	converting, err := c.bucket.Has(ctx, nextName)
	if err == nil && converting {
		_, err = c.Encrypted.abandonLost(ctx)
	}
	return err
}

// copy writes all backups to the encrypted repository and verifies them.
func (c *Conversion) copy(ctx context.Context, step func(int64)) error {
	if err := c.next.put(ctx, c.bucket, nextName); err != nil { // CancelConversion may have run before the lock was taken
		return err
	}
	plain, err := c.Plain.everyIndex(ctx, func(*Index) {})
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(plain.Running, func(x *Index) bool { return x.Task != 0 }); i >= 0 {
		x := plain.Running[i]
		return errors.Join(status.Errorf(status.Held, "task %d is making backup %s: wait for it, or cancel it and delete that backup", x.Task, x.Name()), c.bucket.Remove(ctx, nextName))
	}
	packed, err := c.newPackConversion(ctx, step)
	if err != nil {
		return err
	}
	for _, dir := range []string{damagedDir, receiptDir, familyDir} { // left by an interrupted conversion
		if err := removeAll(ctx, c.bucket, sealedDir+dir); err != nil {
			return err
		}
	}
	var all []*Index
	for state, xs := range [][]*Index{stateRunning: plain.Running, stateComplete: slices.Concat(plain.Complete, plain.Documents)} {
		where := fileState(state)
		if err := removeAll(ctx, c.bucket, sealedDir+where.dir()); err != nil { // left by an interrupted conversion
			return err
		}
		for _, x := range xs {
			y := *x
			y.Version, y.Chunks = packedIndexVersion, map[uint32]string{}
			if where == stateRunning { // it loses its progress
				y.takeProgress(&Index{})
				step(x.Bytes())
			} else if err := packed.convert(ctx, x, &y); err != nil {
				if status.Of(err) == status.Corrupt {
					err = fmt.Errorf("%w; run `cairn backup verify` to list all damaged objects", err)
				}
				return fmt.Errorf("cannot encrypt backup %s: %w", x.Name(), err)
			}
			if m, err := c.Plain.getMark(ctx, x.Name()); err != nil {
				return err
			} else if m.Lasting {
				if err := c.Encrypted.mark(ctx, &y, m.Why, true); err != nil {
					return err
				}
			}
			if err := c.Encrypted.putIndex(ctx, where, &y); err != nil {
				return err
			}
			if where == stateComplete {
				if err := c.Encrypted.putReceipt(ctx, &y); err != nil {
					return err
				}
			}
			all = append(all, &y)
		}
	}
	if err := c.Plain.listNames(ctx, familyDir, func(path string) error {
		if !memberPath().MatchString(path) {
			return nil
		}
		return c.Encrypted.putEmpty(ctx, path)
	}); err != nil {
		return err
	}
	bad, _, err := c.Encrypted.Verify(ctx, all, step)
	if err == nil && len(bad) > 0 {
		err = status.Errorf(status.Corrupt, "the newly encrypted data failed verification, and the unencrypted backups are unchanged: %s; remove "+
			"that object and run the command again", bad[0].Why)
	}
	return err
}
