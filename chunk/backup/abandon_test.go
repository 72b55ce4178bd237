package backup

import (
	"slices"
	"testing"
)

// Only other clusters lose their pins, and only those of deleted backups.
func TestAbandonedPinsEnd(t *testing.T) {
	ctx, r := t.Context(), newRepoIn(t, newMemory(), "secret")
	for id, cluster := range map[string]string{"1": "lost", "2": "own", "3": "other"} {
		_, err := r.Pin(ctx, backUpText(t, r, id, id).Name(), TaskID{cluster, 1})
		ok(t, err)
	}
	ok(t, r.Expire(ctx, "db@1"))
	ok(t, r.Expire(ctx, "db@2"))
	if s, err := r.Sweep(ctx, SweepOptions{}); err != nil || s.Freed != 0 {
		t.Fatalf("swept %+v, %v", s, err)
	}
	if done, err := r.Abandon(ctx, "own"); err != nil || done.Pins != 1 {
		t.Errorf("abandoned %+v, %v", done, err)
	}
	ok(t, r.Expire(ctx, "db@3"))
	s, err := r.Sweep(ctx, SweepOptions{})
	if slices.Sort(s.Pinned); err != nil || s.Freed != 1 || !slices.Equal(s.Pinned, []string{"db@2", "db@3"}) {
		t.Errorf("swept %+v, %v", s, err)
	}
}
