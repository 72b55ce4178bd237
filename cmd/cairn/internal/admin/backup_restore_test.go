package admin

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/copier"
)

// volatileDevice is a volume that keeps only flushed data when it loses power.
type volatileDevice struct {
	copier.Device
	cached, durable []byte
	lost            uint64
}

func (d *volatileDevice) ReadAt(p []byte, off int64) (int, error) {
	return copy(p, d.cached[off:]), nil
}
func (d *volatileDevice) WriteAt(p []byte, off int64) (int, error) {
	return copy(d.cached[off:], p), nil
}
func (d *volatileDevice) Flush() error { copy(d.durable, d.cached); return nil }
func (d *volatileDevice) Lost() uint64 { return d.lost }
func (d *volatileDevice) losePower()   { copy(d.cached, d.durable); d.lost++ }

type unseenProgress struct{}

func (unseenProgress) Add(int64)    {}
func (unseenProgress) Finish(error) {}

func TestResumedRestoreKeepsSkippedPiecesInAPowerLoss(t *testing.T) {
	ctx, data := t.Context(), bytes.Repeat([]byte{7}, 2*backup.PieceBytes)
	b, err := backup.OpenDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	repo, err := backup.Open(ctx, b, true, nil)
	if err != nil {
		t.Fatal(err)
	}
	x := &backup.Index{Volume: "v", ID: "1", CutUnixNs: 1, SizeBytes: uint64(len(data))}
	if err := errors.Join(repo.Begin(ctx, x), repo.Create(ctx, x, nil, backup.Dirty{0: 3}, bytes.NewReader(data), func(int64) {})); err != nil {
		t.Fatal(err)
	}
	// The interrupted restore has written the first piece, but not flushed it.
	dev := &volatileDevice{cached: slices.Concat(data[:backup.PieceBytes], make([]byte, backup.PieceBytes)), durable: make([]byte, len(data))}
	to, s := &copier.Target{Device: dev}, &Session{Progress: func(string, int64) Progress { return unseenProgress{} }}
	if err := s.Backups().copyBackup(ctx, repo, x, RestoreBackup{}, to, true); err != nil {
		t.Fatal(err)
	}
	copy(dev.durable[backup.PieceBytes:], dev.cached[backup.PieceBytes:]) // the second piece happens to reach the disk
	dev.losePower()
	if err := to.Flush(); err == nil && !bytes.Equal(dev.durable, data) {
		t.Error("the restore succeeds without the piece that it skipped")
	}
}
