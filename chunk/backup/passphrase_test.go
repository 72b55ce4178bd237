package backup

import (
	"slices"
	"testing"
)

func TestPassphraseOpensInAnyEncoding(t *testing.T) {
	forms := []string{"\u00f6l", "o\u0308l", "\xff\xfe\xf6\x00l\x00\r\x00\n\x00", "\xfe\xff\x00\xf6\x00l\x00\r\x00"}
	for i, set := range forms {
		k := newKey()
		rec, err := newRecord(k, set)
		if err != nil {
			t.Fatal(err)
		}
		given := forms[(i+1)%len(forms)]
		if got, err := rec.open("repo", given); got != k || err != nil {
			t.Errorf("set as %q, given as %q: %v", set, given, err)
		}
		if !slices.Contains(passphraseForms(set), set) {
			t.Errorf("%q no longer opens a repository of an earlier release", set)
		}
	}
	for _, plain := range []string{"x", "odd", "even", "a\x00\x80\xff"} {
		if got := passphraseForms(plain); !slices.Equal(got, []string{plain}) {
			t.Errorf("%q is tried as %q", plain, got)
		}
	}
}
