// This file copies a disk to a destination that cannot seek.

package copier

import (
	"cmp"
	"context"
	"io"
	"sync"
)

// Stream describes a copy of the first End bytes of a disk, in order.
type Stream struct {
	From io.ReaderAt
	To   io.Writer
	End  int64
	Next func(off int64) int64 // as in Job; what it skips is written as zeros, without being read
	Step func(n int64)         // receives the number of bytes written
}

// Run performs the copy, reading several pieces at a time, and stops at the first error.
func (s Stream) Run(ctx context.Context) error {
	buffers := sync.Pool{New: func() any { return new([Piece]byte) }}
	g := NewGroup(ctx, Depth)
	turn := make(chan struct{}) // closed when everything before off is written
	close(turn)
	for off := int64(0); off < s.End && !g.failed(); {
		at := min(s.Next(off), s.End)
		if at < s.End {
			at -= at % Piece
		}
		gap, n, mine, next := at-off, min(Piece, s.End-at), turn, make(chan struct{})
		g.Start(func(ctx context.Context) error {
			buf := buffers.Get().(*[Piece]byte)
			if n > 0 {
				if got, err := s.From.ReadAt(buf[:n], at); int64(got) < n || err != nil && err != io.EOF {
					return cmp.Or(err, io.ErrUnexpectedEOF) // a failed request may still refer to the buffer
				}
			}
			defer buffers.Put(buf)
			select {
			case <-mine:
			case <-ctx.Done():
				return ctx.Err()
			}
			err := s.write(ctx, gap, buf[:n])
			if err == nil {
				close(next)
			}
			return err
		})
		off, turn = at+n, next
	}
	return g.Wait()
}

// write writes gap bytes of zeros, and then data.
func (s Stream) write(ctx context.Context, gap int64, data []byte) error {
	for gap > 0 {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := s.To.Write(zeros[:min(gap, int64(len(zeros)))])
		if err != nil {
			return err
		}
		s.Step(int64(n))
		gap -= int64(n)
	}
	n, err := s.To.Write(data)
	s.Step(int64(n))
	return err
}
