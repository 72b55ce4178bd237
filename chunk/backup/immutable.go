// This file makes backups immutable with the storage's object locks.

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// In an immutable repository, each object that an index names, and the record, is locked until the
// index's date before the index is written. The date is at least one period after the backup began,
// rounded up to a third of the period. Backups with the same date as their base lock only what they
// add.

// The limits of the lock period.
const (
	MinLock = time.Hour
	MaxLock = 20 * 365 * 24 * time.Hour
)

const (
	maxClockSkew = time.Hour       // between this machine and the storage; a wrong lock cannot be undone
	probeLock    = 5 * time.Minute // for how long a probe is locked
	probeDir     = "probes/"
)

// ErrLocked is the cause of the error for deleting something that is still immutable.
var ErrLocked = errors.New("immutable")

// Immutable reports whether the repository locks its backups.
func (r *Repo) Immutable() bool { return r.rec.LockSeconds > 0 }

// FormerLock returns a period other than the present one that an earlier version of the record has,
// or 0. Anybody with the storage's credentials may have changed it.
func (r *Repo) FormerLock() time.Duration { return time.Duration(r.rec.formerLock) * time.Second }

// checkLockPeriod fails if the lock period may be an intruder's. A short one would leave backups
// unprotected, and a long one cannot be undone.
func (r *Repo) checkLockPeriod() error {
	if r.rec.lockDoubt == "" {
		return nil
	}
	return status.Errorf(status.Conflict, "the lock period that is recorded in %s cannot be trusted: %s", r.b, r.rec.lockDoubt)
}

// storageTime returns the storage's time in seconds, and fails if this machine disagrees.
func (r *Repo) storageTime(ctx context.Context) (int64, error) {
	b, ok := r.raw().(VersionedBucket)
	if !ok {
		return 0, status.Errorf(status.Unsupported, "%s cannot make backups immutable: that needs an S3 bucket with Object Lock", r.b)
	}
	now, err := b.Now(ctx)
	if here := r.now(); err == nil && here.Sub(now).Abs() >= maxClockSkew {
		err = outside(WrongClock, status.Errorf(status.Unavailable, "the time is %s on this machine and %s at %s, and a lock with a wrong date cannot be undone: "+
			"correct the clock", here.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339), r.b))
	}
	return now.Unix(), err
}

// lockDate returns the date of a backup that begins now.
func (r *Repo) lockDate(now int64) int64 {
	third := max(1, r.rec.LockSeconds/3)
	return (now + r.rec.LockSeconds + third - 1) / third * third
}

// runsOut reports whether less than two thirds of the period are left until a date.
func (r *Repo) runsOut(until, now int64) bool { return until-now < r.rec.LockSeconds*2/3 }

// SetLock makes all later backups immutable for a period, after proving that the storage enforces
// locks. The period can be changed, but not removed. Encrypt the repository first. The caller must
// not use r concurrently.
func (r *Repo) SetLock(ctx context.Context, period time.Duration) error {
	if period < MinLock || period > MaxLock {
		return status.Errorf(status.Invalid, "the lock period must be between 1 hour and 20 years")
	}
	if err := cmp.Or(r.needAttemptFormat("make backups immutable"), r.checkWritable()); err != nil {
		return err
	}
	now, err := r.storageTime(ctx)
	if err != nil {
		return err
	}
	if err := r.proveLock(ctx, time.Unix(now, 0).Add(probeLock)); err != nil {
		return err
	}
	if seconds := int64(period / time.Second); seconds != r.rec.LockSeconds {
		was := r.rec.LockSeconds
		r.rec.LockSeconds = seconds
		if err := r.putRecord(ctx); err != nil {
			r.rec.LockSeconds = was
			return err
		}
	}
	r.rec.lockDoubt = ""
	return nil // the first backup locks the record
}

// proveLock locks a probe, extends its lock and tries to delete it.
func (r *Repo) proveLock(ctx context.Context, until time.Time) error {
	b, name := r.versions(), probeDir+r.randomName()
	failed := func(why error) error {
		if cause := Outside(why); cause != "" && cause != Denied {
			return why
		}
		return status.Errorf(status.Unsupported, "%s cannot make backups immutable: %v; use a bucket that was created with Object Lock, and credentials that may "+
			"list versions and get and set their retention", r.b, why)
	}
	if err := b.PutLocked(ctx, name, []byte(name), until); err != nil {
		return failed(err)
	}
	vs, err := versionsOf(ctx, b, name)
	if err == nil && len(vs) == 0 {
		err = errors.New("it lists no versions")
	}
	if err != nil {
		return failed(err)
	}
	id := vs[0].ID
	if is, err := b.LockedUntil(ctx, name, id); err != nil || is.Before(until) {
		return failed(cmp.Or(err, errors.New("it did not lock a test object in compliance mode")))
	}
	if err := b.LockVersion(ctx, name, id, until.Add(time.Second)); err != nil {
		return failed(err)
	}
	refusal := b.RemoveVersion(ctx, name, id)
	_, err = b.GetVersion(ctx, name, id)
	switch {
	case status.Of(err) == status.NotFound:
		return failed(errors.New("a locked test object could be deleted"))
	case err != nil:
		return failed(err)
	case Outside(refusal) == Unreachable: // which proves nothing
		return refusal
	}
	return nil
}

// removeProbes deletes the probes whose locks have ended.
func (r *Repo) removeProbes(ctx context.Context) error {
	if r.readOnly || !r.versioned() {
		return nil
	}
	return r.versions().Versions(ctx, probeDir, func(vs []ObjectVersion) error {
		for _, v := range vs {
			if isProbe(v.Name) {
				_ = r.versions().RemoveVersion(ctx, v.Name, v.ID) // if it is still locked, the next sweep tries again
			}
		}
		return nil
	})
}

func isProbe(name string) bool {
	return strings.HasPrefix(name, probeDir) && lockPath().MatchString("locks/"+name[len(probeDir):])
}

// chooseDate gives a backup its date, and a new one if it has been running for a third of the period.
// All chunks that it has by then are yet to be locked.
func (b *backupRun) chooseDate(ctx context.Context) error {
	r, x := b.r, b.x
	if !r.Immutable() {
		x.LockedUntilUnix = 0
		return nil
	}
	if err := r.checkLockPeriod(); err != nil { // a resumed backup may not have called Begin
		return err
	}
	first := b.now == 0
	now, err := r.storageTime(ctx)
	if err != nil {
		return err
	}
	b.now = now
	again := b.trusted && x.Left.SafeUntilUnix <= now // the last round has outlasted the locks that it relied on
	b.trusted = false
	if date := r.lockDate(now); first && x.LockedUntilUnix < date || r.runsOut(x.LockedUntilUnix, now) {
		if len(x.Left.Lock) == 0 && !again {
			x.Left.SafeUntilUnix = x.LockedUntilUnix
		}
		x.LockedUntilUnix, again = date, true
	}
	if again {
		b.locker = nil
		for c := range x.Chunks {
			x.Left.Lock[c] = true
		}
	}
	return nil
}

// lockVersion locks a version until a date, unless it is locked for longer.
func (r *Repo) lockVersion(ctx context.Context, v ObjectVersion, until int64) error {
	is, err := r.versions().LockedUntil(ctx, v.Name, v.ID)
	if err != nil || is.Unix() >= until {
		return err
	}
	return r.extendLock(ctx, v, until)
}

// extendLock is lockVersion for a version that is most likely locked for less time.
func (r *Repo) extendLock(ctx context.Context, v ObjectVersion, until int64) (err error) {
	if err = r.versions().LockVersion(ctx, v.Name, v.ID, time.Unix(until, 0)); err != nil {
		if is, again := r.versions().LockedUntil(ctx, v.Name, v.ID); again == nil && is.Unix() >= until {
			return nil // another backup has locked it for longer meanwhile
		}
	}
	return err
}

// secureDependencies checks that the parts of a document are complete. In an immutable repository it
// locks them and the record.
func (r *Repo) secureDependencies(ctx context.Context, x *Index, until, now int64, step func(int64)) error {
	for _, name := range x.Parts {
		part, err := r.Find(ctx, name)
		if err == nil && len(part.Parts) > 0 {
			err = status.Errorf(status.Invalid, "%s has parts of its own", name)
		}
		if err == nil && r.Immutable() {
			err = r.lockBackup(ctx, part, until, now, step)
		}
		if err != nil {
			return fmt.Errorf("%s needs backup %s: %w", x.Name(), name, err)
		}
	}
	if !r.Immutable() {
		return nil
	}
	_, vs, err := immutableRecords(ctx, r.versions())
	if err == nil && len(vs) == 0 {
		err = status.Errorf(status.Unavailable, "no version of %s/%s says that the repository is immutable: check that the credentials may list versions, "+
			"and register the repository again", r.b, formatName)
	}
	if err != nil {
		return err
	}
	return cmp.Or(r.lockVersion(ctx, vs[0], until), r.lockVersion(ctx, vs[len(vs)-1], until))
}

// indexVersion returns the version of a backup's index that counts, and the date of its lock.
func (r *Repo) indexVersion(ctx context.Context, x *Index) (ObjectVersion, int64, error) {
	path := x.file(stateComplete).path()
	vs, err := versionsOf(ctx, r.versions(), r.stored(path))
	if err != nil {
		return ObjectVersion{}, 0, err
	}
	v, err := r.firstIntact(ctx, path, withoutMarkers(vs), func(raw []byte) error { _, err := r.decodeIndex(path, raw); return err })
	if err != nil {
		return v, 0, err
	}
	until, err := r.versions().LockedUntil(ctx, v.Name, v.ID)
	return v, until.Unix(), err
}

// confirmedDate returns the date of a complete backup, or 0 unless its index is locked until then. A
// repository that was copied to another bucket has the dates, but not the locks.
func (r *Repo) confirmedDate(ctx context.Context, x *Index) (int64, error) {
	if !r.Immutable() || !r.versioned() || x.LockedUntilUnix == 0 {
		return 0, nil
	}
	_, is, err := r.indexVersion(ctx, x)
	if kind := status.Of(err); kind == status.NotFound || kind == status.Corrupt {
		return 0, nil
	}
	if err != nil || is < x.LockedUntilUnix {
		return 0, err
	}
	return x.LockedUntilUnix, nil
}

// confirmLocks clears the date of a resumed backup whose objects have lost their locks, as they do
// when the repository is copied to another bucket. One object tells, so the entry is saved before any
// is locked again.
func (b *backupRun) confirmLocks(ctx context.Context) error {
	r, x := b.r, b.x
	if !r.Immutable() || !r.versioned() || x.Left == nil || x.LockedUntilUnix == 0 {
		return nil
	}
	chunks := slices.DeleteFunc(slices.Sorted(maps.Keys(x.Chunks)), func(c uint32) bool { return x.Left.Lock[c] })
	if len(chunks) == 0 {
		return nil
	}
	vs, err := versionsOf(ctx, r.versions(), x.list(chunks[0]).path())
	if err != nil {
		return err
	}
	for _, v := range withoutMarkers(vs) {
		is, err := r.versions().LockedUntil(ctx, v.Name, v.ID)
		if err != nil && status.Of(err) != status.NotFound || is.Unix() >= x.LockedUntilUnix {
			return err
		}
	}
	x.LockedUntilUnix, x.Left.SafeUntilUnix = 0, 0
	return r.putIndex(ctx, stateRunning, x)
}

// lockBackup extends the lock of a complete backup. The index comes last, so its date holds for all.
func (r *Repo) lockBackup(ctx context.Context, x *Index, until, now int64, step func(int64)) error {
	v, is, err := r.indexVersion(ctx, x)
	if err != nil || is >= until {
		return err
	}
	lock, found := r.lockLoose, r.newDamage()
	if x.packed() {
		lock = r.lockPacks
	}
	damage := lock(ctx, x, until, is > now+int64(maxClockSkew.Seconds()), found, step)
	err = found.record(ctx, []*Index{x}, func() { step(0) })
	if err != nil || damage != nil && (!x.packed() || status.Of(damage) != status.Corrupt) { // what is left of packs stays locked
		return cmp.Or(err, damage)
	}
	if err := r.secureDependencies(ctx, x, until, now, step); err != nil {
		return err
	}
	return cmp.Or(r.lockVersion(ctx, v, until), damage)
}

// RenewLock locks a complete backup for another period if less than two thirds of one are left, and
// returns the date of its lock. Call it regularly for the newest backup, which then stays immutable
// even if no other follows. It does nothing unless the repository is immutable.
func (r *Repo) RenewLock(ctx context.Context, x *Index) (time.Time, error) {
	return r.RenewLockWithProgress(ctx, x, func(int64) {})
}

// RenewLockWithProgress is RenewLock that calls step with 0 after each chunk.
func (r *Repo) RenewLockWithProgress(ctx context.Context, x *Index, step func(int64)) (time.Time, error) {
	if err := cmp.Or(r.checkWritable(), r.checkLockPeriod()); err != nil || !r.Immutable() {
		return time.Time{}, err
	}
	now, err := r.storageTime(ctx)
	if err != nil {
		return time.Time{}, err
	}
	_, until, err := r.indexVersion(ctx, x)
	if err == nil && r.runsOut(until, now) {
		until = r.lockDate(now)
		err = r.lockBackup(ctx, x, until, now, step)
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("cannot renew the lock of backup %s: %w", x.Name(), err)
	}
	return time.Unix(until, 0).UTC(), nil
}

// checkUnlocked fails with ErrLocked if a version of a file is locked.
func (r *Repo) checkUnlocked(ctx context.Context, name, what string) error {
	if !r.versioned() { // a copy of an immutable repository in a directory
		return nil
	}
	vs, err := versionsOf(ctx, r.versions(), r.stored(name))
	for _, v := range withoutMarkers(vs) {
		if err == nil {
			err = r.checkVersionUnlocked(ctx, v, what+" in "+ids.ShellWord(r.b.String()))
		}
	}
	return err
}

func (r *Repo) checkVersionUnlocked(ctx context.Context, v ObjectVersion, what string) error {
	until, err := r.versions().LockedUntil(ctx, v.Name, v.ID)
	if err != nil {
		return err
	}
	now, err := r.versions().Now(ctx)
	if err == nil && !until.Before(now) {
		err = status.Errorf(status.Held, "%s is %w until %s: it can be deleted after that", what, ErrLocked, until.UTC().Format(time.RFC3339))
	}
	return err
}
