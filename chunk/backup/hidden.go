// This file finds a repository whose record was deleted or replaced in a versioned bucket.

package backup

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// hiddenRecord returns the newest intact version of the record that wanted accepts, or otherwise cause.
// A repository with such a record can only be read as of a time.
func hiddenRecord(ctx context.Context, b Bucket, cause error, wanted func(*record, ObjectVersion) bool) (*record, error) {
	vb, ok := b.(VersionedBucket)
	if !ok {
		return nil, cause
	}
	vs, err := versionsOf(ctx, vb, formatName)
	if err != nil { // the storage or the credentials may not allow it
		return nil, cmp.Or(ctx.Err(), cause)
	}
	for i, v := range slices.Backward(vs) {
		if v.Marker {
			continue
		}
		raw, err := vb.GetVersion(ctx, v.Name, v.ID)
		if Outside(err) == Unreachable {
			return nil, err
		}
		if rec, err := decodeRecord(formatName, raw); err == nil && wanted(rec, v) {
			if i+1 < len(vs) {
				rec.hidden = outside(Missing, status.Errorf(status.Unavailable, "the repository in %s was deleted or overwritten at %s, but the bucket has its earlier versions: "+
					"read it with --as-of and an earlier time, and use another location for new backups", b, vs[i+1].Modified.UTC().Format(time.RFC3339)))
			}
			return rec, nil
		}
	}
	return nil, cause
}

// orHidden returns the result of findRecord, or the newest hidden record if there is no intact one.
func orHidden(ctx context.Context, b Bucket, rec *record, err error) (*record, error) {
	if kind := status.Of(err); kind != status.NotFound && kind != status.Corrupt {
		return rec, err
	}
	rec, hiddenErr := hiddenRecord(ctx, b, err, func(*record, ObjectVersion) bool { return true })
	if hiddenErr == nil && rec.hidden == nil { // the current one, which findRecord has rejected
		return nil, err
	}
	return rec, hiddenErr
}

// OpenAsOf is Open and AsOf, also for a repository that has been replaced since.
func OpenAsOf(ctx context.Context, b Bucket, p *Passphrase, t time.Time) (*Repo, error) {
	r, err := Open(ctx, b, false, p)
	if err != nil || !r.Immutable() { // otherwise findRecord has chosen the version
		then, _ := hiddenRecord(ctx, b, nil, func(_ *record, v ObjectVersion) bool { return !v.Modified.After(t) })
		if then != nil && then.hidden != nil && (err != nil || then.ID != r.rec.ID && then.ID != "") {
			r, err = openRecord(ctx, b, then, p)
		}
	}
	if err != nil {
		return nil, err
	}
	return r.AsOf(t)
}

// Hidden returns an error if the repository can only be read as of a time.
func (r *Repo) Hidden() error { return r.rec.hidden }
