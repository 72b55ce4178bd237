package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

var foreignBesideOwn = []string{"inventory-reports/2026.csv", "receipts/2026.pdf", "deleted/README", "retired/README", "condemned/README",
	"damaged/README", "volumes/README", "running/README", "locks/README"}

func TestConversionKeepsForeignFiles(t *testing.T) {
	dir, err := OpenDir(t.TempDir(), true)
	ok(t, err)
	for _, b := range []Bucket{newMemory(), dir} {
		ctx, r := t.Context(), newRepoIn(t, b, "")
		marked(t, r, 8192)
		for _, name := range foreignBesideOwn {
			ok(t, b.Put(ctx, name, []byte("not cairn's")))
		}
		for range 2 { // the second removes stale locks
			_, err := encrypt(ctx, b, "secret")
			ok(t, err)
		}
		for _, name := range append(foreignBesideOwn, inventoryName) {
			if has, err := b.Has(ctx, name); err != nil || has != (name != inventoryName) {
				t.Errorf("%s has %s: %v, %v", b, name, has, err)
			}
		}
	}
	if left, err := filepath.Glob(filepath.Join(dir.path, "*", markVolume)); err != nil || len(left) > 0 {
		t.Errorf("%v reveal a name: %v", left, err)
	}
}

func storedBytes(b *memory) (n int) {
	for _, data := range b.objects {
		n += len(data)
	}
	return n
}

// Clones of two templates are backed up in turns, twice.
func TestConversionKeepsWhatVolumesShare(t *testing.T) {
	looseAndPacked(t, func(t *testing.T, format int) {
		ctx, b, want := t.Context(), newMemory(), map[string][]byte{}
		r, templates := newRepoOfFormat(t, b, format, ""), noisyDisk(8<<20).data
		for n := range 12 {
			i := n % 6
			x := &Index{Volume: fmt.Sprint("clone-", i), ID: fmt.Sprint(1 + n/6), CutUnixNs: int64(n), SizeBytes: 4 << 20}
			d := &disk{data: make([]byte, x.SizeBytes), dirty: Dirty{}}
			d.write(0, templates[i%2*len(d.data):][:len(d.data)])
			d.write(0, []byte(x.Name()))
			if want[x.Name()] = d.data; format < packedFormat {
				putLoose(t, r, x, d.data)
				continue
			}
			if n >= 2 {
				x.Similar = fmt.Sprint("clone-", i%2)
			}
			ok(t, errors.Join(r.Begin(ctx, x), r.Create(ctx, x, nil, d.dirty, d, func(int64) {})))
		}
		takeInventory(t, r)
		r, err := encrypt(ctx, b, "secret")
		if ok(t, err); storedBytes(b) > 10<<20 {
			t.Errorf("two templates of 4 MiB take %d bytes", storedBytes(b))
		}
		for _, name := range slices.Sorted(maps.Keys(want)) { // each outlives those that it shares with
			x, err := r.Find(ctx, name)
			ok(t, err)
			mustHold(t, r, x, want[name])
			_, err = r.Remove(ctx, []string{name})
			ok(t, err)
		}
	})
}

// roomForOnePack is a Bucket that is full when it gets a second pack.
type roomForOnePack struct {
	Bucket
	packs atomic.Int32
}

func (b *roomForOnePack) Put(ctx context.Context, name string, data []byte) error {
	if packAt(name) != "" && b.packs.Add(1) > 1 {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.ENOSPC}
	}
	return b.Bucket.Put(ctx, name, data)
}

func TestConversionThatFillsTheStorageIsUndone(t *testing.T) {
	looseAndPacked(t, func(t *testing.T, format int) {
		ctx, b := t.Context(), newMemory()
		r := newRepoOfFormat(t, b, format, "")
		backUpText(t, r, "1", "one")
		backUpText(t, r, "2", "two")
		before := maps.Clone(b.objects)
		if _, err := encrypt(ctx, &roomForOnePack{Bucket: b}, "secret"); !isFull(err) {
			t.Fatal(err)
		}
		if err := r.checkNotConverting(ctx); err != nil || !maps.EqualFunc(before, b.objects, bytes.Equal) {
			t.Errorf("%v are left: %v", slices.Sorted(maps.Keys(b.objects)), err)
		}
	})
}

// Both the conversion and its cancellation are killed, while the index of a backup is away.
func TestConversionIsCancelledAtEveryStep(t *testing.T) {
	looseAndPacked(t, func(t *testing.T, format int) {
		ctx, plain := t.Context(), newMemory()
		r := newRepoOfFormat(t, plain, format, "")
		backUpText(t, r, "1", "one")
		index := backUpText(t, r, "2", "two").file(stateComplete).path()
		for n := 0; ; n++ {
			b := newMemory()
			maps.Copy(b.objects, plain.objects)
			b.left = n
			_, err := encrypt(ctx, b, "secret")
			if b.left = -1; !errors.Is(err, errDead) {
				t.Fatal(err)
			}
			r, err := OpenToCancel(ctx, b)
			if status.Of(err) == status.Conflict && n > 20 { // the record is replaced
				if err := (&Repo{b: b}).CancelConversion(ctx); status.Of(err) != status.Conflict {
					t.Errorf("an encrypted repository: %v", err)
				}
				return
			}
			ok(t, err)
			delete(b.objects, index)
			for b.left, err = 0, errDead; errors.Is(err, errDead); {
				ops := b.left
				err = r.CancelConversion(ctx)
				b.left = ops + 1
			}
			if b.objects[index] = plain.objects[index]; err != nil || !maps.EqualFunc(plain.objects, b.objects, bytes.Equal) {
				t.Fatalf("killed at operation %d: %v are left: %v", n, slices.Sorted(maps.Keys(b.objects)), err)
			}
		}
	})
}

func TestSweepKeepsForeignFilesAmongProbes(t *testing.T) {
	ctx, b := t.Context(), newLockingBucket()
	r, err := Init(ctx, b, InitOptions{Lock: day})
	ok(t, errors.Join(err, b.Put(ctx, probeDir+"README", []byte("not cairn's"))))
	_, err = r.Sweep(ctx, SweepOptions{})
	if has, _ := b.Has(ctx, probeDir+"README"); err != nil || !has {
		t.Errorf("the file is deleted: %v", err)
	}
}
