// This file implements versions and Object Lock for S3.

package backup

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// Versions implements VersionedBucket. S3 lists the versions of a key from the newest to the oldest.
// Some servers list the delete markers separately, so the whole listing is collected first.
func (s *S3) Versions(ctx context.Context, prefix string, each func([]ObjectVersion) error) error {
	byName := map[string][]ObjectVersion{}
	var names []string
	for o := range s.objects(ctx, prefix, true) {
		if o.Err != nil {
			return s.versionsError(prefix, o.Err)
		}
		name := o.Key
		if byName[name] == nil {
			names = append(names, name)
		}
		byName[name] = append(byName[name], ObjectVersion{name, cmp.Or(o.VersionID, "null"), writtenAt(o), o.IsDeleteMarker})
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	for _, name := range names {
		vs := byName[name]
		slices.Reverse(vs)
		slices.SortStableFunc(vs, func(a, b ObjectVersion) int { return a.Modified.Compare(b.Modified) })
		if err := each(vs); err != nil {
			return err
		}
	}
	return nil
}

// versionsError is translateError for a listing of versions, which servers without them refuse with
// codes of their own.
func (s *S3) versionsError(prefix string, err error) error {
	r, _ := errors.AsType[minio.ErrorResponse](err)
	refused := r.StatusCode == http.StatusBadRequest && r.Code != "RequestTimeout" || r.StatusCode == http.StatusNotFound
	if err = s.translateError(prefix, err); refused && prefix == formatName && Outside(err) == Unreachable {
		return status.Errorf(status.Unsupported, "the S3 endpoint %s does not list versions (%s): check the bucket's versioning", s.c.EndpointURL(), r.Code)
	}
	return err
}

// ulid matches the version IDs of Versity's gateway, which begin with their time in milliseconds.
var ulid = lazy.Regexp(`^0[1-3][` + ulidDigits + `]{24}$`)

const ulidDigits = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"

// writtenAt returns the time at which a version was written. Versity's gateway changes LastModified
// when another version covers it.
func writtenAt(o minio.ObjectInfo) time.Time {
	if !ulid().MatchString(o.VersionID) {
		return o.LastModified
	}
	ms := int64(0)
	for _, digit := range o.VersionID[:10] {
		ms = ms<<5 | int64(strings.IndexRune(ulidDigits, digit))
	}
	return time.UnixMilli(ms)
}

// lockError is translateError for requests that a bucket rejects if it has no Object Lock, or if the
// version is locked.
func (s *S3) lockError(name string, err error) error {
	if err == nil {
		return nil
	}
	var r minio.ErrorResponse
	if errors.As(err, &r) && (r.Code == "InvalidRequest" || r.Code == "InvalidArgument" || r.Code == "InvalidBucketState" || r.Code == "NotImplemented" || r.Code == "ObjectLocked") {
		return status.Errorf(status.Unsupported, "the S3 endpoint %s refused a request for %s: %s", s.c.EndpointURL(), name, r.Message)
	}
	return s.translateError(name, err)
}

// RemoveVersion implements VersionedBucket.
func (s *S3) RemoveVersion(ctx context.Context, name, id string) error {
	err := s.lockError(name, s.c.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{VersionID: id}))
	if status.Of(err) == status.NotFound {
		return nil
	}
	return err
}

// PutLocked implements VersionedBucket, in compliance mode.
func (s *S3) PutLocked(ctx context.Context, name string, data []byte, until time.Time) error {
	return s.lockError(name, s.put(ctx, name, data, minio.PutObjectOptions{Mode: minio.Compliance, RetainUntilDate: until.UTC()}))
}

// LockVersion implements VersionedBucket, in compliance mode.
func (s *S3) LockVersion(ctx context.Context, name, id string, until time.Time) error {
	mode := minio.Compliance
	return s.lockError(name, s.c.PutObjectRetention(ctx, s.bucket, s.prefix+name, minio.PutObjectRetentionOptions{Mode: &mode, RetainUntilDate: &until, VersionID: id}))
}

// LockedUntil implements VersionedBucket. A lock in governance mode can be lifted, and does not count.
// It asks twice if it must: Versity's gateway omits the lock from the headers of a version that is not
// the current one, and servers disagree on the error of GetObjectRetention for an unlocked version.
func (s *S3) LockedUntil(ctx context.Context, name, id string) (time.Time, error) {
	info, err := s.c.StatObject(ctx, s.bucket, s.prefix+name, minio.StatObjectOptions{VersionID: id})
	switch mode := info.Metadata.Get("X-Amz-Object-Lock-Mode"); {
	case err == nil && mode == "":
		return s.retention(ctx, name, id)
	case err != nil || mode != minio.Compliance.String():
		return time.Time{}, s.lockError(name, err)
	}
	until, err := time.Parse(time.RFC3339, info.Metadata.Get("X-Amz-Object-Lock-Retain-Until-Date"))
	if err != nil {
		return until, status.Errorf(status.Unsupported, "the S3 endpoint %s reports an invalid date for the lock of %s: %v", s.c.EndpointURL(), name, err)
	}
	return until, nil
}

// retention is LockedUntil for a version that exists, by GetObjectRetention.
func (s *S3) retention(ctx context.Context, name, id string) (time.Time, error) {
	mode, until, err := s.c.GetObjectRetention(ctx, s.bucket, s.prefix+name, id)
	switch code := minio.ToErrorResponse(err).StatusCode; {
	case code == http.StatusBadRequest, code == http.StatusNotFound: // it has no lock
	case err != nil:
		return time.Time{}, s.lockError(name, err)
	case *mode == minio.Compliance && until != nil:
		return *until, nil
	}
	return time.Time{}, nil
}

// Now implements VersionedBucket. Every response has the server's time, even a refusal.
func (s *S3) Now(ctx context.Context) (time.Time, error) {
	var now time.Time
	_, err := s.Has(context.WithValue(ctx, dateKey{}, &now), formatName)
	if !now.IsZero() && Outside(err) != Unreachable {
		return now, nil
	}
	return now, cmp.Or(err, status.Errorf(status.Unsupported, "the S3 endpoint %s does not report its time", s.c.EndpointURL()))
}
