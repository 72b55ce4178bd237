package volumeops

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// The rename never replaces a file, even on file systems without hard links or RENAME_NOREPLACE.
func TestRenameNoReplace(t *testing.T) {
	for what, name := range map[string]func(old, path string) error{"renameNoReplace": renameNoReplace, "renameViaPlaceholder": renameViaPlaceholder} {
		d := t.TempDir()
		old, path := filepath.Join(d, "x.part"), filepath.Join(d, "x")
		for i, want := range []string{"one", "one"} {
			if err := os.WriteFile(old, []byte([]string{"one", "two"}[i]), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := name(old, path); (err == nil) != (i == 0) || i > 0 && !errors.Is(err, os.ErrExist) && status.Of(err) != status.Exists {
				t.Errorf("%s, time %d: %v", what, i, err)
			}
			if b, err := os.ReadFile(path); err != nil || string(b) != want {
				t.Errorf("%s, time %d: %q, %v", what, i, b, err)
			}
		}
	}
}

// A stream has zeros for the holes, which it does not read, and ends with a partial piece or hole.
func TestExportStreamSkipsHoles(t *testing.T) {
	for _, c := range []struct {
		dev   *sparseDevice
		reads int64
	}{
		{&sparseDevice{size: 9*ImagePiece + 8192, blocks: []uint64{ImagePiece + 8192, 2 * ImagePiece, 5*ImagePiece - 4096, 9*ImagePiece + 4096}}, 4},
		{&sparseDevice{size: 3*ImagePiece + 4096, blocks: []uint64{0}}, 1},
		{&sparseDevice{size: 6*ImagePiece + 4096, blocks: []uint64{4096, 5 * ImagePiece}, silent: true}, 7},
	} {
		want := make([]byte, c.dev.size)
		for _, b := range c.dev.blocks {
			want[b] = 1
		}
		var out bytes.Buffer
		bar := &countingBar{}
		if err := stream(t.Context(), &out, c.dev, bar); err != nil || !bytes.Equal(out.Bytes(), want) {
			t.Fatalf("%d bytes, or wrong ones: %v", out.Len(), err)
		}
		if reads := c.dev.reads.Load(); reads != c.reads || bar.Load() != int64(c.dev.size) {
			t.Errorf("%d reads, want %d; progress %d of %d", reads, c.reads, bar.Load(), c.dev.size)
		}
	}
}

// The temporary name is valid however long the final name is.
func TestPartName(t *testing.T) {
	for _, c := range []struct {
		name string
		try  int
		want string
	}{
		{"x", 1, "x.part"}, {"x", 2, "x.part2"},
		{strings.Repeat("x", 58), 1, strings.Repeat("x", 58) + ".part"},
		{strings.Repeat("x", 59), 1, strings.Repeat("x", 58) + ".part"},
		{strings.Repeat("x", 63), 3, strings.Repeat("x", 57) + ".part3"},
	} {
		if got := PartName(c.name, c.try); got != c.want {
			t.Errorf("%s, %d: %s", c.name, c.try, got)
		}
	}
}

// sparseDevice is a Reader whose data is zero except for single blocks, which it reports in extents.
type sparseDevice struct {
	size   uint64
	blocks []uint64 // offsets, ascending
	silent bool     // it lists no extents
	reads  atomic.Int64
}

func (d *sparseDevice) Size() uint64 { return d.size }

func (d *sparseDevice) ReadAt(p []byte, off int64) (int, error) {
	d.reads.Add(1)
	clear(p)
	for _, b := range d.blocks {
		if at := int64(b) - off; at >= 0 && at < int64(len(p)) {
			p[at] = 1
		}
	}
	return len(p), nil
}

func (d *sparseDevice) Extents(off, n uint64) (extents []nbd.Extent) {
	if d.silent {
		return nil
	}
	end := off + n
	for _, b := range d.blocks {
		if b > off && b < end {
			extents = append(extents, nbd.Extent{Len: uint32(b - off), State: nbd.StateHole | nbd.StateZero})
		}
		if b >= off && b < end {
			extents, off = append(extents, nbd.Extent{Len: 4096}), b+4096
		}
	}
	if off < end {
		extents = append(extents, nbd.Extent{Len: uint32(end - off), State: nbd.StateHole | nbd.StateZero})
	}
	return extents
}

// countingBar adds up the progress that it is told.
type countingBar struct{ atomic.Int64 }

func (b *countingBar) Add(n int64) { b.Int64.Add(n) }
func (*countingBar) Finish(error)  {}

// An export reads only the pieces that hold data, or everything if the holes are not known.
func TestExportSkipsHoles(t *testing.T) {
	for _, c := range []struct {
		dev   *sparseDevice
		reads int64
	}{
		{&sparseDevice{size: 64<<30 + 8192, blocks: []uint64{0, 8192, ImagePiece - 4096, 3*ImagePiece + 4096, holeWindow - 4096, holeWindow, 64<<30 + 4096}}, 5},
		{&sparseDevice{size: 64 << 30}, 0},
		{&sparseDevice{size: 4 * ImagePiece, blocks: []uint64{2 * ImagePiece}, silent: true}, 4},
	} {
		f, err := os.Create(filepath.Join(t.TempDir(), "image"))
		if err != nil {
			t.Fatal(err)
		}
		bar := &countingBar{}
		s := &admin.Session{Progress: func(string, int64) admin.Progress { return bar }}
		if err := Volumes(s).exportTo(t.Context(), "v", f, c.dev); err != nil {
			t.Fatal(err)
		}
		if reads := c.dev.reads.Load(); reads != c.reads || bar.Load() != int64(c.dev.size) {
			t.Errorf("%d reads, want %d; progress %d of %d", reads, c.reads, bar.Load(), c.dev.size)
		}
		for _, b := range c.dev.blocks {
			got := []byte{0}
			if _, err := f.ReadAt(got, int64(b)); err != nil || got[0] != 1 {
				t.Errorf("the block at %d is missing: %v", b, err)
			}
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	}
}
