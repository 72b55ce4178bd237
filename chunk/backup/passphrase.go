// This file makes a passphrase independent of how a keyboard or an editor has encoded it.

package backup

import (
	"slices"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/unicode/norm"
)

// decodePassphrase converts a line of UTF-16 with a byte-order mark to UTF-8. It returns anything
// else unchanged.
func decodePassphrase(given string) string {
	whole := given[:len(given)&^1] // the caller may have trimmed half of a line ending
	line, err := unicode.UTF16(unicode.LittleEndian, unicode.ExpectBOM).NewDecoder().String(whole)
	if err != nil || whole == "" {
		return given
	}
	return strings.TrimRight(line, "\r\n")
}

// PassphraseLength returns the number of characters of a passphrase.
func PassphraseLength(given string) int {
	return len([]rune(norm.NFC.String(decodePassphrase(given))))
}

// passphraseForms returns the forms in which a passphrase may have been set: with composed or
// decomposed letters or, by an earlier release, as undecoded bytes.
func passphraseForms(given string) (forms []string) {
	line := decodePassphrase(given)
	for _, form := range []string{line, norm.NFC.String(line), norm.NFD.String(line), given} {
		if !slices.Contains(forms, form) {
			forms = append(forms, form)
		}
	}
	return forms
}
