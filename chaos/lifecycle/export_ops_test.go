package lifecycle

import (
	"path/filepath"
	"testing"
)

func TestOnlyAPrefixOfTheWritesIsAnInstant(t *testing.T) {
	first, second, third := write{0, 1, 1}, write{secondWindow, 1, 2}, write{0, 1, 3}
	for _, c := range []struct {
		has []write
		ok  bool
	}{{nil, true}, {[]write{first}, true}, {[]write{third, second}, true}, {[]write{second}, false}, {[]write{third}, false}} {
		file := filepath.Join(t.TempDir(), "export.raw")
		if err := writeImage(file, chunkBytes, c.has); err != nil {
			t.Fatal(err)
		}
		read := func(want image) error { return readFile(file, want, "it") }
		if err := checkInstant(image{chunkBytes, contents{}}, []write{first, second, third}, "it", read); (err == nil) != c.ok {
			t.Errorf("%v: %v", c.has, err)
		}
	}
}
