package backupops

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/nbd"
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
func (d *volatileDevice) BlockStatus(_, n uint64) ([]nbd.Extent, error) {
	return []nbd.Extent{{Len: uint32(n)}}, nil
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
	to, s := &copier.Target{Device: dev}, &admin.Session{Progress: func(string, int64) admin.Progress { return unseenProgress{} }}
	if err := Backups(s).copyBackup(ctx, repo, x, RestoreBackup{}, to, true); err != nil {
		t.Fatal(err)
	}
	copy(dev.durable[backup.PieceBytes:], dev.cached[backup.PieceBytes:]) // the second piece happens to reach the disk
	dev.losePower()
	if err := to.Flush(); err == nil && !bytes.Equal(dev.durable, data) {
		t.Error("the restore succeeds without the piece that it skipped")
	}
}

type discardAt struct{}

func (discardAt) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

// The total of a restore is the data in the backup, without its holes.
func TestTotalOfARestore(t *testing.T) {
	const piece, tail = backup.PieceBytes, 4096
	h := &fakeHost{t: t}
	h.row = h.register(t.TempDir())
	repo, err := openRegistered(t.Context(), nil, h.row, time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	data, dirty := make([]byte, 3*piece+tail), backup.Dirty{}
	copy(data, bytes.Repeat([]byte{1}, piece))
	data[3*piece] = 2
	dirty.Add(0, uint64(len(data)))
	x := &backup.Index{Volume: "db", ID: "1", SizeBytes: uint64(len(data))}
	if err = repo.Begin(t.Context(), x); err == nil {
		err = repo.Create(t.Context(), x, nil, dirty, bytes.NewReader(data), func(int64) {})
	}
	if err != nil {
		t.Fatal(err)
	}
	for offset, want := range map[uint64]int64{0: 0, 2 * piece: piece} {
		if total, skipped := repo.DataBytes(t.Context(), x, offset); total != piece+tail || skipped != want {
			t.Errorf("from %d: %d of %d bytes are skipped", offset, skipped, total)
		}
	}
	var shown int64
	s := &admin.Session{Say: t.Logf, Progress: func(_ string, total int64) admin.Progress { shown = total; return volumeops.HiddenProgress{} }}
	if err := (RepoRef{Session: s, Repo: repo}).ask(t.Context(), "export", backupQuery{Name: "db"}, discardAt{}, new(any)); err != nil || shown != piece+tail {
		t.Errorf("an export shows %d bytes: %v", shown, err)
	}
}
