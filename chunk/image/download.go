// This file downloads images over HTTP and verifies their checksums.

package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// IsHTTP reports whether path is an HTTP or HTTPS URL.
func IsHTTP(path string) bool {
	return strings.HasPrefix(path, "http://") || strings.HasPrefix(path, "https://")
}

// download copies an image from a web server to a temporary file.
func (o *opener) download(ctx context.Context) (_ *os.File, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, o.Path, nil)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%s is not a valid URL: %w", ids.ShellWord(o.Path), err)
	}
	o.name = req.URL.Redacted()
	req.Header.Set("Accept-Encoding", "identity") // the checksum covers the file's original bytes
	o.Say("downloading %s", o.name)
	rep, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot download the image: %w", err)
	}
	defer func() { err = errors.Join(err, rep.Body.Close()) }()
	if rep.StatusCode != http.StatusOK {
		return nil, status.Errorf(status.NotFound, "there is no image at %s: the server returned %s", o.name, rep.Status)
	}
	sum := sha256.New()
	f, err := o.spool(ctx, io.TeeReader(rep.Body, sum))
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
	if string(is) != string(o.SHA256) {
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
