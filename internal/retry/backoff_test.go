package retry

import (
	"math"
	"testing"
	"time"
)

func TestBackoffDoublesUpToMax(t *testing.T) {
	b := Backoff{First: 3 * time.Second, Max: 20 * time.Second}
	var pause time.Duration
	for n, seconds := range []time.Duration{3, 6, 12, 20, 20} {
		want := seconds * time.Second
		if pause = b.Next(pause); pause != want || b.After(n) != want {
			t.Errorf("pause %d: Next gives %v and After %v, want %v", n, pause, b.After(n), want)
		}
	}
	if got := b.After(math.MaxInt); got != b.Max {
		t.Errorf("after countless pauses: %v", got)
	}
}
