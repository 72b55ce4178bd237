package store

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// archived returns the requests that built the stores in testdata, and their content. In format 3
// every second write is encrypted.
func archived(format uint32) (qs []wire.Request, m model) {
	m = model{}
	for i := range uint64(30) {
		c, b, ver, val := ids.ChunkID(1+i%2), ids.Block(i*5), ids.MakeVersion(2, i+1), 100*i
		if format == 3 && i%4 < 2 {
			val |= encrypted
		}
		qs = append(qs, put(c, b, 7, ver, val))
		for j := range uint64(7) {
			m[blockID{c, b + ids.Block(j)}] = state{wire.EntryData, ver, val + j}
		}
	}
	qs = append(qs, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: 20, Count: 4, Version: ids.MakeVersion(2, 99)})
	for b := range ids.Block(4) {
		m[blockID{1, 20 + b}] = state{wire.EntryZero, ids.MakeVersion(2, 99), 0}
	}
	for i := range qs {
		qs[i].Epoch = 2
	}
	return append([]wire.Request{{Kind: wire.Seal, Volume: 1, Epoch: 2}}, append(qs, wire.Request{Kind: wire.Flush, Volume: 1, Epoch: 2})...), m
}

func unpack(t testing.TB, name string) *disk.Mem {
	t.Helper()
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	z, err := gzip.NewReader(bytes.NewReader(b))
	if err != nil {
		t.Fatal(err)
	}
	if b, err = io.ReadAll(z); err != nil {
		t.Fatal(err)
	}
	d := disk.NewMem(int64(len(b)))
	if err := disk.WriteAt(d, b, 0); err != nil {
		t.Fatal(err)
	}
	return d
}

// Format 2 is from release 28b529c, and format 3 from the first version with tags.
func TestOpenStoresOfEarlierReleases(t *testing.T) {
	for name, format := range map[string]uint32{"testdata/format2.gz": 2, "testdata/format3.gz": 3} {
		t.Run(name, func(t *testing.T) {
			d, want := unpack(t, name), model(nil)
			_, want = archived(format)
			if rep, err := Inspect(d, nil); err != nil || len(rep.Damage) > 0 || rep.FormatVersion != int(format) {
				t.Fatalf("%+v, %v", rep, err)
			}
			s := open(t, d, "boot-2")
			verify(t, s, want, 2, "as it came")
			if got := formats(t, d); got != [2]uint32{formatIndex, formatIndex} || s.Incarnation() != 1 {
				t.Errorf("formats %d, incarnation %d", got, s.Incarnation())
			}
			q := put(3, 0, 1, ids.MakeVersion(2, 201), encrypted+5)
			q.Epoch = 2
			mustOK(t, ask(s, q))
			want[blockID{3, 0}] = state{wire.EntryData, ids.MakeVersion(2, 201), encrypted + 5}
			steps(s, 3)
			verify(t, reopened(t, d, s), want, 2, "gone on")
		})
	}
}

// The fixture has what was added to format 2 without a new version: runs, chunk indexes, layer
// parents and a readmitted chunk. It was opened twice, so a segment head has them too.
func TestOpenStoreWithRunsAndSurveyRecords(t *testing.T) {
	s := open(t, unpack(t, "testdata/format2-survey.gz"), "boot-2")
	if runs := s.Runs(); s.Incarnation() != 1 || runs.Last != 8 || runs.End == 0 {
		t.Errorf("incarnation %d, runs %+v", s.Incarnation(), runs)
	}
	got, err := s.Survey(1, 0)
	if err != nil {
		t.Fatal(err)
	}
	var indexes, distances []uint32
	for _, c := range got.Chunks {
		indexes = append(indexes, c.GetIndex())
	}
	for _, l := range got.Layers.GetLayers() {
		distances = append(distances, l.ParentDistance)
	}
	if !slices.Equal(indexes, []uint32{10, 20}) || !slices.Equal(distances, []uint32{1, 2, 5}) {
		t.Errorf("chunk indexes %d, parent distances %d", indexes, distances)
	}
	if r := mustOK(t, ask(s, readOf(1, 0, 1, 0))); !bytes.Equal(r.Data, blockOf(1)) {
		t.Error("chunk 1 has the wrong data")
	}
	mustOK(t, ask(s, put(3, 0, 1, 9, 9))) // refused unless the readmission was read
}

// archivedIndex returns the requests that built format6.gz, and its content. The first part was merged into
// pages, the second was followed by a dump, the third by a checkpoint, and the last is only in the log.
func archivedIndex() (parts [4][]wire.Request, m model) {
	parts[0], m = archived(3)
	ver := ids.MakeVersion(2, 100)
	add := func(part int, kind wire.EntryKind, c ids.ChunkID, b ids.Block, n int, val uint64) {
		ver++
		q := wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c, Block: b, Count: uint32(n), Version: ver}
		if kind == wire.EntryData {
			q = put(c, b, n, ver, val)
		}
		q.Epoch = 2
		parts[part] = append(parts[part], q)
		for i := range n {
			m[blockID{c, b + ids.Block(i)}] = state{kind, ver, val + uint64(i)}
		}
	}
	add(0, wire.EntryData, 3, 0, pageBlocks, 5000)
	add(0, wire.EntryZero, 3, pageBlocks, pageBlocks, 0)
	for part := 1; part < len(parts); part++ {
		b, val := ids.Block(10*part), uint64(10000*part)
		add(part, wire.EntryZero, 1, 50+b, 3, 0)
		add(part, wire.EntryData, 2, b, 3, encrypted|val)
		add(part, wire.EntryData, 3, b, 2, val+100)
		add(part, wire.EntryData, 3, pageBlocks+b/2, 1, val+200)
	}
	return parts, m
}

// storeOfFormat6 opens the fixture from its checkpoint.
func storeOfFormat6(t testing.TB) *Store {
	t.Helper()
	s, err := Open(Config{Disk: unpack(t, "testdata/format6.gz"), BootID: "boot-2", Rebuilding: func(int, int) { t.Fatal("the checkpoint is not used") }})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// format7.gz is what this test made of format6.gz.
func TestStoreOfFormat7(t *testing.T) {
	d := unpack(t, "testdata/format6.gz")
	s := open(t, d, "boot-2")
	for i, want := range []uint32{formatIndex, formatEras} {
		if s.Step(time.Duration(i) * time.Second); formats(t, d) != [2]uint32{want, want} {
			t.Fatalf("its superblocks have the formats %d, want %d", formats(t, d), want)
		}
		s.ExcludeOldReleases()
	}
	_, want := archivedIndex()
	for _, d := range []*disk.Mem{d.Crash(1, 0), unpack(t, "testdata/format7.gz")} {
		verify(t, open(t, d, "boot-3"), want, 2, "in format 7")
	}
}

func TestOpenStoreOfFormat6(t *testing.T) {
	if rep, err := Inspect(unpack(t, "testdata/format6.gz"), nil); err != nil || len(rep.Damage) > 0 || rep.FormatVersion != formatIndex || rep.IndexSegments == 0 {
		t.Fatalf("%+v, %v", rep, err)
	}
	s := storeOfFormat6(t)
	forms, deltas, tagged := map[form]bool{}, 0, false
	for _, c := range s.allChunks() {
		for _, p := range c.pages {
			forms[p.form] = true
		}
		deltas, tagged = deltas+len(c.regions[0].deltas), tagged || c.regions[0].tags != nil
	}
	if len(forms) != 4 || deltas != 27 || !tagged || s.idx.unsettled == 0 || s.Usage().ReplayedBytes == 0 {
		t.Errorf("it has pages of the forms %v and %d deltas, %d of them unsettled; with tags: %v", forms, deltas, s.idx.unsettled, tagged)
	}
	_, want := archivedIndex()
	verify(t, s, want, 2, "as it came")
	if why := figures(s); why != "" || s.Incarnation() != 1 {
		t.Errorf("incarnation %d; %s", s.Incarnation(), why)
	}
}
