package backup

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// ones is a disk without zeros.
type ones struct{}

func (ones) ReadAt(p []byte, _ int64) (int, error) {
	return copy(p, bytes.Repeat([]byte{1}, len(p))), nil
}

func backUpOnes(t *testing.T, r *Repo, size uint64, dirty Dirty) *Index {
	x := &Index{Volume: "db", ID: "1", SizeBytes: size}
	ok(t, r.Begin(t.Context(), x))
	ok(t, r.Create(t.Context(), x, nil, dirty, ones{}, func(int64) {}))
	return x
}

func repoInTempDir(t *testing.T) *Repo {
	dir, err := OpenDir(t.TempDir(), true)
	ok(t, err)
	return newRepoIn(t, dir, "")
}

func TestPiecesAreFoundFromAnyOffset(t *testing.T) {
	r := repoInTempDir(t)
	x := backUpOnes(t, r, 9*ChunkBytes, Dirty{1: 1 | 1<<63, 2: 1, 7: 4})
	r.Simulate(time.Now, new(Repo).randomName) // one write at a time
	all := []uint64{ChunkBytes, 2*ChunkBytes - PieceBytes, 2 * ChunkBytes, 7*ChunkBytes + 2*PieceBytes}
	for from, passed := range map[uint64]int{0: 0, all[0] + 1: 0, all[0] + PieceBytes: 1, all[2]: 2, 4*ChunkBytes - 1: 3, x.SizeBytes: 4} {
		to := snapshot{}
		ok(t, r.RestoreFrom(t.Context(), x, from, to, func(int64) {}, nil))
		got := slices.Sorted(maps.Keys(to))
		if total, skipped := r.DataBytes(t.Context(), x, from); total != 4*PieceBytes || skipped != int64(passed)*PieceBytes {
			t.Errorf("from %d, %d of %d bytes are skipped", from, skipped, total)
		}
		if !slices.Equal(got, all[passed:]) {
			t.Errorf("from %d: %v", from, got)
		}
	}
}

// The limit holds across rounds, and counts neither holes nor what an interrupted restore has written.
func TestLimitedBackupAndRestore(t *testing.T) {
	compressor().EncodeAll([]byte{1}, nil) // their channels must not belong to the bubble
	decompressor()
	synctest.Test(t, func(t *testing.T) {
		r, began := repoInTempDir(t), time.Now()
		took := func(what string, want time.Duration) {
			if got := time.Since(began); got != want {
				t.Errorf("%s took %v of virtual time instead of %v", what, got, want)
			}
			began = time.Now()
		}
		x := backUpOnes(t, r.Limited(PieceBytes), 12*PieceBytes, Dirty{0: 0xf0f})
		took("the backup", 7*time.Second)
		to := make(image, x.SizeBytes)
		ok(t, r.Limited(PieceBytes).Restore(t.Context(), x, nil, to, func(int64) {}))
		took("the restore", 7*time.Second)
		clear(to[:3*PieceBytes])
		ok(t, r.Limited(PieceBytes).Restore(t.Context(), x, bytes.NewReader(to), to, func(int64) {}))
		took("the resumed restore", 2*time.Second)
	})
}

func TestRestoreReadsLargeRanges(t *testing.T) {
	gets := 0
	r, _, _ := watched(t, InitOptions{}, func(what, name string) error {
		if what == "get" && strings.HasPrefix(name, dataDir) {
			gets++
		}
		return nil
	})
	x, all := &Index{Volume: "db", ID: "1", SizeBytes: ChunkBytes}, Dirty{}
	all.Add(0, x.SizeBytes)
	ok(t, r.Begin(t.Context(), x))
	ok(t, r.Create(t.Context(), x, nil, all, ones{}, func(int64) {}))
	gets = 0
	mustHold(t, r, x, bytes.Repeat([]byte{1}, ChunkBytes))
	if want := 1 + ChunkBytes/(8<<20); gets != want {
		t.Errorf("a chunk and its list took %d requests, want %d", gets, want)
	}
}
