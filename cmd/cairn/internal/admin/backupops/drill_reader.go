// This file lets a drill read a backup like a volume.

package backupops

import (
	"io"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// drilledBackup is a Reader whose holes are the chunks that the backup lacks.
type drilledBackup struct {
	data io.ReaderAt
	x    *backup.Index
}

// damagedBackup tells damage in a backup from damage in the snapshot that it is compared with.
type damagedBackup struct{ error }

func (d damagedBackup) Unwrap() error { return d.error }

func (b drilledBackup) Size() uint64 { return b.x.SizeBytes }

func (b drilledBackup) ReadAt(p []byte, off int64) (int, error) {
	n, err := b.data.ReadAt(p, off)
	if status.Of(err) == status.Corrupt {
		err = damagedBackup{err}
	}
	return n, err
}

func (b drilledBackup) Extents(off, length uint64) (out []nbd.Extent) {
	for end := off + length; off < end; {
		e := nbd.Extent{Len: uint32(min(backup.ChunkBytes-off%backup.ChunkBytes, end-off))}
		if _, has := b.x.Chunks[uint32(off/backup.ChunkBytes)]; !has {
			e.State = nbd.StateZero
		}
		out, off = append(out, e), off+uint64(e.Len)
	}
	return out
}
