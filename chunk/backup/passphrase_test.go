package backup

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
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

func TestWrongPassphraseNamesBlanks(t *testing.T) {
	for _, c := range []struct{ set, given, says string }{
		{"secret", "secret \t", "remove them"},
		{"secret", "\xff\xfes\x00 \x00", "remove them"},
		{"secret ", "secret", "was set with a space at its end"},
		{"secret\t", "secret", "was set with a tab at its end"},
		{"secret", "other", "repo; you can also"},
	} {
		k := newKey()
		rec, err := newRecord(k, c.set)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := rec.open("repo", c.given); status.Of(err) != status.Permission || !strings.Contains(err.Error(), c.says) {
			t.Errorf("set as %q, given as %q: %v", c.set, c.given, err)
		}
		if got, err := rec.open("repo", c.set); got != k || err != nil {
			t.Errorf("%q does not open its own repository: %v", c.set, err)
		}
	}
}
