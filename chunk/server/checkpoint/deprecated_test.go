package checkpoint

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/chunk/store"
)

func TestDeprecatedPagesSurviveReopening(t *testing.T) {
	dir, saved := t.TempDir(), make(chan error, 1)
	p, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	store.Pages(p).Save(1, []store.SavedPage{{Key: []byte("key"), Page: []byte("page")}}, func(err error) { saved <- err })
	if err := errors.Join(<-saved, p.Close()); err != nil {
		t.Fatal(err)
	}
	p, err = Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	page, err := p.Get([]byte("key"), 1)
	if err := errors.Join(err, p.Close()); err != nil || string(page) != "page" {
		t.Fatalf("got %q, %v", page, err)
	}
}
