package mount

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func request(s *Store, q wire.Request) *wire.Reply {
	in := make(sink, 1)
	q.Volume = 1
	s.Submit([]*wire.Request{&q}, in)
	return <-in
}

// writeBlock writes and flushes block 3, and returns its data.
func writeBlock(t *testing.T, s *Store, version ids.Version) []byte {
	data := bytes.Repeat([]byte{'d', byte(version)}, ids.BlockSize/2)
	must(t, request(s, wire.Request{Kind: wire.Write, Chunk: 1, Block: 3, Count: 1, Version: version, Data: data,
		Sums: []uint32{wire.BlockSum(1, 1, 0, 3, version, data)}}).Err())
	must(t, request(s, wire.Request{Kind: wire.Flush}).Err())
	return data
}

// corruptedStore returns a closed store whose block 3 is corrupt, which it does not know yet.
func corruptedStore(t *testing.T) (Config, ids.StoreID) {
	dir, id := t.TempDir(), ids.NewStoreID()
	cfg := Config{Path: filepath.Join(dir, "store"), SizeBytes: 16 << 20, Thin: true, Cluster: "c", Boot: "b", Dir: dir, Number: 1}
	must(t, Create(cfg, id))
	t.Cleanup(func() { must(t, removeStageFile(dir, id)) })
	s, err := Open(cfg, id)
	must(t, err)
	data := writeBlock(t, s, ids.MakeVersion(1, 1))
	must(t, s.Close())
	image, err := os.ReadFile(cfg.Path)
	must(t, err)
	image[bytes.Index(image, data)]++
	must(t, os.WriteFile(cfg.Path, image, 0o600))
	return cfg, id
}

// The file that a Step saves is all that a killed host leaves. It may be outdated.
func TestBadBlocksSurviveRestarts(t *testing.T) {
	cfg, id := corruptedStore(t)
	s, err := Open(cfg, id)
	must(t, err)
	must(t, s.Step(0))
	if rep := request(s, wire.Request{Kind: wire.Read, Chunk: 1, Block: 3, Count: 1}); rep.Status != status.Corrupt {
		t.Fatalf("the read ends with %v", rep.Err())
	}
	s.scrubbed = s.scrubbed.Add(-100 * time.Millisecond) // one step
	must(t, s.Step(0))
	path := cfg.sideFile("scrub") + ".json"
	saved, err := os.ReadFile(path)
	must(t, err)
	fixture, err := os.ReadFile("testdata/scrub.json")
	must(t, err)
	reopen := func(file []byte, want int) {
		t.Helper()
		must(t, s.Close())
		if file != nil {
			must(t, os.WriteFile(path, file, 0o600))
		}
		s, err = Open(cfg, id)
		must(t, err)
		if got := s.BadBlocks(); len(got) != want {
			t.Errorf("with %s, the bad blocks are %v, want %d", file, got, want)
		}
	}
	reopen(nil, 1)
	reopen([]byte(`{"badBlocks":"cut off`), 0)
	reopen(saved, 1)
	reopen(fixture, 1)
	writeBlock(t, s, ids.MakeVersion(1, 2))
	reopen(saved, 0)
	must(t, s.Close())
}

// More blocks are bad than the store lists, and it is restarted before they are gone.
func TestScrubFindsTheBlocksThatWereNotListed(t *testing.T) {
	cfg, id := corruptedStore(t)
	cfg.ScrubPace = 1 << 30
	s, err := Open(cfg, id)
	must(t, err)
	const first, last = 2, 5
	for c := ids.ChunkID(first); c <= last; c++ {
		q := wire.Request{Kind: wire.Install, Chunk: c, Limit: 9}
		for b := range ids.Block(1 << 14) {
			q.Entries = append(q.Entries, wire.Entry{Chunk: c, Block: b, Version: 5, Kind: wire.EntryPoison})
		}
		must(t, request(s, q).Err())
	}
	request(s, wire.Request{Kind: wire.Read, Chunk: 1, Block: 3, Count: 1})
	if bad := s.BadBlocks(); bad[0].Chunk != 1 || s.ScrubDue() {
		t.Errorf("poison hides the corrupt block, or a scrub is due before the list has room: %v", bad[0])
	}
	for c := ids.ChunkID(first); c < last; c++ {
		must(t, request(s, wire.Request{Kind: wire.Drop, Chunk: c}).Err())
	}
	must(t, s.Close())
	s, err = Open(cfg, id)
	must(t, err)
	s.BadBlocks() // as each heartbeat does, which drops the blocks that are gone
	for range 3 { // the first ones may save the list
		must(t, s.stepScrub())
	}
	if now, _ := s.Scrubbed(); !now.Running || s.ScrubDue() {
		t.Errorf("no scrub has begun, or another is due: %+v", now)
	}
	must(t, s.Close())
}

func TestScrubIsDueAfterTheClockWasYearsAhead(t *testing.T) {
	cfg, id := corruptedStore(t)
	cfg.ScrubPace = 1 << 30
	s, err := Open(cfg, id)
	must(t, err)
	s.scrub.Started = time.Now().AddDate(5, 0, 0).UnixNano()
	for range 2 { // the first one saves the state
		must(t, s.stepScrub())
	}
	if now, _ := s.Scrubbed(); !now.Running {
		t.Error("no scrub has begun")
	}
	must(t, s.Close())
}
