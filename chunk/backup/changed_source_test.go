package backup

import (
	"bytes"
	"context"
	"errors"
	"testing"
)

type changedSource struct{ *bytes.Reader }

var errSourceChanged = errors.New("the source has changed")

func (changedSource) Unchanged(context.Context) error { return errSourceChanged }

// A backup whose source has changed is not published, and after a restore of the metadata its next
// attempt keeps nothing that it has read.
func TestCreateFromChangedSource(t *testing.T) {
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	b, err := OpenDir(t.TempDir(), true)
	must(err)
	repo, err := Open(ctx, b, true, nil)
	must(err)
	dirty := Dirty{}
	dirty.Add(0, PieceBytes)
	x := &Index{Volume: "v", VolumeID: 1, ID: "1", SizeBytes: PieceBytes}
	must(repo.Begin(ctx, x))
	err = repo.Create(ctx, x, nil, dirty, changedSource{bytes.NewReader(bytes.Repeat([]byte{1}, PieceBytes))}, func(int64) {})
	l, lerr := repo.List(ctx, "v")
	if must(lerr); !errors.Is(err, errSourceChanged) || len(l.Complete) > 0 {
		t.Errorf("%d backups are complete, and the error is %v", len(l.Complete), err)
	}
	restored := *x
	if restored.Restores++; restored.sameSource(x) {
		t.Error("an attempt builds on what was read before a restore")
	}
}
