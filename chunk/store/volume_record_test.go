package store

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func randomRecord(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(n)}).Read(b)
	return b
}

func openOffline(t *testing.T, d disk.Disk) *Offline {
	t.Helper()
	o, err := OpenOffline(d)
	if err == nil {
		err = o.Select([]ids.VolumeID{1})
	}
	if err != nil {
		t.Fatal(err)
	}
	return o
}

func TestVolumeRecordSurvivesCompactionAndIsNoData(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	if err := p.s.SetVolumeRecord(1, []byte("x")); status.Of(err) != status.NotFound || p.s.Holds(1) {
		t.Fatalf("for an unknown volume: %v", err)
	}
	p.write(1, 0, 16, 1)
	for _, size := range []int{5001, 7, 302, 9000} {
		want := randomRecord(size)
		if err := p.s.SetVolumeRecord(1, want); err != nil {
			t.Fatal(err)
		}
		for range 400 { // reuses all segments
			p.write(1, 0, 16, 1)
		}
		p.checkpoint()
		p.kill()
		for _, read := range []func(ids.VolumeID) ([]byte, error){p.s.VolumeRecord, openOffline(t, p.d).VolumeRecord} {
			if got, err := read(1); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("a record of %d bytes has changed: %v", size, err)
			}
		}
		p.evictAll()
	}
	listed := len(mustOK(t, ask(p.s, wire.Request{Kind: wire.Newer, Volume: 1})).Entries)
	if live, chunks := p.s.Usage().LiveBytes, p.s.Contents(0).Chunks; listed != 16 || live != 16*blockBytes || chunks != 1 || p.s.HighestVersion(1) != ids.MakeVersion(1, p.ctr) {
		t.Errorf("%d entries, %d live bytes, %d chunks, version %v", listed, live, chunks, p.s.HighestVersion(1))
	}
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Drop, Volume: 1}))
	if got, err := p.s.VolumeRecord(1); err != nil || got != nil || len(openOffline(t, p.d).State().Sealed) > 0 {
		t.Errorf("a dropped volume remains, with %d bytes: %v", len(got), err)
	}
}

func TestVolumeRecordIsReplacedAtomically(t *testing.T) {
	p, old, next := newPaged(t, 1<<60, 0), randomRecord(3000), randomRecord(5000)
	p.write(1, 0, 1, 1)
	for _, b := range [][]byte{old, next} {
		p.s.SyncSoon()
		if err := p.s.SetVolumeRecord(1, b); err != nil {
			t.Fatal(err)
		}
	}
	seen := map[int]bool{}
	for seed := range uint64(60) {
		got, err := openOffline(t, p.d.Crash(seed, 99)).VolumeRecord(1)
		if seen[len(got)] = true; err != nil || !bytes.Equal(got, old) && !bytes.Equal(got, next) {
			t.Fatalf("seed %d leaves a mixture of %d bytes: %v", seed, len(got), err)
		}
	}
	if len(seen) != 2 {
		t.Errorf("the crashes left only %v", seen)
	}
}

func TestOfflineReplaysTheLogIfAnIndexPageIsDamaged(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(1, 120, 16, 1)
	p.evictAll()
	p.checkpoint()
	for _, damaged := range []bool{false, true} {
		if damaged {
			p.d.Flip(p.s.chunkOf(1, 1, 0).regions[0].blob.off+1, 0)
		}
		o, found := openOffline(t, p.d), make([]Located, 16)
		if err := o.Locate(1, 1, map[ids.LayerID]bool{0: true}, 120, found); err != nil || o.replayed != damaged {
			t.Fatalf("damaged: %v, replayed: %v: %v", damaged, o.replayed, err)
		}
		for i, at := range found {
			b := make([]byte, blockBytes)
			if err := disk.ReadAt(p.d, b, at.Offset); err != nil || !bytes.Equal(b, blockOf(uint64(1+i))) {
				t.Fatalf("damaged: %v; block %d is not at %d: %v", damaged, at.Block, at.Offset, err)
			}
		}
	}
}

func TestOfflineFindsASegmentWhoseHeadIsZeros(t *testing.T) {
	for _, restart := range []bool{false, true} {
		p := newPaged(t, 1<<60, 0)
		for first := p.s.open; p.s.open == first || p.s.open.tail < 30; p.s.SyncSoon() {
			if p.write(1, 0, 4, 1); restart && p.s.open == first {
				if err := p.s.Close(); err != nil {
					t.Fatal(err)
				}
				p.open("boot-2")
			}
		}
		if err := disk.WriteAt(p.d, make([]byte, 8*blockBytes), offset(p.s.base(p.s.open))); err != nil {
			t.Fatal(err)
		}
		if got := openOffline(t, p.d).State(); got.Damage == "" || got.LastLSN != p.s.lsn {
			t.Errorf("restart: %v; the log ends at %d: %+v", restart, p.s.lsn, got)
		}
	}
}
