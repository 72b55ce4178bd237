// This file verifies the checksum of an image as it was published.

package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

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
