package copier

import (
	"errors"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

type writes map[int64]string

type writerFunc func(p []byte, off int64) error

func (w writerFunc) WriteAt(p []byte, off int64) (int, error) { return len(p), w(p, off) }

// The clock of the bubble counts the round trips.
func TestSparseWritesItsRunsInOneRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start, full := time.Now(), errors.New("full")
		_, err := Sparse{writerFunc(func(_ []byte, off int64) error {
			time.Sleep(time.Second)
			return map[int64]error{2: full}[off]
		}), 1, true}.WriteAt([]byte("a\x00b\x00c"), 0)
		if trips := time.Since(start) / time.Second; trips != 1 || err != full {
			t.Errorf("%d round trips, %v", trips, err)
		}
	})
}

func TestSparseWritesRunsOfData(t *testing.T) {
	for text, want := range map[string]writes{
		"": {}, ".....": {}, "a..bc": {10: "a..bc"}, "....a": {14: "a"}, "ab...c...": {10: "ab", 14: ".c"},
	} {
		var mu sync.Mutex
		got := writes{}
		n, err := Sparse{writerFunc(func(p []byte, off int64) error {
			mu.Lock()
			defer mu.Unlock()
			got[off] = strings.ReplaceAll(string(p), "\x00", ".")
			return nil
		}), 2, true}.WriteAt([]byte(strings.ReplaceAll(text, ".", "\x00")), 10)
		if n != len(text) || err != nil || !maps.Equal(got, want) {
			t.Errorf("%q: %v, %d, %v", text, got, n, err)
		}
	}
}
