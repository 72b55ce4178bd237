package backup

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"

	"github.com/cairnstore/cairn/proto/status"
)

// S3 is a Bucket in S3-compatible object storage.
type S3 struct {
	c              *minio.Client
	bucket, prefix string // prefix ends with a slash, or is empty
}

var _ VersionedBucket = (*S3)(nil)

// defaultEndpoint is used when none is set.
const defaultEndpoint = "https://s3.amazonaws.com"

// OpenS3 opens an existing bucket, given as s3://BUCKET[/PREFIX]. The endpoint and credentials come
// from the standard AWS environment variables and files.
func OpenS3(repo string) (*S3, error) { return openS3(repo, readS3Config) }

// OpenS3With is OpenS3 with the given endpoint and credentials. It does not read the environment,
// and never uses the role of this machine: the credentials may be a tenant's.
func OpenS3With(repo string, c S3Config) (*S3, error) { return openS3(repo, c.parse) }

func openS3(repo string, config func() (s3Config, error)) (*S3, error) {
	bucket, prefix, _ := strings.Cut(strings.TrimPrefix(repo, "s3://"), "/")
	if bucket == "" {
		return nil, status.Errorf(status.Invalid, "%q does not name a bucket: use s3://BUCKET/PREFIX", repo)
	}
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	cfg, err := config()
	if err != nil {
		return nil, err
	}
	secure := cfg.endpoint.Scheme == "https"
	c, err := minio.New(cfg.endpoint.Host, &minio.Options{Creds: cfg.keys, Secure: secure, Region: cfg.region, Transport: dateReader{cfg.transport}})
	if err != nil {
		return nil, fmt.Errorf("cannot use the S3 endpoint %s: %w", cfg.endpoint, err)
	}
	return &S3{c, bucket, prefix}, nil
}

func (s *S3) String() string { return strings.TrimSuffix("s3://"+s.bucket+"/"+s.prefix, "/") }

// translateError turns an S3 error into a one-sentence status error.
func (s *S3) translateError(name string, err error) error {
	var r minio.ErrorResponse
	errors.As(err, &r)
	switch r.Code {
	case minio.NoSuchKey, minio.NoSuchVersion:
		return status.Errorf(status.NotFound, "there is no %s/%s", s, name)
	case minio.NoSuchBucket:
		return outside(Missing, status.Errorf(status.Unavailable, "there is no bucket %s at %s: create it first", s.bucket, s.c.EndpointURL()))
	case minio.AccessDenied, "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken", "TokenRefreshRequired", "AllAccessDisabled", "AccountProblem":
		return outside(Denied, status.Errorf(status.Permission, "the S3 endpoint %s rejected the credentials for bucket %s (%s)", s.c.EndpointURL(), s.bucket, r.Code))
	case "RequestTimeTooSkewed":
		return outside(WrongClock, status.Errorf(status.Unavailable, "the S3 endpoint %s reports that this machine's clock is wrong: check it with `date -u`", s.c.EndpointURL()))
	case "AuthorizationHeaderMalformed", "PermanentRedirect":
		return status.Errorf(status.Invalid, "bucket %s is in another region (%s): set AWS_REGION to it", s.bucket, r.Message)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return outside(Unreachable, status.Errorf(status.Unavailable, "the certificate of the S3 endpoint %s is signed by an unknown authority: add that to the system's "+
			"certificates (for a registered repository, on its hosts), or for an s3:// argument set AWS_CA_BUNDLE", s.c.EndpointURL()))
	}
	if r.StatusCode == http.StatusInsufficientStorage || strings.Contains(r.Code, "QuotaExceeded") || strings.Contains(r.Code, "StorageFull") {
		return outside(Full, status.Errorf(status.NoSpace, "bucket %s at %s is full (%s): free some space or raise its quota", s.bucket, s.c.EndpointURL(), r.Code))
	}
	return outside(Unreachable, status.Errorf(status.Unavailable, "S3 request to %s failed for %s: %v", s.c.EndpointURL(), name, err))
}

// Put implements Bucket. S3 writes objects atomically.
func (s *S3) Put(ctx context.Context, name string, data []byte) error {
	if err := s.put(ctx, name, data, minio.PutObjectOptions{}); err != nil {
		return s.translateError(name, err)
	}
	return nil
}

// put sends a signed checksum, which buckets with object lock require. It makes a second one for the
// signature unnecessary.
func (s *S3) put(ctx context.Context, name string, data []byte, o minio.PutObjectOptions) error {
	sum := md5.Sum(data)
	o.DisableContentSha256 = true
	_, err := minio.Core{Client: s.c}.PutObject(ctx, s.bucket, s.prefix+name, bytes.NewReader(data), int64(len(data)), base64.StdEncoding.EncodeToString(sum[:]), "", o)
	return err
}

// Get implements Bucket.
func (s *S3) Get(ctx context.Context, name string) ([]byte, error) {
	return s.GetVersion(ctx, name, "")
}

// The largest objects that are read. A larger one is not cairn's, and must not exhaust the memory.
const (
	maxDataBytes  = 32 << 20
	maxIndexBytes = 1 << 30
)

// GetVersion implements VersionedBucket.
func (s *S3) GetVersion(ctx context.Context, name, id string) ([]byte, error) {
	return s.getInto(ctx, name, id, nil)
}

func (s *S3) getInto(ctx context.Context, name, id string, buf []byte) ([]byte, error) {
	body, info, _, err := minio.Core{Client: s.c}.GetObject(ctx, s.bucket, s.prefix+name, minio.GetObjectOptions{VersionID: id})
	if err != nil {
		return nil, s.translateError(name, err)
	}
	limit := int64(maxIndexBytes)
	if strings.HasPrefix(name, dataDir) {
		limit = maxDataBytes
	}
	if info.Size > limit {
		return nil, errors.Join(status.Errorf(status.Corrupt, "%s/%s is damaged: it has %d bytes", s, name, info.Size), body.Close())
	}
	b := bytes.NewBuffer(buf[:0])
	b.Grow(int(max(info.Size, 0)) + bytes.MinRead)
	_, err = b.ReadFrom(io.LimitReader(body, limit))
	if err = errors.Join(err, body.Close()); err != nil {
		return nil, s.translateError(name, err)
	}
	return b.Bytes(), nil
}

// getRange reads up to len(buf) bytes at off into buf. It returns fewer only if the object ends there.
func (s *S3) getRange(ctx context.Context, name, versionID string, off int64, buf []byte) ([]byte, error) {
	if len(buf) == 0 {
		return buf, nil
	}
	o := minio.GetObjectOptions{VersionID: versionID}
	o.Set("Range", fmt.Sprintf("bytes=%d-%d", off, off+int64(len(buf))-1))
	body, info, header, err := minio.Core{Client: s.c}.GetObject(ctx, s.bucket, s.prefix+name, o)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return buf[:0], nil
	} else if err != nil {
		return nil, s.translateError(name, err)
	}
	first, last, size := int64(0), int64(0), info.Size // if the server ignores Range
	if r := header.Get("Content-Range"); r != "" {
		if _, err = fmt.Sscanf(r, "bytes %d-%d/%d", &first, &last, &size); err != nil || first > off {
			err = fmt.Errorf("the response has the wrong range %q", r)
		}
	}
	if size >= 0 {
		buf = buf[:max(0, min(size-off, int64(len(buf))))]
	}
	if err == nil && len(buf) > 0 {
		if _, err = io.CopyN(io.Discard, body, off-first); err == nil {
			_, err = io.ReadFull(body, buf)
		}
	}
	if err = errors.Join(err, body.Close()); err != nil {
		return nil, s.translateError(name, err)
	}
	return buf, nil
}

// Size returns the size of an object.
func (s *S3) Size(ctx context.Context, name string) (int64, error) {
	info, err := s.c.StatObject(ctx, s.bucket, s.prefix+name, minio.StatObjectOptions{})
	if err != nil {
		return 0, s.translateError(name, err)
	}
	return info.Size, nil
}

// Has implements Bucket.
func (s *S3) Has(ctx context.Context, name string) (bool, error) {
	_, err := s.Size(ctx, name)
	if status.Of(err) == status.NotFound {
		return false, nil
	}
	return err == nil, err
}

// List implements Bucket.
func (s *S3) List(ctx context.Context, prefix string, each func(string) error) error {
	ctx, cancel := context.WithCancel(ctx) // stops the listing on an early return
	defer cancel()
	for o := range s.c.ListObjects(ctx, s.bucket, minio.ListObjectsOptions{Prefix: s.prefix + prefix, Recursive: true}) {
		if o.Err != nil {
			return s.translateError(prefix, o.Err)
		}
		if err := each(strings.TrimPrefix(o.Key, s.prefix)); err != nil {
			return err
		}
	}
	return ctx.Err() // a canceled listing may just end
}

// Remove implements Bucket.
func (s *S3) Remove(ctx context.Context, name string) error {
	if err := s.c.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{}); err != nil {
		return s.translateError(name, err)
	}
	return nil
}
