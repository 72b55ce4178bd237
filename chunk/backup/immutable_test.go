package backup

import (
	"testing"
	"time"
)

func TestChangedLockPeriodIsReported(t *testing.T) {
	b := (&storage{versioning: true, now: time.Now(), objects: map[string][]*storedVersion{}}).direct()
	r, err := Init(t.Context(), b, InitOptions{Lock: day})
	ok(t, err)
	for _, c := range []struct{ appended, former time.Duration }{{day, 0}, {MaxLock, day}, {day, MaxLock}} {
		r.rec.LockSeconds = int64(c.appended / time.Second)
		ok(t, r.putRecord(t.Context()))
		opened, err := Open(t.Context(), b, false, nil)
		if ok(t, err); opened.FormerLock() != c.former {
			t.Errorf("after a version with %v, the former period is %v", c.appended, opened.FormerLock())
		}
	}
}
