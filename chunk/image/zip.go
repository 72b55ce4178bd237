// This file reads zip archives.

package image

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"os"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// zipFile limits the directory of an archive, all of which archive/zip keeps in memory.
type zipFile struct {
	o    *opener
	f    io.ReaderAt
	left int64 // bytes that may still be read; math.MaxInt64 once the directory is known
}

func (z *zipFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := z.f.ReadAt(p, off)
	if z.left == math.MaxInt64 {
		return n, err
	}
	if z.left -= int64(n); z.left < 0 {
		return 0, z.o.errLimit("has a directory of more than %s", ids.FormatSize(zipDirectoryMax))
	}
	// archive/zip allocates for the count in the zip64 end record before it reads any member.
	if n >= 40 && bytes.HasPrefix(p, []byte("PK\x06\x06")) && binary.LittleEndian.Uint64(p[32:]) > membersMax {
		return 0, z.o.errTooManyMembers()
	}
	return n, err
}

func (o *opener) unzip(ctx context.Context, f *os.File, size int64) (*os.File, error) {
	const endRecords = 128 << 10 // with the comment
	file := &zipFile{o, f, zipDirectoryMax + endRecords}
	z, err := zip.NewReader(file, size)
	if err != nil {
		return nil, o.readError(ctx, err)
	}
	file.left = math.MaxInt64
	return o.members(ctx, "unzip", func() (member, error) {
		if len(z.File) == 0 {
			return member{}, io.EOF
		}
		m := z.File[0]
		z.File = z.File[1:]
		if m.Flags&1 != 0 {
			return member{}, o.errNeedsUnzip("is password-protected")
		}
		if !m.Mode().IsRegular() {
			return member{name: m.Name}, nil
		}
		return member{m.Name, m.UncompressedSize64, func(w *sparse) error {
			if err := o.expand(int64(m.UncompressedSize64)); err != nil { // archive/zip delivers no more
				return err
			}
			r, err := m.Open()
			if errors.Is(err, zip.ErrAlgorithm) { // such as Deflate64, which Windows uses for large files
				return o.errNeedsUnzip("uses an unsupported compression method")
			}
			if err == nil {
				_, err = io.CopyBuffer(w, &contextReader{ctx, r}, make([]byte, 1<<20))
			}
			return err
		}}, nil
	})
}

func (o *opener) errNeedsUnzip(why string) error {
	return status.Errorf(status.Unsupported, "%[1]s %[2]s: unpack it with `unzip %[1]s` and import the image in it", ids.ShellWord(o.name), why)
}
