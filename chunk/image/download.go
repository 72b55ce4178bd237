// This file downloads images over HTTP and verifies their checksums.

package image

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// IsHTTP reports whether path is an HTTP or HTTPS URL.
func IsHTTP(path string) bool {
	return strings.HasPrefix(path, "http://") || strings.HasPrefix(path, "https://")
}

// ShownPath returns an image's path for messages. A URL loses its user, password and query, which may
// be secrets.
func ShownPath(path string) string {
	scheme, _, ok := strings.Cut(path, "://")
	if !ok || strings.Contains(scheme, "/") || !strings.ContainsAny(path, "@?#") {
		return path
	}
	u, err := url.Parse(path)
	if err != nil {
		return scheme + "://…"
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

// get requests a file from an offset on. The caller checks the status.
func get(ctx context.Context, path string, from int64) (*response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, path, nil)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%s is not a valid URL: check its host and port, and percent-encode special characters", ids.ShellWord(ShownPath(path)))
	}
	req.Header.Set("Accept-Encoding", "identity") // the checksum covers the file's original bytes
	if from > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", from))
	}
	rep, err := http.DefaultClient.Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		failed.URL = ShownPath(failed.URL)
	}
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot download the image: %w", err)
	}
	return &response{rep, bufio.NewReaderSize(rep.Body, headBytes)}, nil
}

// begin requests the whole image.
func (o *opener) begin(ctx context.Context) (*response, error) {
	o.Say("downloading %s", o.name)
	rep, err := get(ctx, o.Path, 0)
	if err == nil && rep.StatusCode != http.StatusOK {
		rep.close()
		return nil, o.errNoImage(rep)
	}
	return rep, err
}

func (o *opener) errNoImage(rep *response) error {
	return status.Errorf(status.NotFound, "there is no image at %s: the server returned %s", o.name, rep.Status)
}

// download copies an image from a web server to a temporary file.
func (o *opener) download(ctx context.Context) (_ *os.File, err error) {
	rep := o.begun
	if rep == nil {
		if rep, err = o.begin(ctx); err != nil {
			return nil, err
		}
	}
	defer rep.close()
	sum := sha256.New()
	f, err := o.spool(ctx, io.TeeReader(rep.Reader, sum))
	if err == nil {
		o.sum = sum.Sum(nil)
	}
	return f, err
}

// ParseSHA256 parses a hexadecimal checksum with an optional "sha256:" prefix.
func ParseSHA256(text string) ([]byte, error) {
	sum, err := hex.DecodeString(strings.TrimPrefix(strings.TrimSpace(text), "sha256:"))
	if err != nil || len(sum) != sha256.Size {
		return nil, status.Errorf(status.Invalid, "%q is not a valid SHA-256 checksum: expected %d hexadecimal digits", text, 2*sha256.Size)
	}
	return sum, nil
}

// verify compares a file with the expected checksum, if there is one.
func (o *opener) verify(ctx context.Context, f *os.File) error {
	if len(o.SHA256) == 0 {
		return nil
	}
	is := o.sum
	if is == nil {
		sum := sha256.New()
		if _, err := io.CopyBuffer(sum, &contextReader{ctx, io.NewSectionReader(f, 0, 1<<62)}, make([]byte, 1<<20)); err != nil {
			return fmt.Errorf("cannot read the image: %w", err)
		}
		is = sum.Sum(nil)
	}
	return o.compare(is)
}

// compare returns an error if another checksum than is was expected.
func (o *opener) compare(is []byte) error {
	if len(o.SHA256) > 0 && string(is) != string(o.SHA256) {
		return status.Errorf(status.Corrupt, "checksum mismatch for %s: its SHA-256 is %x, not %x; nothing was imported", o.name, is, o.SHA256)
	}
	return nil
}

// contextReader is a reader that fails once its context is done.
type contextReader struct {
	ctx context.Context
	io.Reader
}

func (p *contextReader) Read(b []byte) (int, error) {
	if err := p.ctx.Err(); err != nil {
		return 0, err
	}
	return p.Reader.Read(b)
}
