package store

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
)

func goOn() error { return nil }

// A store accepts requests while it grows, and uses the new space without being opened again.
func TestGrowWhileServing(t *testing.T) {
	d, p := toGrow(t, 4)
	s := open(t, d, testBoot)
	p.s = s
	before, stopped := s.Usage(), errors.New("stopped")
	if _, _, err := s.Grow(func() error { return stopped }); !errors.Is(err, stopped) || s.Usage().Segments != 40 {
		t.Fatalf("a stopped growth: %v", err)
	}
	if from, to, err := s.Grow(func() error { p.play(2); return nil }); err != nil || from != 40*testSeg || to != 80*testSeg {
		t.Fatalf("grown from %d to %d: %v", from, to, err)
	}
	if from, to, err := s.Grow(goOn); err != nil || from != to {
		t.Errorf("grown again from %d to %d: %v", from, to, err)
	}
	n, grown := fillUp(t, s, p.epoch), s.Usage()
	if uint64(n)*blockBytes < before.CapacityBytes {
		t.Fatalf("it takes only %d more blocks", n)
	}
	s = open(t, d.Crash(1, 100), testBoot)
	if u := s.Usage(); u.CapacityBytes != grown.CapacityBytes || u.Note != "" {
		t.Errorf("grown to %+v, and opened as %+v", grown, u)
	}
	filled(t, s, p.epoch, n)
	verify(t, s, p.m, p.epoch, "grown while serving")
}

// The power fails after each operation of the growth, also with a damaged superblock.
func TestCrashWhileGrowingOnline(t *testing.T) {
	d, p := toGrow(t, 5)
	for n, done := 38, false; !done; n++ { // each earlier operation only zeroes one more segment
		for variant := range 9 {
			damaged, keep := int64(variant%3-1), variant/3*50
			what := fmt.Sprintf("cut at operation %d, %d %% kept, superblock %d damaged", n, keep, damaged)
			c := d.Crash(1, 100)
			s := open(t, c, testBoot)
			if damaged >= 0 {
				c.Flip(damaged*blockBytes+100, 1)
			}
			c.CutAt(c.Ops() + n)
			_, _, err := s.Grow(goOn)
			done = err == nil
			s = open(t, c.Crash(uint64(n), keep), "boot-2")
			if u := s.Usage(); s.Incarnation() != 1 || u.Note != "" || done && u.Segments != 80 {
				t.Fatalf("%s: %+v", what, u)
			}
			verify(t, s, p.m, p.epoch, what)
		}
	}
}

func TestPlannedCapacity(t *testing.T) {
	d := disk.NewMem(64 << 20)
	if err := Make(d, Format{ID: testID, Incarnation: 1}); err != nil {
		t.Fatal(err)
	}
	if got, err := (Format{}).Capacity(d.Size()); err != nil || got != open(t, d, testBoot).Usage().CapacityBytes {
		t.Errorf("planned %d bytes: %v", got, err)
	}
}
