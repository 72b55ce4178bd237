package backupops

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/status"
)

func TestDrillBlamesTheBackupOnlyForItsOwnDamage(t *testing.T) {
	const size = 10*backup.ChunkBytes + volumeops.ImagePiece
	x, corrupt := &backup.Index{SizeBytes: size, Chunks: map[uint32]string{3: "a", 10: "b"}}, status.Errorf(status.Corrupt, "damaged")
	for _, c := range []struct{ backup, snapshot error }{{}, {backup: corrupt}, {snapshot: corrupt}} {
		var reads atomic.Int64
		a, b := drilledBackup{admintest.PieceDevice{Bytes: size, Pieces: nil, Reads: &reads, Err: c.backup}, x}, admintest.PieceDevice{Bytes: size, Pieces: nil, Reads: new(atomic.Int64), Err: c.snapshot}
		_, err := volumeops.CompareDevices(t.Context(), a, b, 0, volumeops.HiddenProgress{}, func(int64) error { return nil })
		if errors.As(err, new(damagedBackup)) != (c.backup != nil) || err == nil && reads.Load() != backup.ChunkBytes/volumeops.ImagePiece+1 {
			t.Errorf("%+v: %v after %d reads", c, err, reads.Load())
		}
	}
}
