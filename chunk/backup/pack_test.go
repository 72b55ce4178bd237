package backup

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

func noise(seed, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

func noisyDisk(size int) *disk {
	d := &disk{data: make([]byte, size), dirty: Dirty{}}
	d.write(0, noise(0, size))
	return d
}

// watched returns a repository that calls before ahead of each request, and another on the same storage.
func watched(t *testing.T, o InitOptions, before func(what, name string) error) (r, other *Repo, s *MemStorage) {
	s = NewMemStorage(o.Lock != 0, time.Now())
	other, err := Init(t.Context(), s.Direct(), o)
	ok(t, err)
	takeInventory(t, other)
	other.Simulate(func() time.Time { return s.Time }, new(Repo).randomName)
	r = new(*other)
	r.b = &MemBucket{s, func(what, name string, do func() error) error {
		if err := before(what, name); err != nil {
			return err
		}
		return do()
	}, 1000}
	return r, other, s
}

func mustHold(t *testing.T, r *Repo, x *Index, want []byte) {
	t.Helper()
	if !bytes.Equal(restored(t, r, x), want) {
		t.Fatalf("%s holds other data", x.Name())
	}
}

func (s *MemStorage) dataBytes() (n int) {
	for _, name := range s.Names(dataDir) {
		n += len(s.objects[name][0].data)
	}
	return n
}

func TestPacksNeedOneRequestEach(t *testing.T) {
	requests := 0
	r, _, s := watched(t, InitOptions{Lock: day}, func(_, name string) error {
		if strings.HasPrefix(name, dataDir) {
			requests++
		}
		return nil
	})
	d := noisyDisk(40 << 20)
	x := backUp(t, r, d, "1", nil)
	if requests != 3 {
		t.Errorf("a full backup of three packs made %d requests for data", requests)
	}
	requests, s.Time = 0, s.Time.Add(day*3/4)
	until, err := r.RenewLock(t.Context(), x)
	if ok(t, err); requests != 3+1 {
		t.Errorf("renewing their locks made %d", requests)
	}
	for _, name := range s.Names(dataDir) {
		if is, _ := s.Keeps(name); is.Before(until) || until.Unix() <= x.LockedUntilUnix {
			t.Errorf("%s is locked until %v", name, is)
		}
	}
	before := s.dataBytes()
	for p := range 40 {
		d.write(p*PieceBytes+8192, noise(1+p, 4096))
	}
	if mustHold(t, r, backUp(t, r, d, "2", x), d.data); s.dataBytes()-before > 17*40*4096 {
		t.Errorf("40 scattered blocks took %d bytes", s.dataBytes()-before)
	}
}

// Without any repacking, a long series of backups neither wastes space nor spreads a chunk widely.
func TestBackupsLeaveStalePacks(t *testing.T) {
	_, r, s := watched(t, InitOptions{}, nil)
	d := noisyDisk(6 << 20)
	x := backUp(t, r, d, "0", nil)
	for i := range 90 {
		d.write(i*packedPieceBytes, noise(1+i, 8))
		base := x
		x = backUp(t, r, d, fmt.Sprint(1+i), base)
		_, err := r.Remove(t.Context(), []string{base.Name()})
		if ok(t, err); len(x.packs()) > maxChunkPacks+1 || s.dataBytes() > len(d.data)*7/4 {
			t.Fatalf("backup %d needs %d packs with %d bytes", i, len(x.packs()), s.dataBytes())
		}
	}
	mustHold(t, r, x, d.data)
}

// failingDisk takes ten seconds for each read, and fails from an offset on.
type failingDisk struct {
	*disk
	clock *time.Time
	from  int64
}

func (f failingDisk) ReadAt(p []byte, off int64) (int, error) {
	if *f.clock = f.clock.Add(10 * time.Second); off >= f.from {
		return 0, errDead
	}
	return f.disk.ReadAt(p, off)
}

func TestBackupReusesAnUnfinishedOrSimilarOne(t *testing.T) {
	ctx := t.Context()
	_, r, s := watched(t, InitOptions{}, nil)
	d := noisyDisk(3 << 20)
	failed := &Index{Volume: "old", ID: "1", SizeBytes: 3 << 20}
	if err := errors.Join(r.Begin(ctx, failed), r.Create(ctx, failed, nil, d.dirty, failingDisk{d, &s.Time, 2 << 20}, func(int64) {})); !errors.Is(err, errDead) {
		t.Fatal(err)
	}
	ok(t, r.Adopt(ctx, failed, "db"))
	clear(d.data[:PieceBytes]) // trimmed since, and so not dirty
	d.dirty = Dirty{0: 6}
	x := backUp(t, r, d, "2", nil)
	_, err := r.Remove(ctx, []string{failed.Name()})
	if ok(t, err); x.Written != PieceBytes {
		t.Errorf("after an unfinished backup, %d bytes were written", x.Written)
	}
	mustHold(t, r, x, d.data)
	d.data = d.data[:2<<20+512]
	y := &Index{Volume: "copy", ID: "1", SizeBytes: uint64(len(d.data)), Similar: x.Name()}
	ok(t, errors.Join(r.Begin(ctx, y), r.Create(ctx, y, nil, Dirty{0: 6}, d, func(int64) {})))
	_, err = r.Remove(ctx, []string{x.Name()})
	if ok(t, err); y.Written != 512 {
		t.Errorf("beside a similar backup, %d bytes were written", y.Written)
	}
	mustHold(t, r, y, d.data)
}

// atEveryRequest calls test repeatedly. Its function meddle is to run before a later request of r each time.
func atEveryRequest(t *testing.T, test func(r, other *Repo, s *MemStorage, meddle *func())) {
	for at, left := 0, -1; left < 0; at++ {
		var meddle func()
		left = at
		r, other, s := watched(t, InitOptions{}, func(_, _ string) error {
			if left--; left == -1 {
				meddle()
			}
			return nil
		})
		if test(r, other, s, &meddle); t.Failed() {
			t.Fatalf("at request %d", at)
		}
	}
}

func twoPieces() *disk {
	d := &disk{data: make([]byte, PieceBytes+512), dirty: Dirty{}}
	d.write(PieceBytes-100, noise(0, 200))
	return d
}

func TestSweepKeepsPacksWhoseReferenceMoves(t *testing.T) {
	ctx := t.Context()
	atEveryRequest(t, func(r, other *Repo, _ *MemStorage, meddle *func()) {
		d := twoPieces()
		x := putUnchanged(t, other, backUp(t, other, d, "0", nil), "1")
		ok(t, other.Expire(ctx, "db@0")) // only references keep the packs of a deleted backup
		*meddle = func() {
			x = backUp(t, other, d, "2", x)
			ok(t, other.Expire(ctx, "db@1"))
		}
		_, err := r.Sweep(ctx, SweepOptions{})
		ok(t, err)
		mustHold(t, other, x, d.data)
	})
}

// The sweep decides at one request of the backup, and its deletions arrive when that is complete.
func TestBackupClaimsThePacksOfItsBase(t *testing.T) {
	ctx := t.Context()
	atEveryRequest(t, func(r, other *Repo, s *MemStorage, meddle *func()) {
		d, sweeper := twoPieces(), new(*other)
		base := backUp(t, other, d, "1", nil)
		var late []func() error
		sweeper.b = s.Connect(func(what, name string, do func() error) error {
			if what == "remove" && strings.HasPrefix(name, dataDir) {
				late = append(late, do)
				return nil
			}
			return do()
		})
		*meddle = func() { _, err := sweeper.Remove(ctx, []string{"db@1"}); ok(t, err) }
		d.write(PieceBytes, []byte("new"))
		x := backUp(t, r, d, "2", base)
		for _, do := range late {
			ok(t, do())
		}
		mustHold(t, other, x, d.data)
	})
}

func TestSweepReadsEachIndexOnceAndNoList(t *testing.T) {
	reads := map[string]int{}
	r, other, _ := watched(t, InitOptions{}, func(what, name string) error {
		dir, _, _ := strings.Cut(name, "/")
		reads[what+" "+dir]++
		return nil
	})
	for i := range 5 {
		backUpText(t, other, fmt.Sprint(i), "text")
	}
	if _, err := r.Sweep(t.Context(), SweepOptions{}); err != nil || reads["get volumes"] != 5 || reads["get data"] != 0 {
		t.Errorf("%v, %v", reads, err)
	}
}

func TestRestoreOverOtherData(t *testing.T) {
	looseAndPacked(t, func(t *testing.T, format int) {
		r := newRepoOfFormat(t, newMemory(), format, "")
		r.Simulate(time.Now, new(Repo).randomName) // one write at a time
		d := &disk{data: make([]byte, 6<<20+512), dirty: Dirty{}}
		d.write(0, noise(0, 3<<20))
		x, want := backUp(t, r, d, "1", nil), bytes.Clone(d.data)
		d.write(100, []byte("differs"))
		d.write(6<<20, []byte("extra"))
		later := backUp(t, r, d, "2", x)
		d.write(2<<20, []byte("differs"))
		d.write(4<<20, []byte("extra"))
		for known, changed := range map[*Index]Dirty{later: d.dirty, nil: {0: wholeChunk}} {
			to := &tally{image: bytes.Clone(d.data)}
			ok(t, r.RestoreWith(t.Context(), x, RestoreOptions{To: to, Known: known, Changed: changed, There: bytes.NewReader(to.image),
				Zero: func(off, n uint64) error { clear(to.image[off : off+n]); return nil }}))
			if !bytes.Equal(to.image, want) || to.written != 2*x.pieceBytes() {
				t.Errorf("from %q: wrong data, or %d bytes written", nameOrNone(known), to.written)
			}
		}
	})
}

type tally struct {
	image
	written uint64
}

func (c *tally) WriteAt(p []byte, off int64) (int, error) {
	c.written += uint64(len(p))
	return c.image.WriteAt(p, off)
}

// No reference and no list makes a reader panic.
func FuzzPackedChunk(f *testing.F) {
	pack := "00000000-0000000000000000-1-aaaaaaaaaaaa-0"
	raw, ref := encodePackedList([]piece{{name: plainName(nil), pack: pack, at: 5, stored: 9}})
	ref.hash, ref.packs = plainName(raw), append(ref.packs, ref.packs[0])
	f.Add(ref.String(), raw[:2*listEntryBytes])
	f.Fuzz(func(t *testing.T, text string, list []byte) {
		r, x := &Repo{b: newMemory()}, &Index{Version: packedIndexVersion, SizeBytes: PieceBytes, Chunks: map[uint32]string{0: text}}
		if r.checkIndex("", x) != nil {
			return
		}
		ok(t, r.b.Put(t.Context(), packPath(pack), list))
		pieces := append(x.decodePackedList(0, x.ref(0), append(list, zeros[:packedListBytes]...)[:packedListBytes]), x.list(0))
		_, err := r.fetchAll(t.Context(), pieces, discard)
		ok(t, err)
	})
}
