// This file detects an image whose pipe or download has broken unnoticed.

package image

import (
	"fmt"
	"io"

	headers "github.com/cairnstore/cairn/chunk/internal/signature"
	"github.com/cairnstore/cairn/proto/status"
)

// CheckEnd refuses a raw disk of size bytes that has come from a pipe, if its partition table or file
// system extends beyond its end. A pipe ends in the same way whether its writer has finished or failed.
func (s Source) CheckEnd(disk io.ReaderAt, size int64) error {
	if s.TrustEnd {
		return nil
	}
	claim, err := headers.Largest(disk, uint64(size))
	if err != nil {
		return fmt.Errorf("cannot read the image: %w", err)
	}
	if claim.Bytes > uint64(size) && IsHTTP(s.Path) {
		return status.Errorf(status.Corrupt, "the download ends after %d bytes, but its %s needs %d: the server sends no length, and has probably failed; "+
			"repeat the import, or download the file and import that", size, claim.What, claim.Bytes)
	}
	if claim.Bytes > uint64(size) {
		return status.Errorf(status.Corrupt, "the piped image ends after %d bytes, but its %s needs %d: the program that sends it has probably failed; "+
			"repeat the import, or accept the image with `cairn volume import --allow-truncated`", size, claim.What, claim.Bytes)
	}
	return nil
}
