package cipher

import (
	"compress/gzip"
	"encoding/binary"
	"encoding/hex"
	"io"
	"os"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// loadFixture returns a stored header, with a writer that knows its blocks. A fixture is a 64 KiB
// header followed by blocks: version (8), tag, ciphertext.
func loadFixture(t *testing.T, name string) (*writer, *headers) {
	f, err := os.Open("testdata/" + name + ".gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	stored, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	o, h := newOpener(64 << 10)
	w := &writer{t: t, o: o, epoch: 1000}
	for b := range slices.Chunk(stored[copy(h.b, stored):], 8+tagBytes+ids.BlockSize) {
		w.blocks = append(w.blocks, sealedBlock{ids.Version(binary.LittleEndian.Uint64(b)), wire.Tag(b[8:]), b[8+tagBytes:]})
	}
	return w, h
}

// Every version of the header opens and accepts further writers and keys. Release 978e5665 wrote
// header-1.gz.
func TestOpenHeadersOfEarlierReleases(t *testing.T) {
	for _, c := range []struct {
		fixture  string
		version  int
		keyCheck string
	}{
		{"header-1", 1, ""},
		{"header-1-mac", 1, "00000002b7888d6bc181b748bb3a0a5564d6f3d3"},
		{"header-2", HeaderVersion, ""},
	} {
		w, h := loadFixture(t, c.fixture)
		got, err := w.o.Look()
		if err != nil || got.Version != c.version || len(w.blocks) < 3 {
			t.Fatalf("%s: %+v with %d blocks: %v", c.fixture, got, len(w.blocks), err)
		}
		if w.o.KeyCheck, err = hex.DecodeString(c.keyCheck); err != nil {
			t.Fatal(err)
		}
		w.check("as stored")
		w.attach()
		if err := w.rekey("k"); err != nil {
			t.Fatal(err)
		}
		w.checkEachBlockLost(h, "after an attach and a rekey")
	}
}
