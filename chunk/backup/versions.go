// This file reads, writes, lists and removes a repository's files, in the way that an immutable
// repository needs: there, a file can be hidden by a delete marker or by a newer version.

package backup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// ObjectVersion is one version of an object, or a delete marker.
type ObjectVersion struct {
	Name, ID string
	Modified time.Time
	Marker   bool
}

// VersionedBucket is a Bucket that may keep the earlier versions of its objects, and lock them.
type VersionedBucket interface {
	Bucket
	// Versions returns the versions of the objects whose names start with prefix, one object at a
	// time, the oldest version first.
	Versions(ctx context.Context, prefix string, each func([]ObjectVersion) error) error
	// GetVersion reads a version.
	GetVersion(ctx context.Context, name, id string) ([]byte, error)
	// RemoveVersion permanently deletes a version. A missing version is not an error.
	RemoveVersion(ctx context.Context, name, id string) error
	// PutLocked is Put for a version that nobody can delete until a date.
	PutLocked(ctx context.Context, name string, data []byte, until time.Time) error
	// LockVersion locks a version until a date that is later than its current one.
	LockVersion(ctx context.Context, name, id string, until time.Time) error
	// LockedUntil returns the date until which nobody can delete a version, or the zero time.
	LockedUntil(ctx context.Context, name, id string) (time.Time, error)
	// Now returns the storage's time.
	Now(ctx context.Context) (time.Time, error)
}

// raw returns the bucket beneath the encryption.
func (r *Repo) raw() Bucket {
	if s, ok := r.b.(*encryptedBucket); ok {
		return s.Bucket
	}
	return r.b
}

// stored returns the name that a file has in r.raw().
func (r *Repo) stored(name string) string {
	if s, ok := r.b.(*encryptedBucket); ok {
		return s.stored(name)
	}
	return name
}

// plainPath reverses stored, and reports whether the name is authentic.
func (r *Repo) plainPath(stored string) (string, bool) {
	if s, ok := r.b.(*encryptedBucket); ok {
		return s.plainPath(stored)
	}
	return stored, true
}

// versioned reports whether hidden versions count.
func (r *Repo) versioned() bool {
	_, can := r.raw().(VersionedBucket)
	return can && (r.Immutable() || !r.asOf.IsZero())
}

// versions returns the storage of a repository for which versioned is true.
func (r *Repo) versions() VersionedBucket { return r.raw().(VersionedBucket) }

// writtenOnce reports whether cairn never gives a file, or the files below a prefix, other content.
// Their oldest intact version is the right one, and a delete marker on them is not cairn's.
func writtenOnce(name string) bool {
	return strings.HasPrefix(name, dataDir) || strings.HasPrefix(name, stateComplete.dir()) || strings.HasPrefix(name, condemnedDir)
}

// AsOf returns a read-only view that lists the complete backups as they were at a time. It shows
// the backups that were hidden since, and none that were added.
func (r *Repo) AsOf(t time.Time) (*Repo, error) {
	view := *r
	if view.asOf = t; t.IsZero() || !view.versioned() {
		return nil, status.Errorf(status.Invalid, "%s cannot be listed as of a time: that needs a time, and an S3 bucket with versioning", r.b)
	}
	return &view, nil
}

func (r *Repo) checkWritable() error {
	if r.readOnly {
		return status.Errorf(status.Permission, "%s is registered as read-only: run this in the cluster that writes to it", r.b)
	}
	if !r.asOf.IsZero() {
		return status.Errorf(status.Permission, "%s is opened as of %s, and cannot be changed", r.b, r.asOf.UTC().Format(time.RFC3339))
	}
	return r.rec.hidden
}

// versionsOf returns the versions of one object, the oldest first.
func versionsOf(ctx context.Context, b VersionedBucket, stored string) (found []ObjectVersion, err error) {
	err = b.Versions(ctx, stored, func(vs []ObjectVersion) error {
		if vs[0].Name == stored {
			found = append(found, vs...)
		}
		return nil
	})
	return found, err
}

func withoutMarkers(vs []ObjectVersion) []ObjectVersion {
	return slices.DeleteFunc(vs, func(v ObjectVersion) bool { return v.Marker })
}

// listNames calls each for the files below prefix, including hidden ones that count.
func (r *Repo) listNames(ctx context.Context, prefix string, each func(string) error) error {
	switch {
	case r.rec.hidden != nil && r.asOf.IsZero():
		return r.rec.hidden
	case !r.versioned(), !writtenOnce(prefix) && r.asOf.IsZero():
		return r.b.List(ctx, prefix, each)
	case !writtenOnce(prefix):
		return nil
	}
	names := map[string]bool{}
	err := r.versions().Versions(ctx, r.stored(prefix), func(vs []ObjectVersion) error {
		if name, own := r.plainPath(vs[0].Name); own && r.existed(vs) {
			names[name] = true
		}
		return nil
	})
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if err == nil {
			err = each(name)
		}
	}
	return err
}

// existed reports whether the file with these versions counts. In an immutable repository cairn
// deletes by version, so delete markers never count there.
func (r *Repo) existed(vs []ObjectVersion) (exists bool) {
	for _, v := range vs {
		if r.asOf.IsZero() || !v.Modified.After(r.asOf) {
			exists = !v.Marker || exists && r.Immutable()
		}
	}
	return exists
}

// read passes the content of a file to accept, which rejects a damaged one.
func (r *Repo) read(ctx context.Context, name string, accept func([]byte) error) error {
	return r.readInto(ctx, name, nil, accept)
}

// readInto is read with a buffer that it may use.
func (r *Repo) readInto(ctx context.Context, name string, buf []byte, accept func([]byte) error) error {
	hidden := r.versioned() && writtenOnce(name)
	if !hidden || strings.HasPrefix(name, dataDir) { // whose name proves its content
		raw, err := getInto(ctx, r.b, name, buf)
		if err == nil {
			err = accept(raw)
		}
		if err == nil || !hidden {
			return err
		}
	}
	vs, err := versionsOf(ctx, r.versions(), r.stored(name))
	if err == nil {
		_, err = r.firstIntact(ctx, name, withoutMarkers(vs), accept)
	}
	return err
}

// firstIntact returns the oldest of the versions that accept accepts.
func (r *Repo) firstIntact(ctx context.Context, name string, vs []ObjectVersion, accept func([]byte) error) (ObjectVersion, error) {
	var first error
	for _, v := range vs {
		raw, err := r.versions().GetVersion(ctx, v.Name, v.ID)
		if s, ok := r.b.(*encryptedBucket); ok && err == nil {
			raw, err = s.unseal(name, raw)
		}
		if err == nil {
			err = accept(raw)
		}
		switch kind := status.Of(err); {
		case err == nil:
			return v, nil
		case kind == status.NotFound:
		case kind == status.Corrupt:
			first = cmp.Or(first, err)
		case !strings.HasPrefix(name, dataDir): // a later version must not pass for the oldest
			return v, err
		default:
			first = err
		}
	}
	return ObjectVersion{}, cmp.Or(first, status.Errorf(status.NotFound, "there is no %s/%s", r.b, r.stored(name)))
}

// write writes a file, and locks it until a date other than 0.
func (r *Repo) write(ctx context.Context, name string, data []byte, lockUntil int64) error {
	err := withBuffer(func(buf []byte) error {
		if s, ok := r.b.(*encryptedBucket); ok {
			data = s.seal(buf, name, data)
		}
		return r.writeStored(ctx, name, data, lockUntil)
	})
	if err == nil && r.versioned() && !writtenOnce(name) { // entries are saved every few seconds
		if err = r.removeVersions(ctx, name, 1); errors.Is(err, ErrLocked) {
			return nil // by the bucket's default retention
		}
	}
	return err
}

// writeStored is write for content that needs no more encryption.
func (r *Repo) writeStored(ctx context.Context, name string, data []byte, lockUntil int64) error {
	if err := r.checkWritable(); err != nil {
		return err
	}
	if lockUntil != 0 && r.versioned() {
		return r.versions().PutLocked(ctx, r.stored(name), data, time.Unix(lockUntil, 0))
	}
	return r.raw().Put(ctx, r.stored(name), data)
}

// putEmpty writes a file whose name says everything. It fits on a full disk.
func (r *Repo) putEmpty(ctx context.Context, name string) error {
	return r.writeStored(ctx, name, nil, 0)
}

// remove deletes a file with all its versions, or fails with ErrLocked.
func (r *Repo) remove(ctx context.Context, name string) error {
	if err := r.checkWritable(); err != nil {
		return err
	}
	if r.versioned() {
		// Only the bucket's default retention locks the other files. A delete marker hides them.
		if err := r.removeVersions(ctx, name, 0); writtenOnce(name) || !errors.Is(err, ErrLocked) {
			return err
		}
	}
	return r.b.Remove(ctx, name)
}

// removeVersions deletes all but the newest keep versions of a file, the oldest first.
func (r *Repo) removeVersions(ctx context.Context, name string, keep int) error {
	vs, err := versionsOf(ctx, r.versions(), r.stored(name))
	if err != nil {
		return err
	}
	for _, v := range vs[:max(0, len(vs)-keep)] {
		if err := r.versions().RemoveVersion(ctx, v.Name, v.ID); err != nil {
			if locked := r.checkVersionUnlocked(ctx, v, r.b.String()+"/"+v.Name); errors.Is(locked, ErrLocked) {
				return locked
			}
			return err
		}
	}
	return nil
}

// findRecord reads a repository's format record. If the repository has ever been immutable, later
// versions cannot change that, nor its ID or its key.
func findRecord(ctx context.Context, b Bucket) (*record, error) {
	if vb, ok := b.(VersionedBucket); ok {
		recs, _, err := immutableRecords(ctx, vb)
		if err != nil {
			return nil, err
		}
		if n := len(recs); n > 0 {
			if n > 1 {
				recs[n-1].first = recs[0]
			}
			if i := slices.IndexFunc(recs, func(rec *record) bool { return rec.LockSeconds != recs[n-1].LockSeconds }); i >= 0 {
				recs[n-1].formerLock = recs[i].LockSeconds
				recs[n-1].lockDoubt = "it was changed, which anybody with the credentials can do; back up to the repository by its registered name, " +
					"or register it with `cairn repo add NAME LOCATION --lock PERIOD`"
			}
			return recs[n-1], nil
		}
	}
	rec, err := readRecord(ctx, b, formatName)
	if err == nil && rec.LockSeconds != 0 {
		rec.lockDoubt = "the earlier versions of its record cannot be read; use an S3 bucket with Object Lock and credentials that may list versions, and try again"
	}
	return rec, err
}

// immutableRecords returns the oldest version of the record that has a lock period, and the later
// ones of the same repository.
func immutableRecords(ctx context.Context, b VersionedBucket) (recs []*record, versions []ObjectVersion, err error) {
	vs, err := versionsOf(ctx, b, formatName)
	if Outside(err) == Unreachable {
		return nil, nil, err
	} else if err != nil { // the storage or the credentials may not allow it, and then nothing is immutable
		return nil, nil, ctx.Err()
	}
	for _, v := range withoutMarkers(vs) {
		raw, err := b.GetVersion(ctx, v.Name, v.ID)
		if Outside(err) == Unreachable && len(recs) == 0 && len(vs) > 1 {
			return nil, nil, err
		}
		rec, err := decodeRecord(formatName, raw)
		if err != nil || rec.Version < attemptFormat || rec.LockSeconds == 0 {
			continue
		}
		if len(recs) == 0 || rec.ID == recs[0].ID && rec.encrypted() == recs[0].encrypted() && slices.Equal(rec.Check, recs[0].Check) {
			recs, versions = append(recs, rec), append(versions, v)
		}
	}
	return recs, versions, nil
}

// getInto is b.Get with a buffer that it may use.
func getInto(ctx context.Context, b Bucket, name string, buf []byte) ([]byte, error) {
	switch b := b.(type) {
	case *encryptedBucket:
		return b.getInto(ctx, name, buf)
	case *Dir:
		return reread(func() ([]byte, error) { return b.getInto(name, buf) })
	case *S3:
		return b.getInto(ctx, name, "", buf)
	}
	return b.Get(ctx, name)
}
