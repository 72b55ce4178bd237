package backup

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"iter"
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
	via := cfg.transport.Clone()
	via.MaxIdleConnsPerHost, via.ResponseHeaderTimeout = s3Connections, 0
	c, err := minio.New(cfg.endpoint.Host, &minio.Options{Creds: cfg.keys, Secure: cfg.endpoint.Scheme == "https", Region: cfg.region,
		BucketLookup: addressing[cfg.endpoint.RawQuery], MaxRetries: s3Tries, Transport: s3Transport{via}})
	if err != nil {
		return nil, fmt.Errorf("cannot use the S3 endpoint %s: %w", cfg.endpoint, err)
	}
	return &S3{c, bucket, prefix}, nil
}

func (s *S3) String() string { return strings.TrimSuffix("s3://"+s.bucket+"/"+s.prefix, "/") }

// Endpoint returns the URL of the service.
func (s *S3) Endpoint() string { return s.c.EndpointURL().String() }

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

// download passes the response to receive, again after each broken transfer.
func (s *S3) download(ctx context.Context, name string, o minio.GetObjectOptions, receive receiver) error {
	body, _, _, err := minio.Core{Client: s.c}.GetObject(context.WithValue(ctx, receiverKey{}, receive), s.bucket, s.prefix+name, o)
	if err != nil {
		return err
	}
	return body.Close()
}

func (s *S3) getInto(ctx context.Context, name, id string, buf []byte) ([]byte, error) {
	limit := int64(maxIndexBytes)
	if strings.HasPrefix(name, dataDir) {
		limit = maxDataBytes
	}
	var size int64
	b := bytes.NewBuffer(buf[:0])
	err := s.download(ctx, name, minio.GetObjectOptions{VersionID: id}, func(resp *http.Response, body io.Reader) error {
		if size = resp.ContentLength; size > limit {
			return nil
		}
		b.Reset()
		b.Grow(int(max(size, 0)) + bytes.MinRead)
		n, err := b.ReadFrom(io.LimitReader(body, limit))
		if err != nil || size >= 0 {
			return err
		}
		// Without a length, a broken response looks complete.
		info, err := s.c.StatObject(ctx, s.bucket, s.prefix+name, minio.StatObjectOptions{VersionID: id})
		if size = info.Size; err == nil && n < min(size, limit) {
			return io.ErrUnexpectedEOF
		}
		return err
	})
	if err != nil {
		return nil, s.translateError(name, err)
	}
	if size > limit {
		return nil, status.Errorf(status.Corrupt, "%s/%s is damaged: it has %d bytes", s, name, size)
	}
	return b.Bytes(), nil
}

// getRange reads up to len(buf) bytes at off into buf. It returns fewer only if the object ends there.
func (s *S3) getRange(ctx context.Context, name, versionID string, off int64, buf []byte) ([]byte, error) {
	if len(buf) == 0 {
		return buf, nil
	}
	o, n := minio.GetObjectOptions{VersionID: versionID}, 0
	o.Set("Range", fmt.Sprintf("bytes=%d-%d", off, off+int64(len(buf))-1))
	err := s.download(ctx, name, o, func(resp *http.Response, body io.Reader) (err error) {
		n, err = receiveRange(resp, body, off, buf)
		return err
	})
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return buf[:0], nil
	} else if err != nil {
		return nil, s.translateError(name, err)
	}
	return buf[:n], nil
}

// receiveRange fills buf, unless the headers say that the object ends earlier.
func receiveRange(resp *http.Response, body io.Reader, off int64, buf []byte) (int, error) {
	first, size := int64(0), resp.ContentLength // if the server ignores Range
	if r := resp.Header.Get("Content-Range"); r != "" || resp.StatusCode == http.StatusPartialContent {
		size = -1 // if it is given as *
		if n, _ := fmt.Sscanf(r, "bytes %d-%d/%d", &first, new(int64), &size); n < 2 || first > off {
			return 0, fmt.Errorf("the response has the wrong range %q", r)
		}
	}
	if size >= 0 {
		if size <= off {
			return 0, nil
		}
		buf = buf[:min(size-off, int64(len(buf)))]
	}
	if _, err := io.CopyN(io.Discard, body, off-first); err != nil {
		return 0, err
	}
	return io.ReadFull(body, buf)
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
	for o := range s.objects(ctx, prefix, false) {
		if o.Err != nil {
			return s.translateError(prefix, o.Err)
		}
		if err := each(o.Key); err != nil {
			return err
		}
	}
	return ctx.Err() // a canceled listing may just end
}

// objects lists the objects, or their versions, with keys that are relative to the repository. It leaves out folders,
// which consoles and gateways represent as empty objects whose keys end with a slash.
func (s *S3) objects(ctx context.Context, prefix string, versions bool) iter.Seq[minio.ObjectInfo] {
	return func(yield func(minio.ObjectInfo) bool) {
		for o := range s.c.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: s.prefix + prefix, Recursive: true, WithVersions: versions}) {
			if strings.HasSuffix(o.Key, "/") {
				continue
			}
			o.Key = strings.TrimPrefix(o.Key, s.prefix)
			noteListed(ctx, o.Key, o.VersionID, o.ETag, o.Size, o.LastModified.UnixNano(), o.StorageClass)
			if s.noteArchived(ctx, o); !yield(o) {
				return
			}
		}
	}
}

// Remove implements Bucket. Google Cloud Storage reports a missing object, unlike S3.
func (s *S3) Remove(ctx context.Context, name string) error {
	if err := s.c.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{}); err != nil && minio.ToErrorResponse(err).Code != minio.NoSuchKey {
		return s.translateError(name, err)
	}
	return nil
}
