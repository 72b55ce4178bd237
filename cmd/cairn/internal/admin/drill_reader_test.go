package admin

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/status"
)

func TestDrillBlamesTheBackupOnlyForItsOwnDamage(t *testing.T) {
	const size = 10*backup.ChunkBytes + ImagePiece
	x, corrupt := &backup.Index{SizeBytes: size, Chunks: map[uint32]string{3: "a", 10: "b"}}, status.Errorf(status.Corrupt, "damaged")
	for _, c := range []struct{ backup, snapshot error }{{}, {backup: corrupt}, {snapshot: corrupt}} {
		var reads atomic.Int64
		a, b := drilledBackup{PieceDevice{Bytes: size, Pieces: nil, Reads: &reads, Err: c.backup}, x}, PieceDevice{Bytes: size, Pieces: nil, Reads: new(atomic.Int64), Err: c.snapshot}
		_, err := CompareDevices(t.Context(), a, b, 0, HiddenProgress{}, func(int64) error { return nil })
		if errors.As(err, new(damagedBackup)) != (c.backup != nil) || err == nil && reads.Load() != backup.ChunkBytes/ImagePiece+1 {
			t.Errorf("%+v: %v after %d reads", c, err, reads.Load())
		}
	}
}
