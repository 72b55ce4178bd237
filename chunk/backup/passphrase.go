// This file turns what a user has typed or saved into the bytes from which a key is derived.

package backup

import (
	"bytes"
	"cmp"
	"io"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/cairnstore/cairn/internal/text"
)

// PassphraseIn returns the passphrase in the contents of a file or an environment variable.
func PassphraseIn(saved []byte) *Passphrase {
	line, _ := io.ReadAll(text.Reader(bytes.NewReader(saved))) // neither fails
	return &Passphrase{Text: strings.TrimRight(string(line), "\r\n"), Saved: saved}
}

// canonical returns the form from which new keys are derived: with composed letters, as keyboards type them.
func canonical(passphrase string) string { return norm.NFC.String(passphrase) }

// PassphraseLength returns the number of characters of a passphrase.
func PassphraseLength(passphrase string) int { return len([]rune(canonical(passphrase))) }

// forms returns the canonical form, and then those from which releases up to 1.2.0 have derived the keys
// of existing repositories. Their fixtures are in passphrase_test.go. For ASCII in UTF-8 they are all equal.
func (p *Passphrase) forms() (forms []string) {
	undecoded := cmp.Or(strings.TrimRight(strings.TrimPrefix(string(p.Saved), "\ufeff"), "\r\n"), p.Text)
	trimmed := p.Text
	if undecoded != p.Text { // UTF-16
		trimmed = PassphraseIn([]byte(undecoded[:len(undecoded)&^1])).Text
	}
	for _, form := range []string{
		canonical(p.Text),
		p.Text,                    // not normalized
		norm.NFD.String(p.Text),   // the same, if it was set with decomposed letters and is now typed
		trimmed,                   // a file in UTF-16 that lost its last bytes before it was decoded
		undecoded,                 // a file in UTF-16
		string([]rune(undecoded)), // through the JSON of `repo add`, which replaced each byte that is not UTF-8
	} {
		if !slices.Contains(forms, form) {
			forms = append(forms, form)
		}
	}
	return forms
}
