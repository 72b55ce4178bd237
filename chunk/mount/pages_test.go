package mount

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func open(t *testing.T, dir string) *Pages {
	t.Helper()
	p, err := OpenPages(dir)
	if err != nil {
		t.Fatal(err)
	}
	p.using.RLock() // waits until it is open
	defer p.using.RUnlock()
	return p
}

func saved(t *testing.T, p *Pages, at uint64, batch ...store.SavedPage) {
	t.Helper()
	done := make(chan error, 1)
	p.Save(at, batch, func(err error) { done <- err })
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// as lists what Load returns for a version. A page that has a newer version is marked with +.
func as(t *testing.T, p *Pages, at uint64) (list string, top uint64) {
	t.Helper()
	top, err := p.Load(at, "", func(s store.SavedPage, newer bool) error {
		list += fmt.Sprintf("%s=%s", s.Key, s.Page)
		if newer {
			list += "+"
		}
		list += " "
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(list), top
}

// Versions stay distinct across a reopen and compaction, and Keep retains all that it must.
func TestPagesKeepVersions(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pages")
	p := open(t, dir)
	page := func(k, v string) store.SavedPage { return store.SavedPage{Key: []byte(k), Page: []byte(v)} }
	gone := func(k string) store.SavedPage { return store.SavedPage{Key: []byte(k)} }
	saved(t, p, 3, page("a", "a3"), page("b", "b3"), page("c", "c3"))
	saved(t, p, 5, page("a", "a5"), gone("b"))
	saved(t, p, 8, page("d", "d8"), page("b", "b8"), gone("c"))
	saved(t, p, 9, page("a", "a9"))
	check := func(what string, oldest uint64) {
		t.Helper()
		for _, w := range []struct {
			at   uint64
			want string
		}{{3, "a=a3+ b=b3+ c=c3+ d=+"}, {5, "a=a5+ b=+ c=c3+ d=+"}, {7, "a=a5+ b=+ c=c3+ d=+"}, {8, "a=a5+ b=b8 d=d8"}, {9, "a=a9 b=b8 d=d8"}} {
			if w.at < oldest {
				continue
			}
			if got, top := as(t, p, w.at); got != w.want || top != 9 {
				t.Fatalf("%s: as of %d there is %q up to %d, want %q", what, w.at, got, top, w.want)
			}
		}
		if b, err := p.Get([]byte("a"), store.Newest); err != nil || string(b) != "a9" {
			t.Fatalf("%s: got %q, %v", what, b, err)
		}
		if _, err := p.Get([]byte("c"), store.Newest); err == nil {
			t.Fatalf("%s: a deleted page came back", what)
		}
	}
	check("at once", 0)
	p.Keep(5)
	check("after Keep", 5)
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	p = open(t, dir)
	check("reopened", 5)
	p.Keep(8)
	saved(t, p, 8)
	if err := p.db.Flatten(1); err != nil {
		t.Fatal(err)
	}
	check("compacted", 8)
	if err := p.Wipe(); err != nil {
		t.Fatal(err)
	}
	if got, _ := as(t, p, 9); got != "" {
		t.Fatalf("wiped, but there is %q", got)
	}
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
}

// A full file system causes an error and leaves the database unchanged.
func TestPagesKeepFreeSpaceReserve(t *testing.T) {
	p := open(t, filepath.Join(t.TempDir(), "pages"))
	p.reserve = 1 << 62
	done := make(chan error, 1)
	p.Save(1, []store.SavedPage{{Key: []byte("k"), Page: []byte("v")}}, func(err error) { done <- err })
	if err := <-done; !errors.Is(err, status.NoSpace) {
		t.Fatalf("got %v", err)
	}
	p.reserve = 0
	saved(t, p, 2, store.SavedPage{Key: []byte("k"), Page: []byte("v")})
	if got, _ := as(t, p, 2); got != "k=v" {
		t.Fatalf("there is %q", got)
	}
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
}

// On a completely full file system the pages stay in memory, and earlier saves reappear once there
// is space. (Badger alone would die of SIGBUS.)
func TestFullFileSystem(t *testing.T) {
	if !testenv.InOwnMounts(t) {
		return
	}
	root := t.TempDir()
	if err := unix.Mount("none", root, "tmpfs", 0, "size=96m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(root, 0); err != nil {
			t.Error(err)
		}
	})
	dir := filepath.Join(root, "pages")
	p := open(t, dir)
	p.reserve = 0
	saved(t, p, 1, store.SavedPage{Key: []byte("k"), Page: []byte("v")})
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	filler := filepath.Join(root, "filler")
	if err := os.WriteFile(filler, make([]byte, 96<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("the file system is not full: %v", err)
	}
	p = open(t, dir)
	p.reserve = 0
	done := make(chan error, 1)
	p.Save(2, []store.SavedPage{{Key: []byte("k"), Page: []byte("w")}}, func(err error) { done <- err })
	if err := <-done; !errors.Is(err, status.NoSpace) {
		t.Fatalf("saved on a full file system: %v", err)
	}
	if got, _ := as(t, p, 9); got != "" {
		t.Fatalf("there is %q", got)
	}
	if err := errors.Join(p.Close(), os.Remove(filler)); err != nil {
		t.Fatal(err)
	}
	p = open(t, dir)
	if got, _ := as(t, p, 1); got != "k=v" {
		t.Fatalf("there is %q", got)
	}
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
}

// A database that cannot be opened is emptied.
func TestPagesWipeBrokenDatabase(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pages")
	p := open(t, dir)
	saved(t, p, 1, store.SavedPage{Key: []byte("k"), Page: []byte("v")})
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "db", "MANIFEST"), []byte("what?"), 0o600); err != nil {
		t.Fatal(err)
	}
	p = open(t, dir)
	if got, _ := as(t, p, 9); got != "" {
		t.Fatalf("there is %q", got)
	}
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
}

// damagedEnv gives a child process the directory of damaged pages.
const damagedEnv = "CAIRN_DAMAGED_PAGES"

// Whichever part of a table is damaged, the process survives and receives no wrong page.
func TestPagesRecoverFromDamagedTable(t *testing.T) {
	if dir := os.Getenv(damagedEnv); dir != "" {
		if got, _ := as(t, open(t, dir), 9); got != "" && got != "k=v" {
			t.Fatalf("there is %q", got)
		}
		return
	}
	whole := filepath.Join(t.TempDir(), "pages")
	p := open(t, whole)
	saved(t, p, 1, store.SavedPage{Key: []byte("k"), Page: []byte("v")})
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	table, err := os.ReadFile(p.tables()[0])
	if err != nil {
		t.Fatal(err)
	}
	for at := 0; at < len(table); at += 3 {
		dir, damaged := filepath.Join(t.TempDir(), "pages"), slices.Clone(table)
		damaged[at] ^= 0x40
		if err := errors.Join(os.CopyFS(dir, os.DirFS(whole)), os.WriteFile(filepath.Join(dir, "db", filepath.Base(p.tables()[0])), damaged, 0o600)); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), damagedEnv+"="+dir)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("byte %d: %v\n%s", at, err, out)
		}
	}
}

// A child process holds the locks that it inherited until it calls exec.
func TestPagesSurviveInheritedLock(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pages")
	p := open(t, dir)
	saved(t, p, 1, store.SavedPage{Key: []byte("k"), Page: []byte("v")})
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	child, err := os.Open(filepath.Join(dir, "db"))
	if err != nil {
		t.Fatal(err)
	}
	defer child.Close()
	if err := syscall.Flock(int(child.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	p = open(t, dir)
	got, _ := as(t, p, 9)
	if err := p.Close(); err != nil || got != "k=v" {
		t.Fatalf("loaded %q: %v", got, err)
	}
}

// A table that is damaged while the database is open causes an error after the next reopen, not a
// crash.
func TestPagesReopenReportsDamagedTable(t *testing.T) {
	p := open(t, filepath.Join(t.TempDir(), "pages"))
	defer p.Close()
	saved(t, p, 1, store.SavedPage{Key: []byte("k"), Page: []byte("v")})
	p.flush()
	table, err := os.ReadFile(p.tables()[0])
	if err != nil {
		t.Fatal(err)
	}
	table[len(table)-4] ^= 0x40 // the length of the index's checksum
	if err := os.WriteFile(p.tables()[0], table, 0o600); err != nil {
		t.Fatal(err)
	}
	p.flush()
	if _, err := p.Get([]byte("k"), store.Newest); !errors.Is(err, status.IO) {
		t.Fatalf("got %v, want an I/O error", err)
	}
}

// Pages are discarded once openTries processes have died between opening and loading them.
func TestPagesDiscardedAfterRepeatedCrashes(t *testing.T) {
	for crashes, want := range map[int]string{openTries - 1: "k=v", openTries: ""} {
		dir := filepath.Join(t.TempDir(), "pages")
		p := open(t, dir)
		saved(t, p, 1, store.SavedPage{Key: []byte("k"), Page: []byte("v")})
		err := p.Close()
		for range crashes {
			p.count(ownerFile)
		}
		p = open(t, dir)
		got, _ := as(t, p, 9)
		if err := errors.Join(err, p.Close()); err != nil || got != want {
			t.Fatalf("after %d crashes: loaded %q, want %q (%v)", crashes, got, want, err)
		}
	}
}

func TestPagesRejectForeignDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "thesis.txt"), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenPages(dir); !errors.Is(err, status.Exists) {
		t.Fatalf("got %v", err)
	}
}

// sink receives one reply, which may be delayed because pages are saved in the background.
type sink chan *wire.Reply

func (s sink) Replies(rs []*wire.Reply) { s <- rs[0] }

// A store whose index does not fit in memory works with Badger, and recovers everything after a
// kill.
func TestStoreOverBadger(t *testing.T) {
	dir := t.TempDir()
	d := disk.NewMem(64 << 20)
	if err := store.Make(d, store.Format{ID: ids.NewStoreID(), Incarnation: 1, ExternalIndex: true}); err != nil {
		t.Fatal(err)
	}
	for opening := range 2 {
		p, err := OpenPages(filepath.Join(dir, "spill"))
		if err != nil {
			t.Fatal(err)
		}
		s, err := store.Open(store.Config{Disk: d, BootID: "b", IndexBytes: 1, CheckpointBytes: 1 << 20, Pages: p})
		if err != nil {
			t.Fatal(err)
		}
		ask := func(q wire.Request) *wire.Reply {
			k := make(sink, 1)
			s.Submit([]*wire.Request{&q}, k)
			r := <-k
			if r.Status != status.OK {
				t.Fatalf("opening %d: %s: %v", opening, q.Kind, r.Err())
			}
			return r
		}
		for i := range 2000 {
			b, ver := ids.Block(i*7919%(1<<18)), ids.MakeVersion(1, uint64(i+1))
			data := bytes.Repeat([]byte{byte(i), byte(i >> 8)}, ids.BlockSize/2)
			if opening == 0 {
				ask(wire.Request{Kind: wire.Write, Volume: 1, Chunk: 1, Block: b, Count: 1, Version: ver, Data: data,
					Sums: []uint32{wire.BlockSum(1, 1, 0, b, ver, data)}})
			}
			if r := ask(wire.Request{Kind: wire.Read, Volume: 1, Chunk: 1, Block: b, Count: 1}); !bytes.Equal(r.Data, data) {
				t.Fatalf("opening %d: block %d has other data", opening, b)
			}
		}
		if opening == 1 {
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
		if err := p.Close(); err != nil { // opening 0: the store is left as a kill leaves it
			t.Fatal(err)
		}
	}
}

// Compactors run from when there is work until the database is idle, and no page is lost in
// between.
func TestPagesStartAndStopCompactors(t *testing.T) {
	dir := t.TempDir()
	p := open(t, dir)
	put := func(at uint64) { saved(t, p, at, store.SavedPage{Key: []byte{byte(at)}, Page: []byte{1}}) }
	has := func(pages byte, compactors int) {
		t.Helper()
		if got := p.db.Opts().NumCompactors; got != compactors {
			t.Fatalf("with %d pages there are %d compactors", pages, got)
		}
		for key := range pages {
			if _, err := p.Get([]byte{key + 1}, store.Newest); err != nil {
				t.Fatalf("page %d of %d: %v", key+1, pages, err)
			}
		}
	}
	for at := range uint64(crowdedTables) {
		put(at + 1)
		has(byte(at+1), 0)
		if err := p.Close(); err != nil { // leaves a table
			t.Fatal(err)
		}
		p = open(t, dir)
	}
	put(crowdedTables + 1)
	has(crowdedTables+1, 2)
	p.rest()
	has(crowdedTables+1, 0)
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
}

// openFilled returns a store with 16 MiB of data, whose index is in Pages.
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

// After Prepare, a store has no log to replay and no page left for Close to write.
func TestPrepareAvoidsReplay(t *testing.T) {
	s, cfg := openFilled(t)
	s.Prepare(t.Context())
	pages := s.pages.Load()
	tables := len(pages.tables())
	if err := s.Close(); err != nil || tables != 1 || len(pages.tables()) != 1 {
		t.Fatalf("%d tables before Close, %d after it: %v", tables, len(pages.tables()), err)
	}
	opensWithoutReplay(t, cfg, s.ID())
}

func TestStoreWithMovedIndexNeedsNoDirectory(t *testing.T) {
	s, cfg := openFilled(t)
	s.MoveIndex()
	for now := time.Duration(0); s.pages.Load() != nil; now += 100 * time.Millisecond {
		must(t, s.Step(now))
		s.Prepare(t.Context())
	}
	must(t, s.Close())
	for _, cfg.Dir = range []string{cfg.Dir, t.TempDir()} { // the second is another machine's
		opensWithoutReplay(t, cfg, s.ID())
		if _, err := os.Stat(cfg.sideFile("pages")); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the directory of pages: %v", err)
		}
	}
}

func TestPagesOfAVersionAndOfAPrefix(t *testing.T) {
	p := open(t, filepath.Join(t.TempDir(), "pages"))
	defer p.Close()
	saved(t, p, 1, store.SavedPage{Key: []byte("\x00a"), Page: []byte("a1")}, store.SavedPage{Key: []byte("b"), Page: []byte("b1")})
	saved(t, p, 2, store.SavedPage{Key: []byte("b")})
	p.flush()
	if b, err := p.Get([]byte("b"), 1); err != nil || string(b) != "b1" {
		t.Errorf("version 1 of a deleted page is %q: %v", b, err)
	}
	var got string
	if top, err := p.Load(2, "\x00", func(s store.SavedPage, _ bool) error { got += string(s.Page); return nil }); err != nil || got != "a1" || top != 1 {
		t.Errorf("loaded %q up to version %d: %v", got, top, err)
	}
}

// After damage was found, or after processes kept dying, only a complete load is allowed.
func TestPagesAreReadCompletelyWhenInDoubt(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pages")
	p := open(t, dir)
	partly := func() bool {
		_, err := p.Load(1, "x", func(store.SavedPage, bool) error { return nil })
		return err == nil
	}
	restart := func(killed bool) {
		if killed {
			p.survival.Stop()
			p.survival = nil
		}
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}
		p = open(t, dir)
	}
	defer func() { p.Close() }()
	for i := range 2 * maxDoubts {
		if !partly() {
			t.Fatalf("start %d is refused", i)
		}
		restart(i >= maxDoubts)
	}
	if partly() {
		t.Error("processes that keep dying raise no doubt")
	}
	if as(t, p, 1); !partly() {
		t.Error("a complete load leaves doubts")
	}
	p.Distrust()
	if restart(false); partly() {
		t.Error("damage is forgotten after a restart")
	}
}
