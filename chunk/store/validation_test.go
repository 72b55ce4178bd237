package store

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Each case has exactly one defect, so that no other check can stand in for the one that it tests.

func TestRequestWithOneDefectIsInvalid(t *testing.T) {
	install := func(e wire.Entry, data []byte) wire.Request {
		return wire.Request{Kind: wire.Install, Volume: 1, Chunk: 1, Limit: 9, Entries: []wire.Entry{e}, Data: data}
	}
	fewSums := put(1, 0, 2, 5, 1)
	fewSums.Sums = fewSums.Sums[:1]
	tooMany := wire.Request{Kind: wire.Layers, Volume: 1, Layer: wire.MaxLayers}
	for l := range ids.LayerID(wire.MaxLayers + 1) {
		tooMany.Entries = append(tooMany.Entries, wire.Entry{Layer: l})
	}
	type pair = [2]ids.LayerID
	for name, q := range map[string]wire.Request{
		"write without a version":      put(1, 0, 1, 0, 1),
		"write of nothing":             put(1, 0, 0, 5, 1),
		"write of too much":            put(1, 0, wire.MaxIO+1, 5, 1),
		"write with too few checksums": fewSums,
		"zeroing of nothing":           {Kind: wire.Zero, Volume: 1, Chunk: 1, Version: 5},
		"read of nothing":              {Kind: wire.Read, Volume: 1, Chunk: 1},
		"merge without a chunk":        {Kind: wire.MergeDown, Volume: 1},
		"install of another chunk":     install(wire.Entry{Chunk: 2, Version: 5, Kind: wire.EntryZero}, nil),
		"install of an unknown kind":   install(wire.Entry{Chunk: 1, Version: 5, Kind: wire.EntryPoison + 1}, nil),
		"install without a version":    install(wire.Entry{Chunk: 1, Kind: wire.EntryZero}, nil),
		"install of a versioned hole":  install(wire.Entry{Chunk: 1, Version: 5, Kind: wire.EntryHole}, nil),
		"install with surplus data":    install(wire.Entry{Chunk: 1, Version: 5, Kind: wire.EntryZero}, blockOf(1)),
		"no layers":                    layersOf(1),
		"too many layers":              tooMany,
		"layer above the highest":      layersOf(1, pair{0}, pair{2}),
		"layers out of order":          layersOf(2, pair{2}, pair{0}),
		"merge into a missing layer":   layersOf(2, pair{0, 1}, pair{2}),
	} {
		if r := ask(open(t, formatMem(t), testBoot), q); r.Status != status.Invalid {
			t.Errorf("%s: %v", name, r.Err())
		}
	}
}

func TestFormatWithOneDefectIsInvalid(t *testing.T) {
	for name, spoil := range map[string]func(*Format){
		"no ID":                      func(f *Format) { f.ID = ids.StoreID{} },
		"no incarnation":             func(f *Format) { f.Incarnation = 0 },
		"long cluster name":          func(f *Format) { f.Cluster = strings.Repeat("c", maxCluster+1) },
		"segments of partial blocks": func(f *Format) { f.SegmentBytes += 512 },
		"small segments":             func(f *Format) { f.SegmentBytes = (minSegBlocks - 1) * blockBytes },
		"large segments":             func(f *Format) { f.SegmentBytes = 2 * smallSegmentBytes },
	} {
		f := Format{ID: testID, Incarnation: 1, Cluster: "c", SegmentBytes: testSeg}
		spoil(&f)
		if _, err := f.super(newHugeDisk(1 << 36)); status.Of(err) != status.Invalid {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSuperblockWithImpossibleGeometryIsCorrupt(t *testing.T) {
	for name, p := range map[string]super{
		"small segments":    {segBlocks: minSegBlocks - 1, segments: minSegments},
		"large segments":    {segBlocks: 2 * largeSegmentBytes / blockBytes, segments: minSegments},
		"too few segments":  {segBlocks: minSegBlocks, segments: minSegments - 1},
		"too many segments": {segBlocks: smallSegmentBytes / blockBytes, segments: 1 << 30},
	} {
		p.format = formatIndex
		if err := p.fits(newHugeDisk(1 << 60)); status.Of(err) != status.Corrupt {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestNamesThatDoNotFitTheirRecordsAreInvalid(t *testing.T) {
	d := formatMem(t)
	if _, err := Open(Config{Disk: d, BootID: strings.Repeat("b", maxBootBytes+1)}); status.Of(err) != status.Invalid {
		t.Errorf("a long boot ID: %v", err)
	}
	if err := open(t, d, testBoot).SetClusterUUID(strings.Repeat("u", maxCluster+1)); status.Of(err) != status.Invalid {
		t.Errorf("a long cluster ID: %v", err)
	}
}

// withValidSum recomputes the checksum at the end of a block.
func withValidSum(b []byte) []byte {
	le.PutUint32(b[blockBytes-4:], wire.Checksum(b[:blockBytes-4]))
	return b
}

func TestLabelBlockWithOneDefectIsRejected(t *testing.T) {
	const mark = 7
	flipped := encodeUUID("uuid", mark)
	flipped[20] ^= 1
	otherKind := encodeUUID("uuid", mark)
	otherKind[0] ^= 1
	for name, b := range map[string][]byte{"damaged": flipped, "of another kind": withValidSum(otherKind)} {
		if got := decodeUUID(b, mark); got != "" {
			t.Errorf("a block that is %s has the cluster ID %q", name, got)
		}
	}
	runs := (&Runs{Last: 1}).encode(1, mark, 0)
	runs[0] ^= 1
	if got, _, ok := decodeRuns(withValidSum(runs), mark); ok {
		t.Errorf("a block of another kind has the runs %+v", got)
	}
	longName := (&super{format: formatIndex, Cluster: strings.Repeat("c", maxCluster+1)}).encode()
	if _, err := decodeSuper(longName); status.Of(err) != status.Corrupt {
		t.Errorf("a superblock with a long cluster name: %v", err)
	}
}

func TestCheckDiskNoticesAnotherStore(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	s.CheckDisk(0)
	other := s.super
	other.ID[0]++
	if err := disk.WriteAt(d, other.encode(), 0); err != nil {
		t.Fatal(err)
	}
	if s.CheckDisk(DiskCheckInterval); !s.ScrubDue() {
		t.Error("no scrub is due")
	}
}
