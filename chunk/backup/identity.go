// This file creates, upgrades and recognizes repositories.

package backup

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Identity is what a cluster keeps in order to recognize and open a repository.
type Identity struct {
	ID   string        // empty before format 3
	Key  []byte        // the master key, which is a secret; nil if the repository is not encrypted
	Lock time.Duration // for how long backups are immutable; 0 if they are not
}

// Identity returns the repository's identity.
func (r *Repo) Identity() Identity {
	id := Identity{ID: r.rec.ID, Lock: time.Duration(r.rec.LockSeconds) * time.Second}
	if s, ok := r.b.(*encryptedBucket); ok {
		id.Key = append([]byte(nil), s.key[:]...)
	}
	return id
}

// Format returns the repository's format version.
func (r *Repo) Format() int {
	if r.Encrypted() {
		return max(r.rec.Version, encryptedVersion)
	}
	return max(r.rec.Version, Version)
}

func (r *Repo) needAttemptFormat(to string) error {
	if r.Format() >= attemptFormat {
		return nil
	}
	return status.Errorf(status.Unsupported, "%s has format %d, which cannot %s: run `cairn repo upgrade %s`", r.b, r.Format(), to, ids.ShellWord(r.b.String()))
}

// CheckTakesBackups fails if the repository has an old format, or a lock period that cannot be trusted. An upgrade
// is never implied: the next backups upload all their data, and an earlier release may share the repository.
func (r *Repo) CheckTakesBackups() error {
	if r.Format() < CurrentFormat {
		return status.Errorf(status.Unsupported, "%s has format %d, which takes no new backups: run `cairn repo upgrade %s`, by the repository's name if it is registered; "+
			"the next backup of each volume then writes all its data", r.b, r.Format(), ids.ShellWord(r.b.String()))
	}
	return r.checkLockPeriod()
}

// OpenKnown opens a repository for reading and writing, and fails unless it is the expected one. It
// never creates a repository. The lock period of want applies whatever the storage says. If want has
// none and the storage has one, the repository takes no backups.
func OpenKnown(ctx context.Context, b Bucket, want Identity) (*Repo, error) {
	r, err := OpenReadOnly(ctx, b, want)
	if err != nil {
		return nil, err
	}
	if d, ok := b.(*Dir); ok {
		d.writing = true
		_ = d.removeStaleTemps() // a read-only directory can still be restored from
	}
	r.readOnly = false
	return r, nil
}

// OpenReadOnly is OpenKnown for a cluster that must not write to the storage. Its restores pin nothing.
func OpenReadOnly(ctx context.Context, b Bucket, want Identity) (*Repo, error) {
	rec, err := findRecord(ctx, b)
	if kind := status.Of(err); want.ID != "" && (kind == status.NotFound || kind == status.Corrupt || err == nil && rec.ID != want.ID) {
		if was, _ := hiddenRecord(ctx, b, nil, func(rec *record, _ ObjectVersion) bool { return rec.ID == want.ID }); was != nil && was.hidden != nil {
			rec, err = was, nil
		}
	}
	if status.Of(err) == status.NotFound {
		return nil, errVanished(b)
	}
	if err != nil {
		return nil, err
	}
	var k key
	copy(k[:], want.Key)
	switch {
	case want.ID != "" && rec.ID != want.ID:
		return nil, outside(Missing, status.Errorf(status.Conflict, "%s holds another repository than the registered one: mount the right disk or share; if the "+
			"repository was replaced or encrypted, register it again", b))
	case rec.encrypted() != (want.Key != nil), rec.encrypted() && !hmac.Equal(k.derive("check"), rec.Check):
		return nil, status.Errorf(status.Permission, "%s does not have the registered encryption key: if nobody has encrypted or replaced it, it has been tampered with", b)
	}
	if want.Lock != 0 {
		rec.LockSeconds, rec.lockDoubt = int64(want.Lock/time.Second), ""
	} else if rec.LockSeconds != 0 {
		rec.lockDoubt = "the repository was registered without one; name the right one with `cairn repo set NAME --lock PERIOD`"
	}
	r := newRepo(b, rec, k)
	r.known, r.readOnly = true, true
	return r, nil
}

// NewRecoveryPhrase returns a new master key for Init.
func NewRecoveryPhrase() string { return newKey().recovery() }

// InitOptions describe a new repository. Without a recovery phrase and a passphrase, it is not
// encrypted.
type InitOptions struct {
	Recovery   string        // from NewRecoveryPhrase; if empty, a new one is chosen
	Passphrase string        // if empty, only the recovery phrase opens the repository
	Lock       time.Duration // see SetLock
}

// Init creates a repository in an empty bucket.
func Init(ctx context.Context, b Bucket, o InitOptions) (r *Repo, err error) {
	rec, k := &record{Format: formatName, Version: Version}, newKey()
	if o.Recovery != "" {
		k, err = parseRecovery(o.Recovery)
	}
	if err == nil && (o.Recovery != "" || o.Passphrase != "") {
		rec, err = newRecord(k, cmp.Or(o.Passphrase, "unknown "+rand.Text()))
	}
	if err == nil {
		err = checkEmpty(ctx, b)
	}
	if err != nil {
		return nil, err
	}
	was, err := findRecord(ctx, b)
	if _, err := orHidden(ctx, b, was, err); err == nil {
		return nil, status.Errorf(status.Exists, "%s holds a repository, although its files are hidden: open it, or use another location", b)
	}
	rec.upgrade(CurrentFormat)
	r = newRepo(b, rec, k)
	if o.Lock != 0 {
		return r, r.SetLock(ctx, o.Lock)
	}
	if err := r.putRecord(ctx); err != nil {
		return nil, err
	}
	return r, r.prepare()
}

// putRecord writes the record, and then its copy.
func (r *Repo) putRecord(ctx context.Context) error {
	if err := r.rec.put(ctx, r.raw(), formatName); err != nil || !r.Encrypted() {
		return err
	}
	return r.rec.put(ctx, r.raw(), copyName)
}

// prepare creates the directory in which a removal must be able to put its lock when the disk is full.
func (r *Repo) prepare() error {
	if d, ok := r.raw().(*Dir); ok {
		return d.makeEmptyDirs(r.stored("locks/"))
	}
	return nil
}

// Upgrade turns the repository into one of CurrentFormat, which releases before 1.2.0 refuse. Only the record
// changes, and the next backup of each volume writes all its data.
// The caller must hold the lock on the whole repository, and must not use r concurrently.
func (r *Repo) Upgrade(ctx context.Context) error {
	rec, err := findRecord(ctx, r.raw())
	if err = cmp.Or(err, r.checkWritable()); err != nil {
		return err
	}
	if rec.Version < CurrentFormat {
		rec.upgrade(CurrentFormat)
		if r.Encrypted() { // first, so that the copy never leads back to the older format
			err = rec.put(ctx, r.raw(), copyName)
		}
		if err == nil {
			err = rec.put(ctx, r.raw(), formatName)
		}
		if err != nil {
			return fmt.Errorf("cannot upgrade the repository, which needs a few KiB of free space; it is unchanged or can be upgraded again: %w", err)
		}
	}
	r.rec = *rec
	return r.prepare()
}
