package backup

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestPassphraseOpensInAnyEncoding(t *testing.T) {
	files := []string{"\u00f6l", "\ufeffo\u0308l\r\n", "\xff\xfe\xf6\x00l\x00\r\x00\n\x00", "\xfe\xff\x00\xf6\x00l\x00\n"}
	for _, file := range files {
		k := newKey()
		rec, err := newRecord(k, PassphraseIn([]byte(file)).Text)
		if err != nil {
			t.Fatal(err)
		}
		for _, given := range files {
			if got, err := rec.open("repo", PassphraseIn([]byte(given))); got != k || err != nil {
				t.Errorf("set as %q, given as %q: %v", file, given, err)
			}
		}
	}
	if got := PassphraseIn([]byte("\ufeffplain\r\n")).forms(); !slices.Equal(got, []string{"plain"}) {
		t.Errorf("ASCII is tried as %q", got)
	}
}

// Release 978e5665 has written the record "undecoded", and 1.2.0 the others.
func TestPassphrasesOfEarlierReleasesOpen(t *testing.T) {
	for _, name := range []string{"canonical", "not-normalized", "decomposed", "undecoded", "json-utf16", "json-latin1"} {
		raw, rawErr := os.ReadFile("testdata/passphrases/" + name + ".json")
		saved, savedErr := os.ReadFile("testdata/passphrases/" + name + ".txt")
		rec, err := decodeRecord(name, raw)
		if err = cmp.Or(rawErr, savedErr, err); err == nil {
			_, err = rec.open(name, PassphraseIn(saved))
		}
		if err != nil {
			t.Error(err)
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
		if _, err := rec.open("repo", PassphraseIn([]byte(c.given))); status.Of(err) != status.Permission || !strings.Contains(err.Error(), c.says) {
			t.Errorf("set as %q, given as %q: %v", c.set, c.given, err)
		}
		if got, err := rec.open("repo", &Passphrase{Text: c.set}); got != k || err != nil {
			t.Errorf("%q does not open its own repository: %v", c.set, err)
		}
	}
}

// Release 1.2.0 removed line endings from the bytes of a file, and then half a character, before it decoded UTF-16.
func TestPassphraseOfTrimmedUTF16Opens(t *testing.T) {
	for file, set := range map[string]string{
		"\xff\xfea\x00b\x00\n":       "ab", // a tool has appended one byte
		"\xfe\xff\x00a\x00b\x01\x0d": "ab", // the last letter ends like a line
	} {
		k := newKey()
		rec, err := newRecord(k, set)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := rec.open("repo", PassphraseIn([]byte(file))); got != k || err != nil {
			t.Errorf("%q: %v", file, err)
		}
	}
}

// `repo encrypt` is repeated on an encrypted repository to finish an interrupted conversion.
func TestConversionAcceptsAnEarlierFormOfThePassphrase(t *testing.T) {
	b, err := OpenDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	raw, rawErr := os.ReadFile("testdata/passphrases/undecoded.json")
	saved, savedErr := os.ReadFile("testdata/passphrases/undecoded.txt")
	rec, err := decodeRecord("undecoded", raw)
	if err = cmp.Or(rawErr, savedErr, err); err == nil {
		err = rec.put(t.Context(), b, formatName)
	}
	if err == nil {
		_, err = Convert(t.Context(), b, PassphraseIn(saved))
	}
	if err != nil {
		t.Fatal(err)
	}
}
