package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// backUp makes a backup of volume db, without an order. In an old format, it stands for an earlier release.
func backUp(t *testing.T, r *Repo, d *disk, id string, base *Index) *Index {
	t.Helper()
	x := &Index{Volume: "db", ID: id, SizeBytes: uint64(len(d.data))}
	if r.Format() < CurrentFormat {
		putLoose(t, r, x, d.data)
		takeInventory(t, r)
	} else {
		ok(t, errors.Join(r.Begin(t.Context(), x), r.Create(t.Context(), x, base, d.dirty, d, func(int64) {})))
	}
	d.dirty = Dirty{}
	return x
}

// newRepoIn returns a repository with an inventory, so that sweeps free the backups of backUp.
func newRepoIn(t *testing.T, b Bucket, passphrase string) *Repo {
	t.Helper()
	r, err := Init(t.Context(), b, InitOptions{Passphrase: passphrase})
	ok(t, err)
	takeInventory(t, r)
	return r
}

// filesFor returns the number of files that hold a few pieces and their list.
func (r *Repo) filesFor(pieces int) int {
	if r.Format() >= packedFormat {
		return 1
	}
	return pieces + 1
}

// countData returns the number of files with pieces and lists.
func (m *memory) countData() (n int) {
	for name := range m.objects {
		if strings.HasPrefix(name, dataDir) {
			n++
		}
	}
	return n
}

func withSalt(object []byte, salt byte) []byte {
	object[len(objectMagic)+1] = salt
	return object
}

// Objects are compressed if that helps. No flipped bit changes their content unnoticed, and an old
// object may begin like a new one.
func TestObjectEncoding(t *testing.T) {
	r, noise := &Repo{b: newMemory()}, make([]byte, 300)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	for most, data := range map[int][]byte{100: bytes.Repeat([]byte("text "), 200), len(noise) + headerBytes: noise} {
		raw, name := withSalt(encodeObject(nil, data), 2), r.salted(r.nameOf(data), 2)
		if got, err := r.decodeObject(name, raw, nil); err != nil || !bytes.Equal(got, data) || len(raw) > most {
			t.Fatalf("%d bytes are stored in %d: %v", len(data), len(raw), err)
		}
		if got, err := r.decodeObject(r.nameOf(raw), raw, nil); err != nil || !bytes.Equal(got, raw) {
			t.Errorf("an old object that looks like a new one: %v", err)
		}
		for i := range 8 * len(raw) {
			raw[i/8] ^= 1 << (i % 8)
			if got, err := r.decodeObject(name, raw, nil); status.Of(err) != status.Corrupt && !bytes.Equal(got, data) {
				t.Fatalf("bit %d: %v", i, err)
			}
			raw[i/8] ^= 1 << (i % 8)
		}
	}
}

// A backup with Rewrite shares nothing with its base, and never repeats a nonce.
func TestRewrite(t *testing.T) {
	b, d := newMemory(), noisyDisk(4096)
	r := newRepoIn(t, b, "secret")
	first := backUp(t, r, d, "1", nil)
	old := firstPiece(t, r, first).path()
	nonce := b.objects[old][:12]
	b.objects[old] = []byte("damaged")
	x := &Index{Volume: "db", ID: "2", SizeBytes: 4096, Rewrite: true}
	ok(t, errors.Join(r.Begin(t.Context(), x), r.Create(t.Context(), x, first, Dirty{}, d, func(int64) {})))
	if mustHold(t, r, x, d.data); bytes.HasPrefix(b.objects[firstPiece(t, r, x).path()], nonce) {
		t.Error("the piece has the same nonce twice")
	}
}

// badSectors cannot read any piece or list.
type badSectors struct{ Bucket }

func (b badSectors) Get(ctx context.Context, name string) ([]byte, error) {
	if strings.HasPrefix(name, dataDir) {
		return nil, &os.PathError{Op: "read", Path: name, Err: syscall.EIO}
	}
	return b.Bucket.Get(ctx, name)
}

func TestUnreadableDataIsDamage(t *testing.T) {
	looseAndPacked(t, func(t *testing.T, format int) {
		r := newRepoOfFormat(t, newMemory(), format, "")
		backUpText(t, r, "1", "one")
		r.b = badSectors{r.b}
		verifyAll(t, r)
		mustBeDamaged(t, r, "db@1")
	})
}

// slowDisk takes a second for each piece, and fails after a number of them.
type slowDisk struct {
	snapshot
	now        *time.Time
	read, most int
}

func (s *slowDisk) ReadAt(p []byte, off int64) (int, error) {
	if *s.now = s.now.Add(time.Second); s.read == s.most {
		return 0, errDead
	}
	s.read++
	return s.snapshot.ReadAt(p, off)
}

func (s *slowDisk) WriteAt(p []byte, off int64) (int, error) {
	if _, err := s.ReadAt(make([]byte, 1), off); err != nil {
		return 0, err
	}
	return s.snapshot.WriteAt(p, off)
}

// The next attempt at a backup or a restore repeats only seconds of work, even within a chunk.
func TestProgressIsSavedEveryFewSeconds(t *testing.T) {
	const pieces, most, repeated = 30, 19, 5
	ctx, now := t.Context(), time.Unix(0, 0)
	r := newRepoIn(t, newMemory(), "")
	r.sim = &simulation{now: func() time.Time { return now }, random: new(Repo).randomName}
	from := &slowDisk{snapshot: snapshot{}, now: &now, most: most}
	for p := range uint64(pieces) {
		from.snapshot[p*PieceBytes] = byte(1 + p)
	}
	var err error
	for attempt := range uint64(2) {
		x := &Index{Volume: "db", ID: "1", SizeBytes: pieces * PieceBytes, Task: 1, Attempt: 1 + attempt}
		err = errors.Join(r.Begin(ctx, x), r.Create(ctx, x, nil, Dirty{0: 1<<pieces - 1}, from, func(int64) {}))
		from.most = -1
	}
	if ok(t, err); from.read == pieces || from.read > pieces+repeated {
		t.Errorf("%d pieces were read", from.read)
	}
	to, cursor := &slowDisk{snapshot: snapshot{}, now: &now, most: most}, uint64(0)
	for range 2 {
		x, pinErr := r.Pin(ctx, "db", TaskID{"c", 2})
		ok(t, pinErr)
		err = r.RestoreFrom(ctx, x, cursor, to, func(int64) {}, func(off uint64) error { cursor = off; return nil })
		to.most = -1
	}
	if ok(t, err); to.read == pieces || to.read > pieces+repeated || !maps.Equal(to.snapshot, from.snapshot) {
		t.Errorf("%d pieces were written: %v", to.read, to.snapshot)
	}
}

// meddler runs a function before its first write.
type meddler struct {
	image
	first func()
}

func (m *meddler) WriteAt(p []byte, off int64) (int, error) {
	if m.first != nil {
		m.first()
		m.first = nil
	}
	return m.image.WriteAt(p, off)
}

// Removing a backup does not break its restore. The next removal frees its space.
func TestRemoveDuringARestore(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, _ string) {
		d := &disk{data: make([]byte, 2*PieceBytes), dirty: Dirty{}}
		d.write(PieceBytes-2, []byte("both"))
		x, want := backUp(t, r, d, "1", nil), r.filesFor(2)
		upgradeFormat3(t, r)
		other := *r
		r.sim = &simulation{now: time.Now, random: other.randomName} // one piece after the other
		to := &meddler{make(image, len(d.data)), func() {
			if freed, err := removeLocked(t, &other, x.Name()); err != nil || freed > 0 {
				t.Errorf("freed %d objects: %v", freed, err)
			}
		}}
		if ok(t, r.Restore(t.Context(), x, nil, to, func(int64) {})); !bytes.Equal(to.image, d.data) {
			t.Error("the restore differs")
		}
		if freed, err := removeLocked(t, &other); err != nil || freed != want {
			t.Errorf("freed %d objects afterwards: %v", freed, err)
		}
	})
}

// The pin of a killed process keeps nothing.
func TestStalePinIsRemoved(t *testing.T) {
	r := newRepoIn(t, newMemory(), "")
	x, killed := backUpText(t, r, "1", "one"), newHolder("", "")
	killed.Pid = endedPid(t)
	ok(t, r.putJSON(t.Context(), pinPrefix+"KILLED", &pin{Index: x, Process: &killed}, 0))
	if freed, err := removeLocked(t, r, x.Name()); err != nil || freed != 1 {
		t.Errorf("freed %d objects: %v", freed, err)
	}
}

// Verify reports an index that was renamed, although no listing shows it.
func TestVerifyReportsARenamedIndex(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, dir string) {
		backUpText(t, r, "1", "one")
		index := fileOf(r, dir, "volumes/db/1")
		ok(t, os.Rename(index, index+".bak"))
		if bad, _, err := r.Verify(t.Context(), nil, func(int64) {}); err != nil || len(bad) != 1 || !strings.Contains(bad[0].Why, filepath.Base(index)+".bak") {
			t.Errorf("%+v, %v", bad, err)
		}
	})
}

// Documents are kept apart from volumes, need their parts, and survive the encryption of the
// repository.
func TestDocuments(t *testing.T) {
	ctx, b := t.Context(), newMemory()
	r := newRepoIn(t, b, "")
	content := slices.Concat([]byte("begin"), zeros[:], zeros[:], []byte("end"))
	doc := func() *Index {
		return &Index{Volume: DocumentName(DocumentVM, "web"), ID: "prod.1", Parts: []string{"db@1"}}
	}
	if x := doc(); status.Of(r.PutDocument(ctx, x, content)) != status.NotFound {
		t.Fatal("a manifest was written before its disk")
	}
	backUpText(t, r, "1", "one")
	ok(t, r.PutDocument(ctx, doc(), content))
	r, err := encrypt(ctx, b, "secret")
	ok(t, err)
	volumes, err := r.Backups(ctx, "")
	ok(t, err)
	docs, err := r.DocumentOutlines(ctx, DocumentVM)
	if ok(t, err); len(volumes) != 1 || len(docs) != 1 || r.Format() != CurrentFormat {
		t.Fatalf("format %d has %v and %v", r.Format(), namesOf(volumes), namesOf(docs))
	}
	docs[0], err = r.Find(ctx, docs[0].Name())
	ok(t, err)
	if got, err := r.ReadDocument(ctx, docs[0]); err != nil || !bytes.Equal(got, content) {
		t.Errorf("read %d bytes: %v", len(got), err)
	}
	reader, tail := r.NewReader(ctx, docs[0]), make([]byte, 20)
	n, err := reader.ReadAt(tail, 2*PieceBytes-1)
	if err != io.EOF || !bytes.Equal(tail[:n], content[2*PieceBytes-1:]) {
		t.Errorf("the end is %q, %v", tail[:n], err)
	}
	ok(t, r.Expire(ctx, docs[0].Name()))
	if s, err := r.Sweep(ctx, SweepOptions{}); err != nil || s.Freed != 1 || b.countData() != 1 {
		t.Errorf("swept %+v, %v", s, err)
	}
}

// Tasks take no lock, so a conversion and they must keep each other out.
func TestConversionAndTasksExcludeEachOther(t *testing.T) {
	ctx, b := t.Context(), newMemory()
	r := newRepoIn(t, b, "")
	x := &Index{Volume: "db", ID: "1", SizeBytes: 512, Task: 7, Attempt: 1}
	create := func() error { return r.Create(ctx, x, nil, Dirty{0: 1}, snapshot{0: 1}, func(int64) {}) }
	c, err := Convert(ctx, b, &Passphrase{Text: "secret"})
	ok(t, errors.Join(err, r.Begin(ctx, x)))
	_, sweepErr := r.Sweep(ctx, SweepOptions{})
	for what, err := range map[string]error{"backup": create(), "sweep": sweepErr, "conversion": c.Run(ctx, func(int64) {})} {
		if status.Of(err) != status.Held {
			t.Errorf("%s: %v", what, err)
		}
	}
	ok(t, create())
}

// A worker opens only the registered repository, and notices when it vanishes.
func TestOpenKnown(t *testing.T) {
	ctx, path := t.Context(), t.TempDir()
	dir, err := OpenDir(path, false)
	ok(t, err)
	phrase := NewRecoveryPhrase()
	r, err := Init(ctx, dir, InitOptions{Recovery: phrase})
	ok(t, err)
	want := r.Identity()
	x := backUpText(t, r, "1", "one")
	if _, err := Open(ctx, dir, false, given(phrase)); err != nil {
		t.Error(err)
	}
	for kind, wrong := range map[status.Kind]Identity{status.Conflict: {ID: "other", Key: want.Key}, status.Permission: {ID: want.ID}} {
		if _, err := OpenKnown(ctx, dir, wrong); status.Of(err) != kind {
			t.Errorf("%+v: %v", wrong, err)
		}
	}
	r, err = OpenKnown(ctx, dir, want)
	ok(t, err)
	y := &Index{Volume: "db", ID: "2", SizeBytes: 512, Task: 1}
	ok(t, errors.Join(r.Begin(ctx, y), os.Rename(path, filepath.Join(t.TempDir(), "unmounted")), os.Mkdir(path, 0o700)))
	_, openErr := OpenKnown(ctx, dir, want)
	_, readErr := r.ReadDocument(ctx, x)
	createErr := r.Create(ctx, y, nil, Dirty{0: 1}, snapshot{0: 1}, func(int64) {})
	dir.device++ // as if the mount point were bare
	for what, err := range map[string]error{"open": openErr, "read": readErr, "create": createErr, "put": dir.Put(ctx, "data/ab/x", nil)} {
		if Outside(err) != Missing {
			t.Errorf("%s: %v", what, err)
		}
	}
	if files, err := os.ReadDir(path); err != nil || len(files) > 0 {
		t.Errorf("the mount point has %v, %v", files, err)
	}
}

// A lost record is recreated with the same ID and format.
func TestLostRecordKeepsItsIdentity(t *testing.T) {
	ctx, b := t.Context(), newMemory()
	r := newRepoIn(t, b, "first")
	backUpText(t, r, "1", "one")
	phrase, err := r.Recovery()
	ok(t, err)
	delete(b.objects, formatName)
	delete(b.objects, copyName)
	found, err := Open(ctx, b, false, given(phrase))
	ok(t, err)
	ok(t, found.SetPassphrase(ctx, "second"))
	if again, err := OpenKnown(ctx, b, r.Identity()); err != nil || again.Format() != CurrentFormat {
		t.Error(err)
	}
}

// snapshot is a volume whose pieces are zeros after their first byte.
type snapshot map[uint64]byte

func (s snapshot) ReadAt(p []byte, off int64) (int, error) {
	clear(p)
	p[0] = s[uint64(off)]
	return len(p), nil
}

func (s snapshot) WriteAt(p []byte, off int64) (int, error) {
	s[uint64(off)] = p[0]
	return len(p), nil
}

// lenient is a storage that accepts locks, and does not enforce them.
type lenient struct{ *MemBucket }

func (l lenient) RemoveVersion(_ context.Context, name, _ string) error {
	l.set(name, nil)
	return nil
}

// A lock is proven before it is relied on, takes its date from a clock that agrees with the storage,
// and is extended only when the date moves on.
func TestImmutableBackups(t *testing.T) {
	ctx, b, skew := t.Context(), newLockingBucket(), time.Duration(0)
	r, err := Init(ctx, b, InitOptions{Lock: 30 * day})
	ok(t, err)
	r.Simulate(func() time.Time { return b.Time.Add(skew) }, new(Repo).randomName)
	weak := newRepo(lenient{b}, &r.rec, key{})
	if weak.sim = r.sim; !strings.Contains(fmt.Sprint(weak.SetLock(ctx, day)), "could be deleted") {
		t.Error("a storage that ignores locks passes the probe")
	}
	b.Time = time.Unix(r.lockDate(b.Time.Unix())+1, 0)
	d := &disk{data: make([]byte, ChunkBytes+512), dirty: Dirty{}}
	d.write(0, []byte("kept"))
	x, locks := backUp(t, r, d, "0", nil), 0
	r.b = b.Connect(func(what, name string, do func() error) error {
		if what == "lock" && strings.HasPrefix(name, dataDir) {
			locks++
		}
		return do()
	})
	for n := 1; n <= 12; n++ {
		b.Time = b.Time.Add(day)
		d.write(ChunkBytes, []byte{byte(n)})
		if x = backUp(t, r, d, fmt.Sprint(n), x); locks != n/10*2 { // two packs
			t.Fatalf("after %d days, %d locks were extended", n, locks)
		}
	}
	skew = time.Hour
	y := &Index{Volume: "db", ID: "20", SizeBytes: 512}
	if err := errors.Join(r.Begin(ctx, y), r.Create(ctx, y, nil, Dirty{0: 1}, d, func(int64) {})); Outside(err) != WrongClock {
		t.Errorf("with a wrong clock: %v", err)
	}
}

// racing is a bucket in which another command creates a repository right after the first read.
type racing struct {
	*memory
	other func()
}

func (r *racing) Get(ctx context.Context, name string) ([]byte, error) {
	data, err := r.memory.Get(ctx, name)
	if r.other != nil {
		r.other()
		r.other = nil
	}
	return data, err
}

// Two commands that create a repository at the same time both make their backups.
func TestTwoFirstBackups(t *testing.T) {
	b := &racing{memory: newMemory()}
	b.other = func() { newRepoIn(t, b.memory, "") }
	r, err := Open(t.Context(), b, true, nil)
	ok(t, err)
	clear(b.objects)
	newRepoIn(t, b.memory, "") // a third one has found it empty too
	backUpText(t, r, "1", "one")
}

// FuzzObject checks that stored bytes are accepted only under the name of their content, and that the
// name of an index file round-trips.
func FuzzObject(f *testing.F) {
	r := &Repo{b: newMemory()}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if _, err := r.decodeObject(r.nameOf(append(raw[:len(raw):len(raw)], "other"...)), raw, nil); status.Of(err) != status.Corrupt {
			t.Errorf("under another name: %v", err)
		}
		if len(raw) <= PieceBytes {
			if got, err := r.decodeObject(r.salted(r.nameOf(raw), 1), withSalt(encodeObject(nil, raw), 1), nil); err != nil || !bytes.Equal(got, raw) {
				t.Errorf("%x is read as %x, %v", raw, got, err)
			}
		}
		if file, ok := parseIndexFile(string(raw)); ok && (file.path() != string(raw) || file.volume == "..") {
			t.Errorf("%q is %+v", raw, file)
		}
	})
}

func TestDeletedBaseIsNotShared(t *testing.T) {
	r, d := newRepoIn(t, newMemory(), ""), twoPieces()
	base := backUp(t, r, d, "1", nil)
	_, err := removeLocked(t, r, base.Name())
	ok(t, err)
	mustHold(t, r, backUp(t, r, d, "2", base), d.data)
}

func namesOf(xs []*Index) (names []string) {
	for _, x := range xs {
		names = append(names, x.Name())
	}
	return names
}
