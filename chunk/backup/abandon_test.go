package backup

import (
	"crypto/rand"
	"slices"
	"testing"
	"time"
)

// The list of a killed sweep stays until it is abandoned. Backups respect it for another week.
func TestAbandonedListEnds(t *testing.T) {
	for _, passphrase := range []string{"", "secret"} {
		dir, err := OpenDir(t.TempDir(), true)
		ok(t, err)
		ctx, now, r := t.Context(), time.Now(), newLooseRepoIn(t, dir, passphrase)
		r.sim = &simulation{now: func() time.Time { return now }, random: rand.Text}
		name := plainName([]byte("piece"))
		killed, _, err := r.condemn(ctx, []string{name})
		ok(t, err)
		respectedAfter := func(d time.Duration) bool {
			now = now.Add(d)
			_, err := r.Sweep(ctx, SweepOptions{})
			ok(t, err)
			lists := condemned{}
			ok(t, lists.load(ctx, r))
			return lists.has(name) && !lists[killed].finished
		}
		if !respectedAfter(100 * keepCondemned) {
			t.Fatal("the list has ended by itself")
		}
		for _, want := range []int{1, 0} {
			if done, err := r.Abandon(ctx, "c"); err != nil || done.Sweeps != want {
				t.Errorf("abandoned %+v, %v", done, err)
			}
		}
		if !respectedAfter(keepCondemned - time.Hour) {
			t.Error("the list has ended within a week")
		}
		respectedAfter(2 * time.Hour)
		if left, err := r.sweeps(ctx); err != nil || len(left) > 0 {
			t.Errorf("%+v is left, %v", left, err)
		}
	}
}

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
