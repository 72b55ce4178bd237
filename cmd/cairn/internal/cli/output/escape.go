// This file keeps terminal controls out of the output. Tags, messages of guests and much other text come
// from people whom the reader need not trust.

package output

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"unicode"
)

func isControl(r rune) bool { return unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r) }

// Escape writes control characters other than newlines and tabs as \uXXXX, and replaces bytes that are not
// UTF-8. It does not change the value of a JSON text.
func Escape(text string) string {
	var b strings.Builder
	for _, r := range text {
		if r != '\n' && r != '\t' && isControl(r) {
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// Printf is fmt.Printf with Escape.
func Printf(format string, args ...any) { fmt.Print(Escape(fmt.Sprintf(format, args...))) }

// JSONLine prints v as one line of JSON.
func JSONLine(v any) error { return printJSON(json.Marshal(v)) }

func printJSON(text []byte, err error) error {
	if err == nil {
		_, err = fmt.Fprintln(os.Stdout, Escape(string(text)))
	}
	return err
}
