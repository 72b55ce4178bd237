package copier

import (
	"maps"
	"strings"
	"testing"
)

type writes map[int64]string

func (w writes) WriteAt(p []byte, off int64) (int, error) {
	w[off] = strings.ReplaceAll(string(p), "\x00", ".")
	return len(p), nil
}

func TestSparseWritesRunsOfData(t *testing.T) {
	for text, want := range map[string]writes{
		"": {}, ".....": {}, "a..bc": {10: "a..bc"}, "....a": {14: "a"}, "ab...c...": {10: "ab", 14: ".c"},
	} {
		got := writes{}
		n, err := Sparse{got, 2}.WriteAt([]byte(strings.ReplaceAll(text, ".", "\x00")), 10)
		if n != len(text) || err != nil || !maps.Equal(got, want) {
			t.Errorf("%q: %v, %d, %v", text, got, n, err)
		}
	}
}
