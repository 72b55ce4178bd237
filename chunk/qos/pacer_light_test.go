package qos

import (
	"testing"
	"time"
)

// every returns a guest that completes an operation every ms milliseconds.
func every(ms int, took time.Duration) func(n, copied int) time.Duration {
	return func(n, _ int) time.Duration {
		if n%ms == 0 {
			return took
		}
		return 0
	}
}

func TestPacerIgnoresALightGuest(t *testing.T) {
	idle := newPaced(t).run(20*time.Second, true, every(1, 0))
	for _, ms := range []int{500, 20, 11} {
		if got := newPaced(t).run(20*time.Second, true, every(ms, 3*time.Millisecond)); got < idle*99/100 {
			t.Errorf("an operation every %d ms leaves %d of %d MiB", ms, got>>20, idle>>20)
		}
	}
}

// A database on a slow disk has few operations, but always waits for one.
func TestPacerYieldsToAGuestThatAlwaysWaits(t *testing.T) {
	for _, ms := range []int{20, 300} {
		p := newPaced(t)
		if p.run(2*time.Second, true, every(ms, time.Duration(ms)*time.Millisecond)); !p.active(p.now) {
			t.Errorf("with operations of %d ms, the guest counts as light", ms)
		}
		if p.run(2*time.Second, true, every(500, time.Millisecond)); p.active(p.now) {
			t.Error("the guest does not become light again")
		}
	}
}

// Every copy hurts this guest, and takes 4 ms.
func TestPacerKeepsTheMinimumThatIsSet(t *testing.T) {
	for _, rate := range []int{2 << 20, 400 << 20} {
		p, copied := NewPacer(0, 1<<30), 0
		p.SetMinimum(int64(rate))
		for now := time.Duration(0); now < 42*time.Second; now += 4 * time.Millisecond {
			p.Guest(now, time.Duration(1+50*p.flying)*time.Millisecond)
			for p.flying = 0; now > 2*time.Second && p.Take(now, p.Piece(now, 256)*4096); p.Sent() {
				copied += p.Piece(now, 256) * 4096
			}
		}
		if got := copied / 40; got < rate*9/10 || got > rate*3/2 {
			t.Errorf("%d KiB/s with a minimum of %d", got>>10, rate>>10)
		}
	}
}

func TestPacerYieldsToALightGuestWithinBounds(t *testing.T) {
	for _, c := range []struct {
		name            string
		waits, of       int // ms
		leastMs, mostMs int // of 10 s
	}{
		{"short waits", 2, 20, 1000, 1000},
		{"long waits", 9, 20, 500, 10000 / yieldShare},
		{"a write that needs the copies", 1, 1, 1, 20},
	} {
		p, yielded := NewPacer(0, 256<<20), 0
		for ms := range 10000 {
			if p.Yield(time.Duration(ms)*time.Millisecond, ms%c.of < c.waits) {
				yielded++
			}
		}
		if yielded < c.leastMs || yielded > c.mostMs {
			t.Errorf("%s: copies yield for %d ms, want %d to %d", c.name, yielded, c.leastMs, c.mostMs)
		}
	}
}

// An active guest has the rate to protect it, and copies have their minimum.
func TestPacerDoesNotYieldToAnActiveGuest(t *testing.T) {
	p := newPaced(t)
	if p.run(time.Second, false, every(1, time.Millisecond)); p.Yield(p.now, true) {
		t.Error("copies yield")
	}
}
