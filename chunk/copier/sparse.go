// This file leaves zeros out of writes.

package copier

import (
	"bytes"
	"io"
)

var zeros [64 << 10]byte

// Sparse writes to a target that reads as zeros, and leaves out the blocks that are all zeros.
type Sparse struct {
	To    io.WriterAt
	Block int // at most 64 KiB; smaller blocks save more space, and take more requests
}

// WriteAt implements io.WriterAt.
func (s Sparse) WriteAt(p []byte, off int64) (int, error) {
	for from := 0; from < len(p); {
		end := from
		for end < len(p) {
			block := p[end:min(end+s.Block, len(p))]
			if bytes.Equal(block, zeros[:len(block)]) {
				break
			}
			end += len(block)
		}
		if end > from {
			if n, err := s.To.WriteAt(p[from:end], off+int64(from)); err != nil {
				return from + n, err
			}
		}
		from = end + s.Block
	}
	return len(p), nil
}
