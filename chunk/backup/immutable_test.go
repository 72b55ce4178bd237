package backup

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

const day = 24 * time.Hour

func newLockingBucket() *MemBucket {
	return NewMemStorage(true, time.Now()).Direct()
}

func TestChangedLockPeriodIsReported(t *testing.T) {
	b := newLockingBucket()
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

// withoutVersions is a bucket whose versions cannot be listed.
type withoutVersions struct{ *MemBucket }

func (withoutVersions) Versions(context.Context, string, func([]ObjectVersion) error) error {
	return outside(Denied, status.New(status.Permission, "the credentials may not list versions"))
}

// Only a cluster that knows the period locks anything after the record has been given another.
func TestChangedLockPeriodIsNotAdopted(t *testing.T) {
	for _, changed := range []time.Duration{MinLock, MaxLock} {
		ctx, b := t.Context(), newLockingBucket()
		r, err := Init(ctx, b, InitOptions{Lock: day})
		ok(t, err)
		registered := r.Identity()
		open := func(r *Repo, err error) *Repo { ok(t, err); return r }
		first := backUpText(t, open(Open(ctx, b, false, nil)), "1", "one")
		begun := &Index{Volume: "db", ID: "2", SizeBytes: 512}
		ok(t, r.Begin(ctx, begun))
		r.rec.LockSeconds = int64(changed / time.Second)
		ok(t, r.putRecord(ctx))
		for how, r := range map[string]*Repo{
			"by its location":           open(Open(ctx, b, false, nil)),
			"without its versions":      open(Open(ctx, withoutVersions{b}, false, nil)),
			"registered without a lock": open(OpenKnown(ctx, b, Identity{ID: registered.ID})),
		} {
			r.b = b // the failure has passed
			_, renewErr := r.RenewLock(ctx, first)
			for what, err := range map[string]error{"renewal": renewErr, "new backup": r.Begin(ctx, &Index{Volume: "db", ID: "3"}),
				"resumed backup": r.Create(ctx, begun, nil, Dirty{0: 1}, snapshot{0: 1}, func(int64) {})} {
				if status.Of(err) != status.Conflict {
					t.Errorf("%v, %s, %s: %v", changed, how, what, err)
				}
			}
			restored(t, r, first)
		}
		x := backUpText(t, open(OpenKnown(ctx, b, registered)), "4", "four")
		if left := time.Unix(x.LockedUntilUnix, 0).Sub(b.Time); left < day-time.Second || left > day*4/3 {
			t.Errorf("after a change to %v, the cluster locks for %v", changed, left)
		}
	}
}

// A restore as of a time ignores a pin that was added later, like any other file.
func TestRestoreAsOfIgnoresLaterPins(t *testing.T) {
	ctx, b, task := t.Context(), newLockingBucket(), TaskID{"c", 1}
	r, err := Init(ctx, b, InitOptions{Lock: day})
	ok(t, err)
	backUpText(t, r, "1", "one")
	then, err := r.AsOf(b.Time)
	ok(t, err)
	b.Time = b.Time.Add(time.Second)
	backUpText(t, r, "2", "two")
	_, err = r.Pin(ctx, "db", task)
	ok(t, err)
	if x, err := then.Pin(ctx, "db", task); err != nil || x.ID != "1" {
		t.Errorf("found %+v, %v", x, err)
	}
}

// A copy of a bucket has no locks, so the next backup locks all that it has from its base.
func TestBackupLocksItsBaseInACopiedRepository(t *testing.T) {
	b := newLockingBucket()
	r, err := Init(t.Context(), b, InitOptions{Lock: day})
	ok(t, err)
	d := &disk{data: make([]byte, 512), dirty: Dirty{}}
	d.write(0, []byte("inherited"))
	base := backUp(t, r, d, "1", nil)
	for _, vs := range b.objects {
		vs[0].until = time.Time{}
	}
	x := backUp(t, r, d, "2", base)
	for name, vs := range b.objects {
		if strings.HasPrefix(name, dataDir) && vs[0].until.Unix() < x.LockedUntilUnix {
			t.Errorf("%s is locked until %v", name, vs[0].until)
		}
	}
}

// The repository is copied between two attempts, of which the first has stored one chunk.
func TestResumedBackupLocksAgainInACopiedRepository(t *testing.T) {
	ctx, b := t.Context(), newLockingBucket()
	r, err := Init(ctx, b, InitOptions{Lock: day})
	ok(t, err)
	d := &disk{data: make([]byte, 512), dirty: Dirty{}}
	d.write(0, []byte("stored before the copy"))
	x := &Index{Volume: "db", ID: "1", SizeBytes: 512}
	ok(t, r.Begin(ctx, x))
	first := r.newBackupRun(x, nil, d.dirty, d, func(int64) {})
	ok(t, errors.Join(first.planPacked(ctx), first.prepareRound(ctx), first.packRound(ctx), r.putIndex(ctx, stateRunning, x)))
	for _, vs := range b.objects {
		vs[0].until = time.Time{}
	}
	ok(t, r.Create(ctx, x, nil, d.dirty, d, func(int64) {}))
	for name, vs := range b.objects {
		if strings.HasPrefix(name, dataDir) && vs[0].until.Unix() < x.LockedUntilUnix {
			t.Errorf("%s is locked until %v", name, vs[0].until)
		}
	}
}
