package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// newRepoOfFormat creates a repository as the release of that format would. Format 2 needs a passphrase.
func newRepoOfFormat(t *testing.T, b Bucket, format int, passphrase string) *Repo {
	t.Helper()
	if format == CurrentFormat {
		return newRepoIn(t, b, passphrase)
	}
	rec, k, err := &record{Format: formatName, Version: Version}, newKey(), error(nil)
	if passphrase != "" {
		rec, err = newRecord(k, passphrase)
	}
	if ok(t, err); format == attemptFormat {
		rec.upgrade(format)
	}
	r := newRepo(b, rec, k)
	ok(t, r.putRecord(t.Context()))
	return r
}

func newLooseRepoIn(t *testing.T, b Bucket, passphrase string) *Repo {
	return newRepoOfFormat(t, b, attemptFormat, passphrase)
}

// putLoose stores data as the complete backup x, as an earlier release would. The fixtures show that the reader
// also understands the real ones.
func putLoose(t *testing.T, r *Repo, x *Index, data []byte) *Index {
	t.Helper()
	put := func(content []byte) string {
		name := r.nameOf(content)
		if r.Format() >= attemptFormat {
			content = encodeObject(nil, content)
		}
		ok(t, r.write(t.Context(), objectPath(name), content, 0))
		return name
	}
	x.Version, x.SizeBytes, x.Chunks = Version, uint64(len(data)), map[uint32]string{}
	for c, chunk := range slices.Collect(slices.Chunk(data, ChunkBytes)) {
		list := make([]byte, ChunkPieces*32)
		for i, piece := range slices.Collect(slices.Chunk(chunk, PieceBytes)) {
			if !isZero(piece) {
				_, _ = hex.Decode(list[32*i:], []byte(put(piece)))
			}
		}
		if !isZero(list) {
			x.Chunks[uint32(c)] = put(list)
		}
	}
	ok(t, r.putIndex(t.Context(), stateComplete, x))
	return x
}

func looseAndPacked(t *testing.T, test func(t *testing.T, format int)) {
	for name, format := range map[string]int{"loose": attemptFormat, "packed": packedFormat} {
		t.Run(name, func(t *testing.T) { test(t, format) })
	}
}

func TestUncompressedObjectSurvivesTheNextRead(t *testing.T) {
	r := newLooseRepoIn(t, newMemory(), "")
	var got [][]byte
	for _, text := range []string{"one", "two"} {
		data, err := r.object(t.Context(), firstPiece(t, r, putLoose(t, r, &Index{Volume: "db", ID: text}, []byte(text))).name, nil)
		ok(t, err)
		got = append(got, data)
	}
	if string(slices.Concat(got...)) != "onetwo" {
		t.Errorf("%q", got)
	}
}

// An object is covered by a wrong version before its lock is renewed.
func TestRenewalLocksTheIntactVersionsOfLooseObjects(t *testing.T) {
	ctx, b, d := t.Context(), newLockingBucket(), twoPieces()
	r := newLooseRepoIn(t, b, "secret")
	x := backUp(t, r, d, "1", nil)
	ok(t, errors.Join(r.SetLock(ctx, day), b.Put(ctx, firstPiece(t, r, x).path(), []byte("pay us"))))
	until, err := r.RenewLock(ctx, x)
	if ok(t, err); until.Before(b.Time.Add(day - time.Second)) {
		t.Errorf("locked until %v", until)
	}
	for _, name := range append(b.Names(dataDir), r.stored(x.file(stateComplete).path())) {
		if is := b.objects[name][0].until; is.Before(until) {
			t.Errorf("%s is locked until %v", name, is)
		}
	}
	mustHold(t, r, x, d.data)
}

// It may be reusing an object that nothing names yet.
func TestRunningBackupOfAnEarlierReleaseKeepsLooseObjects(t *testing.T) {
	ctx, r := t.Context(), newLooseRepoIn(t, newMemory(), "")
	backUpText(t, r, "1", "one")
	ok(t, r.putIndex(ctx, stateRunning, &Index{Version: Version, Volume: "db", ID: "2", Task: 7}))
	ok(t, r.Upgrade(ctx))
	if s, err := r.Remove(ctx, []string{"db@1"}); err != nil || s.Freed != 0 || !slices.Equal(s.Incomplete, []string{"db@2"}) {
		t.Errorf("%+v, %v", s, err)
	}
	if s, err := r.Remove(ctx, []string{"db@2"}); err != nil || s.Freed != 2 {
		t.Errorf("%+v, %v", s, err)
	}
}

// Neighbouring backups of a volume that has shrunk and grown still share their unchanged data afterwards.
func TestConversionPacksLooseBackups(t *testing.T) {
	ctx, b := t.Context(), newMemory()
	r, d, want := newRepoOfFormat(t, b, Version, ""), noisyDisk(3<<20), map[string][]byte{}
	for i, size := range []int{3 << 20, 1<<20 + 512, 4 << 20} {
		d.data = append(d.data[:min(size, len(d.data))], make([]byte, max(0, size-len(d.data)))...)
		d.write(size-1, []byte{1})
		want[backUp(t, r, d, string(rune('1'+i)), nil).Name()] = bytes.Clone(d.data)
	}
	r, err := encrypt(ctx, b, "secret")
	ok(t, err)
	for name, data := range want {
		x, err := r.Find(ctx, name)
		ok(t, err)
		mustHold(t, r, x, data)
	}
	stored := 0
	for _, data := range b.objects {
		stored += len(data)
	}
	if stored > 4<<20 || slices.ContainsFunc(slices.Collect(maps.Keys(b.objects)), isLoose) {
		t.Errorf("%d bytes are stored in %v", stored, slices.Sorted(maps.Keys(b.objects)))
	}
}

func TestOldRepositoryTakesNoBackup(t *testing.T) {
	for format, passphrase := range map[int]string{1: "", 2: "secret", 3: ""} {
		ctx, b := t.Context(), newMemory()
		r := newRepoOfFormat(t, b, format, passphrase)
		before := maps.Clone(b.objects)
		for _, err := range []error{r.Begin(ctx, &Index{Volume: "db", ID: "1"}), r.PutDocument(ctx, &Index{Volume: "vm=web", ID: "1"}, nil)} {
			if status.Of(err) != status.Unsupported || !strings.Contains(cmp.Or(err, errDead).Error(), "`cairn repo upgrade memory`") {
				t.Errorf("format %d: %v", format, err)
			}
		}
		if !maps.EqualFunc(before, b.objects, bytes.Equal) {
			t.Errorf("format %d has changed", format)
		}
	}
}

// beforeRead is a Bucket that calls a function when a loose object is first read.
type beforeRead struct {
	Bucket
	call func()
}

func (b beforeRead) Get(ctx context.Context, name string) ([]byte, error) {
	if isLoose(name) {
		b.call()
	}
	return b.Bucket.Get(ctx, name)
}

// A task of release 1.2.0 takes no lock. It begins after the sweep has read the indexes, and reuses unreferenced objects.
func TestSweepOfFormat3SparesWhatAnEarlierReleaseReuses(t *testing.T) {
	for _, exclusive := range []bool{false, true} {
		ctx, r := t.Context(), newLooseRepoIn(t, newMemory(), "")
		backUpText(t, r, "1", "one")
		backUpText(t, r, "2", "two")
		x := &Index{Volume: "db", ID: "3"}
		putLoose(t, r, x, []byte("three"))
		ok(t, r.Expire(ctx, x.Name()))
		sweeping := &Repo{b: beforeRead{r.b, sync.OnceFunc(func() { putLoose(t, r, x, []byte("three")) })}, rec: r.rec}
		if s, err := sweeping.sweep(ctx, SweepOptions{exclusive: exclusive}); err != nil || s.UntilUpgrade != 2 {
			t.Errorf("%+v, %v", s, err)
		}
		mustHold(t, r, x, []byte("three"))
	}
}

func TestSweepKeepsForeignFilesAmongCondemnedLists(t *testing.T) {
	ctx, b := t.Context(), newMemory()
	r := newLooseRepoIn(t, b, "")
	backUpText(t, r, "1", "one")
	ok(t, errors.Join(r.Upgrade(ctx), b.Put(ctx, condemnedDir+"README", []byte("not cairn's"))))
	if _, err := r.Remove(ctx, nil); err != nil || b.objects[condemnedDir+"README"] == nil {
		t.Errorf("the file is deleted: %v", err)
	}
}
