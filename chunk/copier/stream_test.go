package copier

import (
	"bytes"
	"errors"
	"io"
	"testing"
)

// limitedWriter fails once it has taken room bytes.
type limitedWriter struct{ room int }

func (w *limitedWriter) Write(p []byte) (int, error) {
	n := min(len(p), w.room)
	if w.room -= n; n < len(p) {
		return n, io.ErrClosedPipe
	}
	return n, nil
}

func TestStreamStopsAtFirstError(t *testing.T) {
	asked := 0
	everySecond := func(off int64) int64 { asked++; return off + Piece }
	s := Stream{From: bytes.NewReader(make([]byte, 16*Piece)), To: &limitedWriter{100}, End: 1 << 40, Next: everySecond, Step: func(int64) {}}
	if err := s.Run(t.Context()); !errors.Is(err, io.ErrClosedPipe) || asked > Depth+1 {
		t.Errorf("into a closed pipe: %v after %d pieces", err, asked)
	}
	s.To = io.Discard
	if err := s.Run(t.Context()); !errors.Is(err, io.EOF) {
		t.Errorf("from a disk that is too short: %v", err)
	}
}
