package store

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	testSeg  = 64 * blockBytes
	testSize = logStart*blockBytes + 40*testSeg
	testBoot = "boot-1"
)

var testID = ids.StoreID{1, 2, 3, 4, 5, 6, 7, 8, 9}

// inbox collects replies by request id.
type inbox struct {
	mu   sync.Mutex
	cond *sync.Cond
	got  map[uint64]*wire.Reply
}

func newInbox() *inbox {
	b := &inbox{got: map[uint64]*wire.Reply{}}
	b.cond = sync.NewCond(&b.mu)
	return b
}

func (b *inbox) Replies(rs []*wire.Reply) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range rs {
		b.got[r.ID] = r
	}
	b.cond.Broadcast()
}

// asker is the sink that ask uses for every store, and asked numbers its requests.
var (
	asker = newInbox()
	asked atomic.Uint64
)

// ask submits one request and waits for its reply.
func ask(s *Store, q wire.Request) *wire.Reply {
	b, id := asker, 1<<40+asked.Add(1)
	q.ID = id
	s.Submit([]*wire.Request{&q}, b)
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.got[id] == nil {
		b.cond.Wait()
	}
	r := b.got[id]
	delete(b.got, id)
	return r
}

// askStepping is ask for a disk that completes everything at once. It calls Step while the request waits.
func askStepping(t testing.TB, s *Store, now *time.Duration, q wire.Request) *wire.Reply {
	t.Helper()
	q.ID = 1<<40 + asked.Add(1)
	s.Submit([]*wire.Request{&q}, asker)
	for range 200 {
		asker.mu.Lock()
		r := asker.got[q.ID]
		delete(asker.got, q.ID)
		asker.mu.Unlock()
		if r != nil {
			return r
		}
		*now += 2 * time.Second
		s.Step(*now)
	}
	t.Fatalf("a %s request is never answered: %+v", q.Kind, s.Usage())
	return nil
}

func mustOK(t testing.TB, r *wire.Reply) *wire.Reply {
	t.Helper()
	if r.Status != status.OK {
		t.Fatalf("%s: %v", r.Kind, r.Err())
	}
	return r
}

func formatMem(t testing.TB) *disk.Mem {
	t.Helper()
	return formatSegments(t, 40)
}

func formatSegments(t testing.TB, segments int64) *disk.Mem {
	t.Helper()
	d := disk.NewMem(logStart*blockBytes + segments*testSeg)
	if err := Make(d, Format{ID: testID, Incarnation: 1, Cluster: "c", SegmentBytes: testSeg}); err != nil {
		t.Fatal(err)
	}
	return d
}

func open(t testing.TB, d disk.Disk, boot string) *Store {
	t.Helper()
	s, err := Open(Config{Disk: d, BootID: boot, Migrate: true})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// postponeCheckpoint keeps a store that has no checkpoint from taking one at its first Step.
func postponeCheckpoint(s *Store) { s.ckpt.loggedBefore = s.logged }

// blockOf returns the data a test writes for a value.
func blockOf(v uint64) []byte {
	b := make([]byte, blockBytes)
	rng := rand.New(rand.NewPCG(v, 9))
	for i := 0; i < blockBytes; i += 512 {
		le.PutUint64(b[i:], v)
		le.PutUint64(b[i+8:], rng.Uint64())
	}
	if v&noisy != 0 {
		for i := range min(rng.IntN(blockBytes/6), blockBytes/8) {
			le.PutUint64(b[8*i:], rng.Uint64())
		}
	}
	return b
}

// noisy marks the values whose blocks compress well, badly or, in a third of the cases, not at all.
const noisy = 1 << 41

// compressingSeed marks the seeds whose stores compress.
const compressingSeed = 1 << 50

// bothSeeds returns n seeds, and half as many that compress.
func bothSeeds(n uint64) (seeds []uint64) {
	for seed := range n {
		if seeds = append(seeds, seed); seed < (n+1)/2 {
			seeds = append(seeds, seed|compressingSeed)
		}
	}
	return seeds
}

// hurryCompressor makes the next Step compress all closed segments, unless they have very little to try.
func hurryCompressor(s *Store) {
	s.ExcludeOldReleases()
	s.Compress(map[ids.VolumeID]bool{1: true})
	s.SetRoomBelow(0)
	s.compressor.bursts = true
}

// encrypted marks the values whose blocks have a tag.
const encrypted = 1 << 40

// tagFor returns the tag of the block that holds a value.
func tagFor(v uint64) (t wire.Tag) {
	if v&encrypted != 0 {
		le.PutUint64(t[:], v)
		le.PutUint64(t[8:], ^v)
	}
	return t
}

// put returns a Write of blocks with consecutive values, starting at val.
func put(c ids.ChunkID, b ids.Block, n int, ver ids.Version, val uint64) wire.Request {
	q := wire.Request{Kind: wire.Write, Volume: 1, Chunk: c, Block: b, Count: uint32(n), Version: ver}
	for i := range n {
		d := blockOf(val + uint64(i))
		q.Data = append(q.Data, d...)
		q.Sums = append(q.Sums, wire.SealedSum(1, c, 0, b+ids.Block(i), ver, d, tagFor(val+uint64(i))))
		if val&encrypted != 0 {
			q.Tags = append(q.Tags, tagFor(val+uint64(i)))
		}
	}
	return q
}

// state is the expected state of one block.
type state struct {
	kind wire.EntryKind
	ver  ids.Version
	val  uint64
}

type blockID struct {
	c ids.ChunkID
	b ids.Block
}

// model is a map-based reference model of a store.
type model map[blockID]state

func (m model) set(k blockID, s state) {
	if s.kind == wire.EntryHole {
		delete(m, k)
	} else {
		m[k] = s
	}
}

func (m model) clone() model {
	c := model{}
	maps.Copy(c, m)
	return c
}

// verify reads every block of the test's range and compares it with the model.
func verify(t testing.TB, s *Store, m model, epoch ids.Epoch, what string) {
	t.Helper()
	for c := ids.ChunkID(1); c <= testChunks; c++ {
		for b := ids.Block(0); b < testBlocks; b += 8 {
			r := mustOK(t, ask(s, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries, Volume: 1, Epoch: epoch, Chunk: c, Block: b, Count: 8}))
			for i := range ids.Block(8) {
				if why := compare(m[blockID{c, b + i}], r.Entries[i], r.Data[i*blockBytes:(i+1)*blockBytes]); why != "" {
					t.Fatalf("%s: chunk %d block %d: %s", what, c, b+i, why)
				}
			}
		}
	}
}

func compare(want state, e wire.Entry, data []byte) string {
	if e.Kind != want.kind || e.Version != want.ver {
		return fmt.Sprintf("holds %d at %s, want %d at %s", e.Kind, e.Version, want.kind, want.ver)
	}
	if tag := tagFor(want.val); want.kind == wire.EntryData && e.Tag != tag || want.kind != wire.EntryData && e.Tag != (wire.Tag{}) {
		return fmt.Sprintf("has the tag %x, want %x for value %d", e.Tag, tag, want.val)
	}
	exp := make([]byte, blockBytes)
	if want.kind == wire.EntryData {
		exp = blockOf(want.val)
	}
	if !bytes.Equal(data, exp) {
		return fmt.Sprintf("wrong data for value %d", want.val)
	}
	return ""
}

const (
	testChunks = 3
	testBlocks = 160
)
