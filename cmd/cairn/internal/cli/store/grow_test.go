package store

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

func TestGrowSaysThatAStoreCannotShrink(t *testing.T) {
	const size = 64 << 20
	path := filepath.Join(t.TempDir(), "store")
	d, err := disk.Create(path, size)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(store.Make(d, store.Format{ID: ids.NewStoreID(), Incarnation: 1}), d.Close()); err != nil {
		t.Fatal(err)
	}
	for to, says := range map[int64]string{size / 2: "cannot shrink", size: "too few for another segment"} {
		if _, _, err := growStore(path, to); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), says) {
			t.Errorf("to %d bytes: %v, want %q", to, err, says)
		}
	}
}
