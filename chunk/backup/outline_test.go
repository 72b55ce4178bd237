package backup

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
)

func TestRequestsDoNotGrowWithHistory(t *testing.T) {
	for _, o := range []InitOptions{{}, {Lock: day}} {
		requests, counts := 0, []int{}
		r, _, _ := watched(t, o, func(_, _ string) error { requests++; return nil })
		for i := range 12 {
			requests = 0
			x := backUpAs(t, r, &Index{ID: fmt.Sprint(10 + i)}, "data")
			newest, err := r.Find(t.Context(), "db")
			ok(t, err)
			l, err := r.Outlines(t.Context(), "db", nil)
			if ok(t, err); len(l.Complete) != i+1 || newest.ID != x.ID || len(newest.Chunks) != 1 {
				t.Fatalf("the newest of %v is %+v", namesOf(l.Complete), newest)
			}
			counts = append(counts, requests)
		}
		if counts[11] != counts[2] {
			t.Errorf("a backup, a search and a listing make %v requests", counts)
		}
	}
}

// Whatever happens to the files, the outlines give the same answer as the indexes.
func TestOutlinesHideNothing(t *testing.T) {
	ctx := t.Context()
	for what, change := range map[string]func(r *Repo) error{
		"missing index":     func(r *Repo) error { return r.b.Remove(ctx, "volumes/db/2") },
		"missing newest":    func(r *Repo) error { return r.b.Remove(ctx, "volumes/db/4") },
		"overwritten index": func(r *Repo) error { return r.b.Put(ctx, "volumes/db/2", []byte("x")) },
		"replaced backup": func(r *Repo) error {
			return r.putIndex(ctx, stateComplete, &Index{Version: packedIndexVersion, Volume: "db", ID: "2", ClusterUUID: "other", Order: 2})
		},
		"deleted newest":   func(r *Repo) error { return r.Expire(ctx, "db@4") },
		"marked backup":    func(r *Repo) error { return r.MarkDamaged(ctx, &Index{Volume: "db", ID: "2"}, "wrong") },
		"damaged outlines": func(r *Repo) error { return r.b.Put(ctx, "outlines/db", []byte("x")) },
		"earlier release":  func(r *Repo) error { backUpText(t, r, "5", "five"); return nil },
	} {
		_, r, s := watched(t, InitOptions{}, nil)
		for _, id := range []string{"1", "2", "3", "4"} {
			backUpAs(t, r, &Index{ID: id}, id)
		}
		ok(t, change(r))
		answers := func() (text string) {
			l, err := r.Outlines(ctx, "db", nil)
			for _, x := range l.Complete {
				text += fmt.Sprintln(x.ID, x.ClusterUUID, x.Order, x.Damage)
			}
			newest, findErr := r.Find(ctx, "db")
			return fmt.Sprintln(text, l.Damaged, err, newest, findErr)
		}
		with, had := answers(), len(s.Names(outlineDir))
		ok(t, r.b.Remove(ctx, "outlines/db"))
		if without := answers(); with != without || had != 1 {
			t.Errorf("%s, with %d files of outlines:\n%s\nand without:\n%s", what, had, with, without)
		}
	}
}

func TestFormatOfOutlines(t *testing.T) {
	_, r, _ := watched(t, InitOptions{}, nil)
	raw, err := os.ReadFile("testdata/outlines")
	ok(t, err)
	ok(t, r.b.Put(t.Context(), "outlines/db", raw))
	got := r.getOutlines(t.Context(), "db", stamps{"volumes/db/1": "changed", "volumes/db/2@3": "b"})
	if x := got[indexFile{"db", "2", 3, stateComplete}]; len(got) != 1 || x.Policy != "daily" || x.Order != 20 {
		t.Errorf("%+v", got)
	}
}

func TestConversionLeavesNoOutlinesOrFamiliesInClear(t *testing.T) {
	_, r, s := watched(t, InitOptions{}, nil)
	backUpAs(t, r, &Index{ID: "1"}, "one")
	backUpAs(t, r, &Index{ID: "2"}, "two")
	first := backUpClone(t, r, 1, noisyDisk(4096))
	var turn sync.Mutex // a conversion sends several requests at a time
	inTurn := s.Connect(func(what, _ string, do func() error) error {
		if what != "list" { // others are sent from its callback
			turn.Lock()
			defer turn.Unlock()
		}
		return do()
	})
	r, err := encrypt(t.Context(), inTurn, "secret")
	ok(t, err)
	if slices.ContainsFunc(s.Names(""), func(name string) bool { return strings.HasSuffix(name, "/db") || strings.Contains(name, first.Volume) }) {
		t.Error(s.Names(""))
	}
	if x := backUpClone(t, r, 2, noisyDisk(4096)); x.Written != 0 {
		t.Errorf("afterwards, a clone writes %d bytes", x.Written)
	}
}

// A real server's stamps stay the same until an index is overwritten.
func TestLongOutlinesOnS3(t *testing.T) {
	onS3Servers(t, func(t *testing.T, server S3Config) {
		ctx := t.Context()
		locking, plain := s3Buckets(t, server)
		for b, o := range map[*S3]InitOptions{locking: {Lock: day}, plain: {Passphrase: "secret"}} {
			r, err := Init(ctx, b, o)
			ok(t, err)
			for _, id := range []string{"1", "2", "3"} {
				backUpAs(t, r, &Index{ID: id}, id)
			}
			ok(t, r.b.Put(ctx, "volumes/db/1", []byte("x")))
			l, err := r.Outlines(ctx, "db", nil)
			cached := slices.DeleteFunc(l.Complete, func(x *Index) bool { return !x.outlined })
			if ok(t, err); len(cached) != 1 || cached[0].ID != "2" || (len(l.Damaged) == 0) != r.Immutable() {
				t.Errorf("%s has outlines of %v, and the damage %v", b, namesOf(cached), l.Damaged)
			}
		}
	})
}
