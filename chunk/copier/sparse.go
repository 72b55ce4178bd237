// This file leaves zeros out of writes.

package copier

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"
)

var zeros [64 << 10]byte

// Sparse writes to a target that reads as zeros, and leaves out the blocks that are all zeros.
type Sparse struct {
	To    io.WriterAt
	Block int // at most 64 KiB; smaller blocks save more space, and take more requests
	// Remote makes the runs of data go out at the same time, so that they share one round trip.
	Remote bool
}

// WriteAt implements io.WriterAt. After an error, it reports that nothing was written.
func (s Sparse) WriteAt(p []byte, off int64) (int, error) {
	var runs sync.WaitGroup
	var failure atomic.Pointer[error]
	write := func(run []byte, at int64) {
		if _, err := s.To.WriteAt(run, at); err != nil {
			failure.CompareAndSwap(nil, &err)
		}
	}
	for from := 0; from < len(p); {
		end := from
		for end < len(p) {
			block := p[end:min(end+s.Block, len(p))]
			if bytes.Equal(block, zeros[:len(block)]) {
				break
			}
			end += len(block)
		}
		switch run, at := p[from:end], off+int64(from); {
		case len(run) == 0 || failure.Load() != nil:
		case s.Remote && end < len(p):
			runs.Go(func() { write(run, at) })
		default:
			write(run, at)
		}
		from = end + s.Block
	}
	if runs.Wait(); failure.Load() != nil {
		return 0, *failure.Load()
	}
	return len(p), nil
}
