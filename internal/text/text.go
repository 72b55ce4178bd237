// Package text reads text files in the encodings in which users save and send them.
//
// It returns UTF-8 without a byte-order mark, whether the file came from an editor, a spreadsheet
// or a Windows shell, and whether or not it is compressed. It does not interpret the text or
// convert line endings.
package text

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"
	"golang.org/x/text/encoding/unicode"
)

// Reader returns a UTF-8 reader for text that may be compressed, start with a byte-order mark, or
// be UTF-16. UTF-16 without a mark is detected by its first character, which must be ASCII.
func Reader(r io.Reader) (io.Reader, error) {
	b := bufio.NewReader(r)
	head, err := b.Peek(6)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	var unpacked io.Reader
	switch {
	case bytes.HasPrefix(head, []byte("\x1f\x8b")):
		unpacked, err = gzip.NewReader(b)
	case bytes.HasPrefix(head, []byte("BZh")):
		unpacked, err = bzip2.NewReader(b), nil
	case bytes.HasPrefix(head, []byte("\xfd7zXZ\x00")):
		unpacked, err = xz.NewReader(b)
	case bytes.HasPrefix(head, []byte("\x28\xb5\x2f\xfd")):
		var z *zstd.Decoder
		if z, err = zstd.NewReader(b, zstd.WithDecoderConcurrency(1)); err == nil {
			unpacked = z
		}
	default:
		return decode(b, head), nil
	}
	if err != nil {
		return nil, fmt.Errorf("the compressed data is corrupt: %w", err)
	}
	b = bufio.NewReader(unpacked)
	if head, err = b.Peek(3); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("the compressed data is corrupt: %w", err)
	}
	return decode(b, head), nil
}

// decode converts r, which starts with the bytes head, to UTF-8.
func decode(r io.Reader, head []byte) io.Reader {
	order := unicode.LittleEndian
	switch {
	case bytes.HasPrefix(head, []byte("\xef\xbb\xbf")):
		return unicode.UTF8BOM.NewDecoder().Reader(r)
	case len(head) < 2:
		return r
	case head[0] == 0xff && head[1] == 0xfe, head[0] != 0 && head[1] == 0:
	case head[0] == 0xfe && head[1] == 0xff, head[0] == 0 && head[1] != 0:
		order = unicode.BigEndian
	default:
		return r
	}
	return unicode.UTF16(order, unicode.UseBOM).NewDecoder().Reader(r)
}

// MaxFile is the most text that ReadFile returns, in bytes.
const MaxFile = 32 << 20

// ReadAll reads text through Reader. It refuses more than limit bytes, so that a disk image that was
// named by mistake cannot exhaust the memory.
func ReadAll(r io.Reader, limit int64) ([]byte, error) {
	r, err := Reader(r)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(r, limit+1))
	if int64(len(b)) > limit {
		return nil, fmt.Errorf("it is too large, with more than %d bytes: check that it is the right file", limit)
	}
	return b, err
}

// ReadFile reads a whole text file through Reader. The path "-" means standard input.
func ReadFile(path string) (_ []byte, err error) {
	if path == "-" {
		path = "/dev/stdin"
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return ReadAll(f, MaxFile)
}
