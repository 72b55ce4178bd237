// Package text reads the text files that users write.
//
// A byte-order mark says whether a file is UTF-8 or UTF-16, and is removed. A file without one is
// returned unchanged: nothing is guessed from its contents. Line endings are left to the caller.
package text

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/cairnstore/cairn/proto/ids"
)

// MaxFile is the most text that ReadFile returns, in bytes.
const MaxFile = 32 << 20

// Reader returns the text in r as UTF-8.
func Reader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

// ReadAll reads text through Reader. It refuses more than limit bytes, so that a disk image that was
// named by mistake cannot exhaust the memory.
func ReadAll(r io.Reader, limit int64) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(Reader(r), limit+1))
	if int64(len(b)) > limit {
		return nil, fmt.Errorf("it is too large (the limit is %s): check that it is the right file", ids.FormatSize(uint64(limit)))
	}
	return b, err
}

// ReadFile reads a whole text file through Reader. The path "-" means standard input.
func ReadFile(path string) ([]byte, error) { return ReadFileUpTo(path, MaxFile) }

// ReadFileUpTo is ReadFile with another limit than MaxFile.
func ReadFileUpTo(path string, limit int64) (_ []byte, err error) {
	if path == "-" {
		path = "/dev/stdin"
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return ReadAll(f, limit)
}

// ReadWith is ReadFile for a file whose bytes read returns. A nil read opens the file directly.
func ReadWith(read func(path string) ([]byte, error), path string) ([]byte, error) {
	if read == nil {
		return ReadFile(path)
	}
	b, err := read(path)
	if err != nil {
		return nil, err
	}
	return ReadAll(bytes.NewReader(b), MaxFile)
}
