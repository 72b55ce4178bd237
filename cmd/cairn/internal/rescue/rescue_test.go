package rescue

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

const chunkBlocks = 512

// site has the stores a, b and c. It plays the writer and the metadata of one volume at a time. That starts
// as "db" on a and b, with the value 1 in block 0 and 2 in the second chunk's first block.
type site struct {
	*testing.T
	disks   map[rune]*disk.Mem
	stores  map[rune]*store.Store
	v       *pb.Volume
	runs    []*pb.ChunkRun
	counter uint64

	unreadable byte // reads of the blocks with this value fail
}

func storeID(name rune) []byte { return (&ids.StoreID{byte(name)})[:] }

func newSite(t *testing.T) *site {
	s := &site{T: t, disks: map[rune]*disk.Mem{}, stores: map[rune]*store.Store{}}
	for _, name := range "abc" {
		d := disk.NewMem(8 << 20)
		s.must(store.Make(d, store.Format{ID: ids.StoreID(storeID(name)), Incarnation: 1, Cluster: "c", SegmentBytes: 256 << 10}))
		st, err := store.Open(store.Config{Disk: d, BootID: "boot"})
		s.must(err)
		s.must(st.SetClusterUUID("one"))
		st.SyncSoon()
		s.disks[name], s.stores[name] = d, st
	}
	s.create(1, "db", "ab")
	s.write("ab", 0, 1)
	s.write("ab", chunkBlocks, 2)
	s.runs, s.v.ChunkCount = []*pb.ChunkRun{{First: &pb.Chunk{Id: 1, Stores: [][]byte{storeID('a'), storeID('b')}}, Count: 2}}, 2
	s.record("ab")
	return s
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// Replies implements wire.Sink. Disks in memory answer at once.
func (s *site) Replies(rs []*wire.Reply) {
	for _, r := range rs {
		s.must(r.Err())
	}
}

func (s *site) send(to string, q wire.Request) {
	q.Volume, q.Epoch = ids.VolumeID(s.v.Id), ids.Epoch(s.v.Epoch)
	for _, name := range to {
		s.stores[name].Submit([]*wire.Request{&q}, s)
		s.stores[name].SyncSoon()
	}
}

func (s *site) create(id uint64, name, on string) {
	s.runs, s.v = nil, &pb.Volume{Id: id, Name: name, SizeBytes: 3 * chunkBlocks * ids.BlockSize, ChunkBytes: chunkBlocks * ids.BlockSize, Replicas: uint32(len(on)), Revision: 1,
		Layers: []*pb.Layer{{State: pb.LayerState_LAYER_STATE_OPEN}}}
	for _, name := range on {
		s.v.Members = append(s.v.Members, &pb.Member{Store: storeID(name), Host: string(name), Incarnation: 1, InSync: true})
	}
	s.attach(on)
}

func (s *site) attach(on string) {
	s.v.Epoch++
	s.send(on, wire.Request{Kind: wire.Seal})
	s.send(on, wire.Request{Kind: wire.Settle, Durable: ids.MakeVersion(ids.Epoch(s.v.Epoch), 0)})
}

// put fills a block with a value, without a flush.
func (s *site) put(on string, block int, value byte) ids.Version {
	s.counter++
	q := wire.Request{Kind: wire.Zero, Chunk: ids.ChunkID(1 + block/chunkBlocks), Layer: ids.LayerID(s.v.Top), Block: ids.Block(block % chunkBlocks), Count: 1,
		Version: ids.MakeVersion(ids.Epoch(s.v.Epoch), s.counter), Durable: ids.Version(1 + block/chunkBlocks)}
	if value != 0 {
		q.Kind, q.Data = wire.Write, bytes.Repeat([]byte{value}, ids.BlockSize)
		q.Sums = []uint32{wire.BlockSum(ids.VolumeID(s.v.Id), q.Chunk, q.Layer, q.Block, q.Version, q.Data)}
	}
	s.send(on, q)
	return q.Version
}

func (s *site) write(on string, block int, value byte) {
	s.send(on, wire.Request{Kind: wire.Settle, Durable: s.put(on, block, value)})
}

func (s *site) record(on string) {
	s.counter++
	for _, name := range on {
		st, id := s.stores[name], ids.VolumeID(s.v.Id)
		b, err := Record{Cluster: "one", Volume: Essentials(s.v), Runs: s.runs, Time: time.Unix(1e9-int64(s.counter), 0), Watched: s.counter, Highest: st.HighestVersion(id)}.Encode()
		s.must(errors.Join(err, st.SetVolumeRecord(id, b)))
		st.SyncSoon()
	}
}

// branch makes layer 0 the snapshot "s" and puts a new top over it. The second call is thus a rollback.
func (s *site) branch() {
	s.v.LastLayer++
	s.v.Top = s.v.LastLayer
	s.v.Layers = []*pb.Layer{{State: pb.LayerState_LAYER_STATE_SNAPSHOT, Name: "s", SizeBytes: s.v.SizeBytes}, {Id: s.v.Top, HasParent: true, State: pb.LayerState_LAYER_STATE_OPEN}}
	s.send("ab", wire.Request{Kind: wire.Layers, Layer: ids.LayerID(s.v.Top), Entries: []wire.Entry{{Sum: 1}, {Layer: ids.LayerID(s.v.Top), Sum: s.v.Top}}})
}

func (s *site) snapshot() {
	s.branch()
	s.record("ab")
	s.write("ab", 0, 3)
}

func (s *site) clone(inherited uint64) {
	s.snapshot()
	s.create(2, "copy", "c")
	s.v.Origin = &pb.Origin{VolumeId: 1, SizeBytes: inherited * ids.BlockSize}
	s.write("c", 1, 4)
	s.record("c")
}

// startMerge deletes the snapshot, and merges one chunk on one store.
func (s *site) startMerge() {
	s.snapshot()
	s.send("ab", wire.Request{Kind: wire.Layers, Layer: 1, Entries: []wire.Entry{{Kind: wire.EntryZero, Block: 1, Sum: 1}, {Layer: 1, Sum: 1}}})
	s.send("a", wire.Request{Kind: wire.Merge, Chunk: 2})
}

func (s *site) shrink() {
	s.v.ShrunkFrom, s.v.SizeBytes, s.v.Revision = s.v.SizeBytes, s.v.ChunkBytes, 2
	s.record("ab")
}

// compress adds blocks to the first chunk, and has the stores compress all that are in closed segments.
func (s *site) compress(on string) {
	for b := 1; b < 250; b++ {
		s.write("ab", b, byte(b))
	}
	for _, name := range on {
		st := s.stores[name]
		st.ExcludeOldReleases()
		st.Compress(map[ids.VolumeID]bool{1: true})
		st.SetRoomBelow(0)
		for i := range 10 {
			st.Step(time.Duration(i) * time.Second)
		}
		if u := st.Usage(); u.OccupiedBytes > u.LiveBytes/2 {
			s.Fatalf("store %c has compressed too little: %+v", name, u)
		}
	}
}

// withBlocksOfCompress returns the original values and those of compress.
func withBlocksOfCompress() values {
	all := maps.Clone(original)
	for b := 1; b < 250; b++ {
		all[b] = byte(b)
	}
	return all
}

// corrupt flips a bit at a distance from the block with a value.
func (s *site) corrupt(on string, value byte, distance int64) {
	for _, name := range on {
		b := make([]byte, 8<<20)
		s.must(disk.ReadAt(s.disks[name], b, 0))
		s.disks[name].Flip(int64(bytes.Index(b, bytes.Repeat([]byte{value}, ids.BlockSize)))+distance, 1)
	}
}

// copyDisk replaces a disk with an altered copy.
func (s *site) copyDisk(name rune, alter func([]byte) []byte) {
	b := make([]byte, 8<<20)
	s.must(disk.ReadAt(s.disks[name], b, 0))
	b = alter(b)
	s.disks[name] = disk.NewMem(int64(len(b)))
	s.must(errors.Join(disk.WriteAt(s.disks[name], b, 0), disk.SyncAll(s.disks[name])))
}

// guarded fails the test if the disk gets anything but reads.
type guarded struct {
	disk.Disk
	t *site
}

func (g guarded) Submit(op *disk.Op) {
	if op.Kind != disk.Read {
		g.t.Errorf("a store gets a %s", op.Kind)
	}
	g.Disk.Submit(&disk.Op{Kind: op.Kind, Off: op.Off, Bufs: op.Bufs, Done: func(err error) {
		if v := g.t.unreadable; v != 0 && bytes.Contains(op.Bufs[0], bytes.Repeat([]byte{v}, ids.BlockSize)) {
			clear(op.Bufs[0])
			err = syscall.EIO
		}
		op.Done(err)
	}})
}

// image cuts the power, and opens an image.
func (s *site) image(from, name string) (*Image, error) {
	var disks []Disk
	for _, name := range from {
		disks = append(disks, Disk{guarded{s.disks[name].Crash(1, 0), s}, string(name)})
	}
	stores, err := Open(disks)
	if err != nil {
		return nil, err
	}
	return stores.Image(s.Context(), name, nil)
}

type values = map[int]byte

// rescue returns the blocks of an image, and the error or the report unless the image is certain.
func (s *site) rescue(from, name string) (values, string) {
	im, err := s.image(from, name)
	if err != nil {
		return nil, err.Error()
	}
	got := values{}
	rep, err := im.Copy(s.Context(), func(off uint64, b []byte) error {
		for i := 0; i < len(b); i += ids.BlockSize {
			got[(int(off)+i)/ids.BlockSize] = b[i]
		}
		return nil
	})
	if s.must(err); rep.Certain {
		return got, ""
	}
	return got, fmt.Sprintf("%+v", rep)
}

var original, changed = values{0: 1, chunkBlocks: 2}, values{0: 3, chunkBlocks: 2}

var situations = []struct {
	name         string
	events       func(*site)
	from, volume string
	want         values
	says         string // "" if the image is certain
}{
	{"intact", func(*site) {}, "abc", "db", original, ""},
	{"member missing", func(*site) {}, "bc", "db", original, "store 61000000 of host a is missing"},
	{"store given twice", func(*site) {}, "aba", "db", nil, "both store 61000000"},
	{"two clusters", func(s *site) { s.must(s.stores['c'].SetClusterUUID("two")); s.attach("c") }, "abc", "db", nil, "different clusters"},
	{"chunk newer than the record", func(s *site) { s.write("bc", 1024, 5) }, "abc", "db", values{0: 1, 512: 2, 1024: 5}, ""},
	{"stale replica", func(s *site) { s.write("b", 0, 3) }, "ab", "db", changed, ""},
	{"write that an attach rolled back", func(s *site) {
		s.put("a", 7, 9)
		s.attach("b")
		s.v.Members[0].InSync, s.v.Revision = false, 2
		s.record("b")
	}, "ab", "db", original, ""},
	{"moved chunk", func(s *site) {
		s.attach("abc")
		s.record("ab")
		s.write("bc", 0, 3)
		s.write("ab", chunkBlocks, 2)
	}, "abc", "db", changed, ""},
	{"chunk moved to unknown stores", func(s *site) { s.send("ab", wire.Request{Kind: wire.Drop, Chunk: 1}) }, "ab", "db", values{512: 2}, "moved or removed"},
	{"no replica in sync", func(s *site) { s.must(errors.Join(s.stores['a'].Renew(1), s.stores['b'].Renew(1))) }, "ab", "db", original, "Uncertain:[{Offset:0 Length:4194304}]"},
	{"older copy of the only replica", func(s *site) {
		old := s.disks['a'].Crash(1, 0)
		s.attach("a")
		s.write("a", 0, 3)
		s.v.Members[0].Mark, s.v.Members[1].InSync = &pb.ReplicaMark{Lsn: s.stores['a'].Position().Durable}, false
		s.record("ab")
		s.disks['a'] = old
	}, "ab", "db", original, "Uncertain:[{"},
	{"snapshot", (*site).snapshot, "ab", "db@s", original, ""},
	{"above a snapshot", (*site).snapshot, "ab", "db", changed, ""},
	{"empty snapshot name", (*site).snapshot, "ab", "db@", nil, "no snapshot"},
	{"rollback", func(s *site) { s.snapshot(); s.branch(); s.record("b") }, "ab", "db", original, ""},
	{"unrecorded rollback", func(s *site) { s.snapshot(); s.branch() }, "ab", "db", original, "record predates"},
	{"unrecorded attach", func(s *site) { s.attach("ab"); s.write("ab", 0, 3) }, "ab", "db", changed, "record predates"},
	{"during a merge", (*site).startMerge, "ab", "db", changed, ""},
	{"snapshot that is being merged", (*site).startMerge, "ab", "db@s", nil, "it was deleted"},
	{"shrink", (*site).shrink, "ab", "db", values{0: 1}, ""},
	{"unrecorded undo of a shrink", func(s *site) { s.shrink(); s.write("ab", 513, 5) }, "ab", "db", values{0: 1, 512: 2, 513: 5}, "has grown"},
	{"growth after a final shrink", func(s *site) {
		s.runs[0].Count, s.v.ChunkCount, s.v.CutUpto, s.v.Revision = 1, 1, 2, 3
		s.record("a")
	}, "ab", "db", values{0: 1}, ""},
	{"unrecorded growth within a chunk", func(s *site) {
		s.v.SizeBytes, s.v.Revision = 600*ids.BlockSize, 2
		s.record("ab")
		s.write("ab", 600, 5)
	}, "ab", "db", values{0: 1, 512: 2, 600: 5}, "has grown"},
	{"clone", func(s *site) { s.clone(1024); s.write("c", 512, 0) }, "abc", "copy", values{0: 1, 1: 4}, ""},
	{"clone that was shrunk", func(s *site) { s.clone(2) }, "abc", "copy", values{0: 1, 1: 4}, ""},
	{"clone without its parent", func(s *site) { s.clone(1024) }, "c", "copy", values{1: 4}, "its parent id:1"},
	{"clone without a store of its parent", func(s *site) { s.clone(1024) }, "ac", "copy", values{0: 1, 1: 4, 512: 2}, "volume db: store 62000000"},
	{"renamed", func(s *site) { s.v.Name = "new"; s.record("a") }, "ab", "new", original, ""},
	{"deleted", func(s *site) { s.v.DeletedUnixNs = 1; s.record("a") }, "ab", "db", nil, "specify id:1"},
	{"deleted, by ID", func(s *site) { s.v.DeletedUnixNs = 1; s.record("a") }, "ab", "id:1", original, ""},
	{"purged", func(s *site) { s.send("a", wire.Request{Kind: wire.Drop}) }, "ab", "db", original, "was purged"},
	{"name used twice", func(s *site) { s.create(2, "db", "c"); s.record("c") }, "abc", "db", nil, "id:1 or id:2"},
	{"being restored", func(s *site) { s.v.Owner = "task:4"; s.record("a") }, "ab", "db", original, "still writing"},
	{"compressed", func(s *site) { s.compress("ab") }, "ab", "db", withBlocksOfCompress(), ""},
	{"compressed on one store", func(s *site) { s.compress("a") }, "ab", "db", withBlocksOfCompress(), ""},
	{"compressed blocks damaged once", func(s *site) {
		s.compress("ab")
		s.copyDisk('a', func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("\x28\xb5\x2f\xfd"), []byte("zstd")) })
	}, "ab", "db", withBlocksOfCompress(), ""},
	{"block damaged once", func(s *site) { s.corrupt("a", 1, 9) }, "ab", "db", original, ""},
	{"block damaged twice", func(s *site) { s.corrupt("ab", 1, 9) }, "ab", "db", values{512: 2}, "Damaged:[{Offset:0 Length:4096}]"},
	{"only an older block is intact", func(s *site) { s.write("b", 0, 3); s.corrupt("b", 3, 9) }, "ab", "db", values{512: 2}, "Damaged:[{"},
	{"damaged log", func(s *site) { s.corrupt("a", 1, 70-ids.BlockSize) }, "ab", "db", original, "a may have lost writes"},
	{"damaged record", func(s *site) { s.must(s.stores['a'].SetVolumeRecord(1, []byte{1, 2})); s.write("ab", 0, 3) }, "ab", "db", changed, "record on a cannot be used"},
	{"name of a volume without a record", func(s *site) { s.create(2, "x", "c") }, "abc", "x", nil, "such as id:2"},
	{"neither record nor offsets", func(s *site) { s.create(2, "x", "c") }, "abc", "id:2", nil, "no data whose offset is known"},
	{"not a store", func(s *site) { s.disks['c'] = disk.NewMem(1 << 20) }, "abc", "db", nil, "do not write to it"},
	{"truncated copy", func(s *site) { s.copyDisk('a', func(b []byte) []byte { return b[:7<<20] }) }, "ab", "db", original, "bytes are missing"},
	{"copy with zeros for its last write", func(s *site) {
		s.write("ab", 0, 3)
		s.copyDisk('a', func(b []byte) []byte {
			clear(b[bytes.Index(b, bytes.Repeat([]byte{3}, ids.BlockSize))-ids.BlockSize:][:8*ids.BlockSize])
			return b
		})
	}, "ab", "db", changed, ""},
	{"unreadable block", func(s *site) { s.unreadable = 1 }, "ab", "db", values{512: 2}, "Damaged:[{Offset:0 Length:4096}]"},
	{"no record", func(s *site) { s.create(2, "x", "c"); s.write("c", 1, 4) }, "abc", "id:2", values{1: 4}, "has no record"},
}

func TestRescue(t *testing.T) {
	for _, c := range situations {
		t.Run(c.name, func(t *testing.T) {
			from := []rune(c.from)
			for range 2 {
				s := newSite(t)
				c.events(s)
				if got, says := s.rescue(string(from), c.volume); !maps.Equal(got, c.want) || !strings.Contains(says, c.says) || c.says == "" && says != "" {
					t.Errorf("from %c: got %v and %q, want %v and %q", from, got, says, c.want, c.says)
				}
				slices.Reverse(from)
			}
		})
	}
}

func TestCopyStopsAtAnError(t *testing.T) {
	s := newSite(t)
	im, err := s.image("ab", "db")
	s.must(err)
	for _, want := range []error{errors.New("the disk is full"), context.Canceled} {
		ctx, cancel := context.WithCancel(t.Context())
		writes := 0
		_, err := im.Copy(ctx, func(uint64, []byte) error {
			if writes++; want == context.Canceled {
				cancel()
				return nil
			}
			return want
		})
		if cancel(); err != want || writes != 1 {
			t.Errorf("got %v after %d writes, want %v", err, writes, want)
		}
	}
}
