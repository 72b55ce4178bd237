package mount

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// sink receives one reply.
type sink chan *wire.Reply

func (s sink) Replies(rs []*wire.Reply) { s <- rs[0] }

// openFilled returns a store with 16 MiB of data.
func openFilled(t *testing.T) (*Store, Config) {
	dir := t.TempDir()
	cfg := Config{Path: filepath.Join(dir, "store"), SizeBytes: 256 << 20, Thin: true, Cluster: "c", Boot: "b", Dir: dir, Number: 1}
	id := ids.NewStoreID()
	must(t, Create(cfg, id))
	s, err := Open(cfg, id)
	must(t, err)
	data := bytes.Repeat([]byte{7}, ids.BlockSize)
	for b := range ids.Block(16 << 20 / ids.BlockSize) {
		k, ver := make(sink, 1), ids.MakeVersion(1, uint64(b+1))
		s.Submit([]*wire.Request{{Kind: wire.Write, Volume: 1, Chunk: 1, Block: b, Count: 1, Version: ver, Data: data, Sums: []uint32{wire.BlockSum(1, 1, 0, b, ver, data)}}}, k)
		if r := <-k; r.Status != status.OK {
			t.Fatal(r.Err())
		}
	}
	return s, cfg
}

func opensWithoutReplay(t *testing.T, cfg Config, id ids.StoreID) {
	t.Helper()
	s, err := Open(cfg, id)
	must(t, err)
	if u := s.Usage(); u.ReplayedBytes > 1<<20 || u.LiveBytes != 16<<20 {
		t.Errorf("%d bytes were replayed, and %d live", u.ReplayedBytes, u.LiveBytes)
	}
	must(t, s.Close())
}

func TestPrepareAvoidsReplay(t *testing.T) {
	s, cfg := openFilled(t)
	s.Prepare(t.Context())
	must(t, s.Close())
	for _, cfg.Dir = range []string{cfg.Dir, t.TempDir()} { // the second is another machine's
		opensWithoutReplay(t, cfg, s.ID())
	}
}

func TestOldIndexStaysUntilTheMigration(t *testing.T) {
	packed, err := os.ReadFile("../store/testdata/format3.gz")
	must(t, err)
	z, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	image, err := io.ReadAll(z)
	must(t, err)
	label, err := store.DecodeLabel(image)
	must(t, err)
	dir := t.TempDir()
	cfg := Config{Path: filepath.Join(dir, "store"), Thin: true, Boot: "b", Dir: dir, Number: 1}
	r, err := openRecord(cfg.sideFile("seen"))
	must(t, err)
	must(t, errors.Join(r.save(sighting{store: label.ID, incarnation: 1}, true), r.close()))
	db := filepath.Join(cfg.sideFile("pages"), "db")
	must(t, errors.Join(os.WriteFile(cfg.Path, image, 0o600), os.MkdirAll(db, 0o700)))

	if _, err := Open(cfg, label.ID); !errors.Is(err, store.ErrOldFormat) {
		t.Fatalf("without Migrate: %v", err)
	}
	after, err := os.ReadFile(cfg.Path)
	if _, statErr := os.Stat(db); err != nil || statErr != nil || !bytes.Equal(after, image) {
		t.Fatalf("the old release would not find its store: %v, %v", err, statErr)
	}

	cfg.Migrate = true
	s, err := Open(cfg, label.ID)
	must(t, err)
	if _, err := os.Stat(cfg.sideFile("pages")); !errors.Is(err, os.ErrNotExist) || s.Older() != "" || s.Usage().LiveBytes == 0 {
		t.Errorf("the old index: %v; doubt: %q; %+v", err, s.Older(), s.Usage())
	}
	must(t, s.Close())
}
