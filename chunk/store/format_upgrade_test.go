package store

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// formats returns the format of each superblock, or 0 for a damaged one.
func formats(t testing.TB, d disk.Disk) (out [2]uint32) {
	t.Helper()
	b := make([]byte, blockBytes)
	for i := range out {
		if err := disk.ReadAt(d, b, int64(i)*blockBytes); err != nil {
			t.Fatal(err)
		}
		if p, err := decodeSuper(b); err == nil {
			out[i] = p.format
		}
	}
	return out
}

// misread returns why a release without tags would misinterpret the disk: the log has a tag, but a
// superblock has the old format.
func misread(d disk.Disk) string {
	b := make([]byte, logStart*blockBytes)
	if err := disk.ReadAt(d, b, 0); err != nil {
		return err.Error()
	}
	old := false
	for _, at := range []int{0, blockBytes} {
		p, err := decodeSuper(b[at:][:blockBytes])
		old = old || err == nil && p.format < formatTags
	}
	if !old {
		return ""
	}
	b = make([]byte, d.Size())
	if err := disk.ReadAt(d, b, 0); err != nil {
		return err.Error()
	}
	found := false
	for at := logStart * blockBytes; at < len(b); at += blockBytes {
		if h, ok := parseBatch(b[at:][:blockBytes]); ok {
			if err := eachRecord(b[at:], &h, func(r *record, _ uint32) error {
				found = found || r.tagged()
				return nil
			}); err != nil {
				return err.Error()
			}
		}
	}
	if found {
		return "a tag is in the log of a store whose superblock says that it has none"
	}
	return ""
}

const sealedVal = encrypted + 500

// A store keeps the old format until it accepts its first encrypted block.
func TestFormatUpgradeOnFirstTag(t *testing.T) {
	d := formatOld(t, 40)
	s := open(t, d, testBoot)
	mustOK(t, ask(s, put(1, 0, 5, 1, 1)))
	if got := formats(t, d); got != [2]uint32{formatPlain, formatPlain} {
		t.Fatalf("plain data make formats %d", got)
	}
	mustOK(t, ask(s, put(1, 3, 5, 2, sealedVal)))
	if got := formats(t, d); got != [2]uint32{formatTags, formatTags} {
		t.Fatalf("encrypted data make formats %d", got)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if rep, err := Inspect(d, nil); err != nil || rep.FormatVersion != formatTags || len(rep.Damage) > 0 {
		t.Fatalf("%+v, %v", rep, err)
	}
	s = open(t, d, testBoot)
	want := model{}
	for b := range ids.Block(8) {
		if want[blockID{1, b}] = (state{wire.EntryData, 1, 1 + uint64(b)}); b >= 3 {
			want[blockID{1, b}] = state{wire.EntryData, 2, sealedVal + uint64(b-3)}
		}
	}
	verify(t, s, want, 0, "opened again")
}

// A power loss or a kill occurs after each disk operation of the format upgrade, with or without a
// previously damaged superblock.
func TestCrashDuringFormatUpgrade(t *testing.T) {
	between := 0
	for damaged := range int64(3) {
		for cut := 1; ; cut++ {
			d := formatOld(t, 40)
			s := open(t, d, testBoot)
			mustOK(t, ask(s, put(1, 0, 5, 1, 1)))
			mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
			if damaged < 2 {
				d.Flip(damaged*blockBytes+30, 1)
			}
			ops := d.Ops()
			d.CutAt(ops + cut)
			answer := ask(s, put(1, 3, 5, 2, sealedVal))
			if d.Ops() < ops+cut {
				mustOK(t, answer)
				if cut < 6 {
					t.Fatalf("only %d operations were cut", cut-1)
				}
				break
			}
			for _, keep := range []int{0, 50, 100} {
				after := d.Crash(uint64(cut), keep)
				if why := misread(after); why != "" {
					t.Fatalf("cut %d, %d %% kept: %s", cut, keep, why)
				}
				if f := formats(t, after); f[0] != f[1] && f[0] != 0 && f[1] != 0 {
					between++
				}
				p := &player{t: t}
				p.reopen(after, "boot-2", "while the format rises")
				if f := formats(t, after); f[0] != f[1] || f[0] == 0 {
					t.Fatalf("cut %d, %d %% kept: formats %d after an opening", cut, keep, f)
				}
				r := mustOK(t, ask(p.s, readOf(1, 0, 3, 0)))
				for i := range 3 {
					if why := compare(state{wire.EntryData, 1, 1 + uint64(i)}, r.Entries[i], r.Data[i*blockBytes:(i+1)*blockBytes]); why != "" {
						t.Fatalf("cut %d, %d %% kept: %s", cut, keep, why)
					}
				}
				mustOK(t, ask(p.s, put(1, 3, 5, 3, sealedVal)))
			}
		}
	}
	if between == 0 {
		t.Error("no crash was between the two copies")
	}
}

// A failed superblock write stops the store, and no request waits forever.
func TestFormatUpgradeFailureStopsStore(t *testing.T) {
	for n := 1; n <= 6; n++ {
		d := formatOld(t, 40)
		s := open(t, d, testBoot)
		d.FailAt(d.Ops() + n)
		r := ask(s, put(1, 0, 1, 1, sealedVal))
		if n != 2 && r.Status != status.IO { // the second call is a read; an unreadable copy is written first
			t.Errorf("operation %d fails: %v", n, r.Err())
		}
		if err := s.Close(); (err == nil) != (r.Status == status.OK) {
			t.Errorf("operation %d fails: answered %v, closed with %v", n, r.Err(), err)
		}
		if why := misread(d); why != "" {
			t.Errorf("operation %d fails: %s", n, why)
		}
	}
}

// lateWritesBelow holds the writes before an offset until they are released.
type lateWritesBelow struct {
	disk.Disk
	end  int64
	held []*disk.Op
}

func (d *lateWritesBelow) Submit(op *disk.Op) {
	if op.Kind == disk.Write && op.Off < d.end {
		d.held = append(d.held, op)
		return
	}
	d.Disk.Submit(op)
}

func (d *lateWritesBelow) release() {
	ops := d.held
	d.held = nil
	for _, op := range ops {
		d.Disk.Submit(op)
	}
}

// While the superblocks are being written, unencrypted requests continue, encrypted ones wait in
// order, and a scrub leaves the superblocks alone.
func TestFormatUpgradeDelaysOnlyEncryptedWrites(t *testing.T) {
	late := &lateWritesBelow{Disk: formatOld(t, 40), end: 2 * blockBytes}
	s := open(t, late, testBoot)
	in := newInbox()
	first, second := put(1, 0, 1, 1, sealedVal), put(1, 0, 1, 2, sealedVal+1)
	first.ID, second.ID = 1, 2
	s.Submit([]*wire.Request{&first, &second}, in)
	clear(first.Data) // the store has copied it
	clear(first.Tags)
	mustOK(t, ask(s, put(1, 5, 1, 3, 7)))
	if err := s.StartScrub(0, 1<<30); err != nil {
		t.Fatal(err)
	}
	steps(s, 20)
	if len(in.got) > 0 || len(late.held) != 1 || s.ScrubStatus().Running {
		t.Fatalf("%d answers and %d writes of superblocks, scrub %+v", len(in.got), len(late.held), s.ScrubStatus())
	}
	late.release()
	late.release()
	if len(in.got) != 2 || in.got[1].Status != status.OK || in.got[2].Status != status.OK {
		t.Fatalf("answers %+v", in.got)
	}
	if n := s.ScrubStatus().Repaired; n != 0 {
		t.Errorf("%d superblocks were repaired, and none was damaged", n)
	}
	r := mustOK(t, ask(s, readOf(1, 0, 1, 0)))
	if why := compare(state{wire.EntryData, 2, sealedVal + 1}, r.Entries[0], r.Data); why != "" {
		t.Error(why)
	}
	if got := formats(t, late); !slices.Equal(got[:], []uint32{formatTags, formatTags}) {
		t.Errorf("formats %d", got)
	}
}
