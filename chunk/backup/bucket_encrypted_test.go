package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func init() { argonCost = argon{Passes: 1, MemoryKiB: 64, Threads: 1} }

const markContent, markVolume, markSnapshot = "Kontoauszug von Anna", "payroll-db", "before-the-merger"

// given returns a passphrase that is supplied in advance.
func given(text string) *Passphrase { return &Passphrase{Text: text} }

// encrypt turns an empty bucket or an unencrypted repository into an encrypted repository.
func encrypt(ctx context.Context, b Bucket, passphrase string) (*Repo, error) {
	c, err := Convert(ctx, b, &Passphrase{Text: passphrase})
	if err != nil {
		return nil, err
	}
	return c.Encrypted, c.Run(ctx, func(int64) {})
}

// marked makes a full and an incremental backup that contain marker strings, and starts a third.
func marked(t *testing.T, r *Repo, size int) (xs []*Index, shows [][]byte) {
	t.Helper()
	ctx := t.Context()
	d := &disk{data: make([]byte, size), dirty: Dirty{}}
	for at := 700; at < size; at += PieceBytes {
		d.write(at, []byte(markContent))
	}
	var base *Index
	for _, id := range []string{"1", "2"} {
		d.write(5, []byte(markContent+id))
		x := &Index{Volume: markVolume, VolumeID: 7, ID: id, Snapshot: markSnapshot, CutUnixNs: int64(len(xs)), Order: int64(len(xs)), SizeBytes: uint64(len(d.data))}
		if err := errors.Join(r.Begin(ctx, x), r.Create(ctx, x, base, d.dirty, d, func(int64) {})); err != nil {
			t.Fatal(err)
		}
		if base != nil && int(x.Written) != min(int(x.pieceBytes()), size) {
			t.Fatalf("the second backup wrote %d bytes", x.Written)
		}
		base = x
		xs, shows, d.dirty = append(xs, x), append(shows, bytes.Clone(d.data)), Dirty{}
	}
	x := &Index{Volume: markVolume, ID: "3", Snapshot: markSnapshot, SizeBytes: uint64(len(d.data))}
	if err := r.Begin(ctx, x); err != nil {
		t.Fatal(err)
	}
	takeInventory(t, r)
	return xs, shows
}

// showsAll fails unless the repository has exactly these backups, intact.
func showsAll(t *testing.T, r *Repo, shows [][]byte) {
	t.Helper()
	xs, err := r.Backups(t.Context(), "")
	if err != nil || len(xs) != len(shows) {
		t.Fatalf("%d backups, %v", len(xs), err)
	}
	for i, x := range xs {
		if x.Volume != markVolume || x.Snapshot != markSnapshot || !bytes.Equal(restored(t, r, x), shows[i]) {
			t.Fatalf("%s shows something else", x.Name())
		}
	}
	if bad, _, err := r.Verify(t.Context(), xs, func(int64) {}); err != nil || len(bad) > 0 {
		t.Fatalf("bad %+v, %v", bad, err)
	}
}

// readable returns the marker strings that appear in the stored objects or their names.
func readable(b *memory) (found []string) {
	for name, data := range b.objects {
		for _, mark := range []string{markContent, markVolume, markSnapshot, "somebody@somewhere"} {
			if strings.Contains(name, mark) || bytes.Contains(data, []byte(mark)) {
				found = append(found, mark)
			}
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// An encrypted repository reveals neither content nor names to its storage, while an unencrypted
// one reveals all of them. Both support the same operations.
func TestEncryptedRepoHidesContentAndNames(t *testing.T) {
	ctx := t.Context()
	for _, c := range []struct {
		p    *Passphrase
		sees int
	}{{nil, 4}, {given("secret"), 0}} {
		b := newMemory()
		var r *Repo
		var err error
		if c.p == nil {
			r, err = Open(ctx, b, true, nil)
		} else {
			r, err = encrypt(ctx, b, c.p.Text)
		}
		if err != nil {
			t.Fatal(err)
		}
		xs, shows := marked(t, r, 2*PieceBytes+4096)
		_, l, err := r.Lock(ctx, markVolume, "somebody@somewhere", false)
		if err != nil {
			t.Fatal(err)
		}
		if found := readable(b); len(found) != c.sees {
			t.Errorf("the storage reads %v", found)
		}
		if _, _, err := r.Lock(ctx, "", "me", false); status.Of(err) != status.Held || !strings.Contains(err.Error(), "somebody@somewhere") {
			t.Errorf("a second lock: %v", err)
		}
		if err := l.Unlock(); err != nil {
			t.Fatal(err)
		}
		if r, err = Open(ctx, b, false, c.p); err != nil {
			t.Fatal(err)
		}
		showsAll(t, r, shows)
		if freed, err := r.Remove(ctx, []string{xs[0].Name(), markVolume + "@3"}); err != nil || freed.Freed != 0 { // the second backup needs the pack of the first
			t.Fatalf("%d objects removed, %v", freed.Freed, err)
		}
		showsAll(t, r, shows[1:])
		if _, err := r.Remove(ctx, []string{xs[1].Name()}); err != nil || b.countData() > 0 {
			t.Fatalf("%d objects are left, %v", b.countData(), err)
		}
	}
}

// A flipped bit, a truncated object and a substituted object are each detected and named.
func TestVerifyReportsDamagedEncryptedObjects(t *testing.T) {
	looseAndPacked(t, testVerifyReportsDamagedEncryptedObjects)
}

func testVerifyReportsDamagedEncryptedObjects(t *testing.T, format int) {
	ctx := t.Context()
	b := newMemory()
	r, d := newRepoOfFormat(t, b, format, "secret"), twoPieces()
	base := backUp(t, r, d, "1", nil)
	d.write(5, []byte(markContent))
	backUp(t, r, d, "2", base)
	ok(t, r.putIndex(ctx, stateRunning, &Index{Version: base.Version, Volume: "db", ID: "3"}))
	all := func() error {
		l, err := r.List(ctx, "")
		if err != nil {
			return err
		}
		if len(l.Damaged) > 0 {
			return l.Damaged[0].Err
		}
		bad, _, err := r.Verify(ctx, l.Complete, func(int64) {})
		if err == nil && len(bad) > 0 {
			err = errors.New(bad[0].Why)
		}
		return err
	}
	if err := all(); err != nil {
		t.Fatal(err)
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(b.objects)), func(name string) bool {
		return strings.HasPrefix(name, formatName) || name == r.stored(inventoryName) // no part of a backup
	})
	for i, name := range names {
		good := b.objects[name]
		bad := map[string][]byte{"empty": {}, "cut off": good[:len(good)-1], "longer": append(bytes.Clone(good), 0), "another one": b.objects[names[(i+1)%len(names)]]}
		for _, at := range []int{0, 11, 12, len(good) / 2, len(good) - 17, len(good) - 1} {
			flipped := bytes.Clone(good)
			flipped[at] ^= 1 << (at % 8)
			bad[fmt.Sprint("flipped at ", at)] = flipped
		}
		if packAt(name) != "" { // nothing reads beyond the end of a pack
			delete(bad, "longer")
		}
		for what, data := range bad {
			b.objects[name] = data
			if err := all(); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("%s, %s: %v", name, what, err)
			}
		}
		b.objects[name] = good
	}
}

// A missing or wrong passphrase is reported, the recovery phrase survives a passphrase change, and
// a repository that the storage has downgraded to unencrypted is not written to.
func TestOpenChecksPassphrase(t *testing.T) {
	ctx := t.Context()
	b := newMemory()
	if _, err := Open(ctx, b, true, given("first")); status.Of(err) != status.NotFound || !strings.Contains(err.Error(), "repo encrypt") {
		t.Errorf("nothing there: %v", err)
	}
	r, err := encrypt(ctx, b, "first")
	if err != nil {
		t.Fatal(err)
	}
	_, shows := marked(t, r, 8192)
	phrase, err := r.Recovery()
	if err != nil {
		t.Fatal(err)
	}
	before := maps.Clone(b.objects)
	if err := r.SetPassphrase(ctx, "second"); err != nil {
		t.Fatal(err)
	}
	for name, data := range b.objects {
		if name != formatName && name != copyName && !bytes.Equal(data, before[name]) {
			t.Errorf("another passphrase changes %s", name)
		}
	}
	ask := func(text string) *Passphrase {
		return &Passphrase{Ask: func(context.Context, string) (string, error) { return text, nil }}
	}
	for _, c := range []struct {
		p    *Passphrase
		says string
	}{
		{nil, "no passphrase was given"}, {&Passphrase{}, "no passphrase was given"}, {given("first"), "wrong passphrase"}, {ask(""), "wrong passphrase"},
		{given(newKey().recovery()), "wrong recovery phrase"}, {given("1" + phrase), "49 digits"},
		{given("second"), ""}, {ask("second"), ""}, {given(phrase), ""},
	} {
		r, err := Open(ctx, b, true, c.p)
		if c.says == "" {
			if err != nil {
				t.Fatal(err)
			}
			showsAll(t, r, shows)
		} else if status.Of(err) != status.Permission || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%v, not %q", err, c.says)
		}
	}
	for _, text := range []string{"", phrase} {
		if err := r.SetPassphrase(ctx, text); status.Of(err) != status.Invalid {
			t.Errorf("passphrase %q: %v", text, err)
		}
	}
	plain := newMemory()
	if _, err := Open(ctx, plain, true, nil); err != nil {
		t.Fatal(err)
	}
	b.objects[formatName] = plain.objects[formatName]
	for _, p := range []*Passphrase{nil, given("second")} {
		if _, err := Open(ctx, b, true, p); status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), copyName) {
			t.Errorf("its record is a plain one's: %v", err)
		}
	}
	if _, err := Convert(ctx, b, &Passphrase{Text: "second"}); status.Of(err) != status.Corrupt {
		t.Errorf("encrypted again: %v", err)
	}
	copied := b.objects[copyName]
	delete(b.objects, copyName)
	if _, err := Open(ctx, b, true, given("second")); status.Of(err) != status.Permission || !strings.Contains(err.Error(), "is not encrypted, but a passphrase was given") {
		t.Errorf("made plain by its storage: %v", err)
	}
	delete(b.objects, formatName)
	b.objects[copyName] = copied
	if _, err := Open(ctx, b, true, given("second")); status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), copyName) {
		t.Errorf("without its record: %v", err)
	}
}

// The recovery phrase opens a repository that has lost both copies of its record, and allows
// recreating them.
func TestRecoveryPhraseRestoresLostRecord(t *testing.T) {
	ctx, b := t.Context(), newMemory()
	r, err := encrypt(ctx, b, "first")
	if err != nil {
		t.Fatal(err)
	}
	_, shows := marked(t, r, 8192)
	phrase, err := r.Recovery()
	if err != nil {
		t.Fatal(err)
	}
	b.objects[copyName][20] ^= 1
	if _, _, err := r.Verify(ctx, nil, func(int64) {}); status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), copyName) {
		t.Errorf("a damaged copy of the record: %v", err)
	}
	delete(b.objects, copyName)
	delete(b.objects, formatName)
	for _, text := range []string{"first", newKey().recovery()} {
		if _, err := Open(ctx, b, true, given(text)); err == nil {
			t.Errorf("it is opened by %s", text)
		}
	}
	if r, err = Open(ctx, b, false, given(phrase)); err != nil {
		t.Fatal(err)
	}
	if err := r.SetPassphrase(ctx, "second"); err != nil {
		t.Fatal(err)
	}
	if r, err = Open(ctx, b, false, given("second")); err != nil {
		t.Fatal(err)
	}
	showsAll(t, r, shows)
}

// A conversion that is killed at any operation and restarted loses nothing, and leaves nothing
// readable.
func TestConversionKilledAtEveryStep(t *testing.T) {
	looseAndPacked(t, testConversionKilledAtEveryStep)
}

func testConversionKilledAtEveryStep(t *testing.T, format int) {
	ctx, plain := t.Context(), newMemory()
	r := newRepoOfFormat(t, plain, format, "")
	var shows [][]byte
	if format == packedFormat {
		_, shows = marked(t, r, 8192)
	} else {
		for _, id := range []string{"1", "2"} {
			shows = append(shows, []byte(markContent+id))
			putLoose(t, r, &Index{Volume: markVolume, ID: id, Snapshot: markSnapshot}, []byte(markContent+id))
		}
		ok(t, r.putIndex(ctx, stateRunning, &Index{Version: Version, Volume: markVolume, ID: "3"}))
		takeInventory(t, r)
	}
	for n := 0; ; n++ {
		b := newMemory()
		maps.Copy(b.objects, plain.objects)
		b.left = n
		_, err := encrypt(ctx, b, "secret")
		b.left = -1
		if err != nil && !errors.Is(err, errDead) {
			t.Fatal(err)
		}
		killed := err != nil
		r, err := Open(ctx, b, false, &Passphrase{Ask: func(context.Context, string) (string, error) { return "secret", nil }})
		if err != nil {
			t.Fatalf("killed at operation %d: %v", n, err)
		}
		showsAll(t, r, shows)
		if !r.Encrypted() && n%2 == 1 { // started with a passphrase that is then forgotten
			if _, err := Convert(ctx, b, &Passphrase{Text: "forgotten"}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := encrypt(ctx, b, "secret"); err != nil {
			t.Fatalf("killed at operation %d, gone on with: %v", n, err)
		}
		if r, err = Open(ctx, b, false, given("secret")); err != nil {
			t.Fatal(err)
		}
		showsAll(t, r, shows)
		if found := readable(b); len(found) > 0 {
			t.Fatalf("killed at operation %d, gone on with: the storage reads %v", n, found)
		}
		if running, err := r.Running(ctx, ""); err != nil || len(running) != 1 || b.countData() != len(shows) || b.objects[nextName] != nil {
			t.Fatalf("killed at operation %d: %d running, %d objects, %v", n, len(running), b.countData(), err)
		}
		if !killed {
			if n < 30 {
				t.Fatalf("a conversion of %d operations", n)
			}
			return
		}
	}
}

// A backup that opened the repository before it was encrypted does not write in clear text.
func TestLockFailsAfterConcurrentConversion(t *testing.T) {
	b := newMemory()
	plain, err := Open(t.Context(), b, true, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := encrypt(t.Context(), b, "secret"); err != nil {
		t.Fatal(err)
	}
	if _, _, err := plain.Lock(t.Context(), "v", "me", false); status.Of(err) != status.Conflict || len(b.objects) != 3 {
		t.Errorf("%d objects, %v", len(b.objects), err)
	}
}
