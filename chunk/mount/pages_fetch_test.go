package mount

import (
	"bytes"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/status"
)

// Every fetch ends exactly once: inline, in either queue, while closing, and after Close.
func TestEveryFetchEnds(t *testing.T) {
	p, err := OpenPages(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	key, page, saved := []byte("key"), []byte("page"), make(chan error)
	p.Save(1, []store.SavedPage{{Key: key, Page: page}}, func(err error) { saved <- err })
	if err := <-saved; err != nil {
		t.Fatal(err)
	}
	var ended atomic.Int64
	for i := range store.MaxFetches {
		p.fast.Store(int64(i%3) * fastLookups / 2)
		p.Fetch(key, store.Newest, i%2 == 0, func(got []byte, err error) {
			if ended.Add(1); err != nil || !bytes.Equal(got, page) {
				t.Errorf("fetch %d got %q: %v", i, got, err)
			}
		})
	}
	if err := p.Close(); err != nil || ended.Load() != store.MaxFetches {
		t.Fatalf("%d fetches have ended, and Close returned %v", ended.Load(), err)
	}
	for _, urgent := range []bool{false, true} {
		var got error
		p.fast.Store(fastLookups)
		if p.Fetch(key, store.Newest, urgent, func(_ []byte, err error) { got = err }); status.Of(got) != status.Shutdown {
			t.Errorf("a fetch after Close got %v", got)
		}
	}
}
