package store

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// hardDisk ignores discards, and counts the bytes that are read.
type hardDisk struct {
	disk.Disk
	read int
}

func (d *hardDisk) Submit(op *disk.Op) {
	switch op.Kind {
	case disk.Discard:
		op.Done(nil)
		return
	case disk.Read:
		d.read += len(op.Bufs[0])
	}
	d.Disk.Submit(op)
}

func writeAt(t *testing.T, d disk.Disk, b []byte, off int64) {
	t.Helper()
	if err := disk.WriteAt(d, b, off); err != nil {
		t.Fatal(err)
	}
}

func noise(bytes int) []byte {
	b := make([]byte, bytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // it never fails
	return b
}

// formatOver erases and formats d, as is done to a device.
func formatOver(t *testing.T, d *disk.Mem, id ids.StoreID) *hardDisk {
	t.Helper()
	writeAt(t, d, zeros[:offset(logStart)], 0)
	if err := Make(d, Format{ID: id, Incarnation: 1, SegmentBytes: testSeg}); err != nil {
		t.Fatal(err)
	}
	return &hardDisk{Disk: d}
}

func noisyMem(t *testing.T) *disk.Mem {
	d := disk.NewMem(testSize)
	writeAt(t, d, noise(testSize), 0)
	return d
}

// Make leaves the free segments as they are, so the first Open is also that of an earlier release's store.
func TestOpenReadsLittleOfAUsedDisk(t *testing.T) {
	earlier := disk.NewMem(testSize)
	s := open(t, formatOver(t, earlier, ids.StoreID{77}), testBoot)
	for i := range uint64(120) {
		mustOK(t, ask(s, put(1, ids.Block(i%20*20), 20, ids.MakeVersion(1, i+1), i)))
	}
	for name, mem := range map[string]*disk.Mem{"noise": noisyMem(t), "another store": earlier} {
		zeroed, used := formatOver(t, disk.NewMem(testSize), testID), formatOver(t, mem, testID)
		for opening := range 3 {
			for _, d := range []*hardDisk{zeroed, used} {
				d.read = 0
				writeBlocks(t, open(t, d, testBoot), model{}, 0, 3, uint64(100*opening+100))
			}
			if used.read > 2*zeroed.read {
				t.Errorf("%s: opening %d reads %d bytes, and %d of a zeroed disk", name, opening, used.read, zeroed.read)
			}
		}
	}
}

// segmentStarts are the ways in which a store that has just been opened gets to its newest segment.
var segmentStarts = map[string]func(*testing.T, *Store) *Store{
	"first open":  func(_ *testing.T, s *Store) *Store { return s },
	"second open": func(t *testing.T, s *Store) *Store { return open(t, s.disk, testBoot) },
	"overflow": func(t *testing.T, s *Store) *Store {
		mustOK(t, ask(s, put(9, 0, 80, 1, 1)))
		return s
	},
	"renewal": func(t *testing.T, s *Store) *Store {
		if err := s.Renew(0); err != nil {
			t.Fatal(err)
		}
		return s
	},
}

// No other head lists the newest segment. If the free segments have not been cleared, the store is one that
// only an earlier release has opened.
func TestDamagedHeadIsFoundOnAUsedDisk(t *testing.T) {
	for name, start := range segmentStarts {
		for _, destroyed := range []int{1, 12, blockBytes, 2 * blockBytes} {
			for _, cleared := range []bool{true, false} {
				if name == "renewal" && destroyed > blockBytes && !cleared {
					continue // nothing tells it from the free segments
				}
				what := fmt.Sprintf("%s, %d bytes destroyed, cleared %v", name, destroyed, cleared)
				d, want := formatOver(t, noisyMem(t), testID), model{}
				s := start(t, open(t, d, testBoot))
				mustOK(t, ask(s, put(9, 100, 1, 1, 1)))
				writeBlocks(t, s, want, 0, 5, 100)
				mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
				mustOK(t, ask(s, put(9, 101, 1, 1, 1))) // its batch marks the others as durable
				for _, g := range s.segs {
					if g.state == segFree && !cleared {
						writeAt(t, d, noise(2*blockBytes), offset(s.base(g)))
					}
				}
				writeAt(t, d, noise(destroyed), offset(s.base(s.open)))
				again := open(t, d, testBoot)
				if verify(t, again, want, 0, what); again.Usage().Note == "" {
					t.Errorf("%s: no damage is reported", what)
				}
			}
		}
	}
}
