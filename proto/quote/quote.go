// Package quote formats text like package fmt, but with the same result in every version of Go.
//
// The verb %q escapes the characters that Go's version of Unicode lacks, and new versions lack fewer. Events and
// refusals are part of the metadata, which must be equal on all nodes, so here %q knows only Unicode 15, as release 1.2.0 does.
package quote

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/rangetable"
)

// Sprintf is fmt.Sprintf for the metadata.
func Sprintf(format string, args ...any) string {
	if slices.ContainsFunc(args, hasNewer) {
		return fmt.Sprintf(format, pin(args)...)
	}
	return fmt.Sprintf(format, args...)
}

// Errorf is fmt.Errorf for the metadata.
func Errorf(format string, args ...any) error {
	if slices.ContainsFunc(args, hasNewer) {
		return fmt.Errorf(format, pin(args)...)
	}
	return fmt.Errorf(format, args...)
}

var unicode15 = rangetable.Assigned("15.0.0")

func isNewer(r rune) bool { return r > unicode.MaxASCII && !unicode.Is(unicode15, r) }

func hasNewer(arg any) bool {
	switch arg := arg.(type) {
	case string:
		return strings.ContainsFunc(arg, isNewer)
	case []string:
		return slices.ContainsFunc(arg, func(s string) bool { return hasNewer(s) })
	}
	return false
}

func pin(args []any) []any {
	args = slices.Clone(args)
	for i, arg := range args {
		if hasNewer(arg) {
			args[i] = pinned{arg}
		}
	}
	return args
}

// pinned is an argument that has characters which are newer than Unicode 15.
type pinned struct{ arg any }

// Format implements fmt.Formatter.
func (p pinned) Format(f fmt.State, verb rune) {
	for _, r := range fmt.Sprintf(fmt.FormatString(f, verb), p.arg) {
		text := string(r)
		if verb == 'q' && isNewer(r) {
			text = strings.Trim(strconv.QuoteRuneToASCII(r), "'")
		}
		_, _ = fmt.Fprint(f, text) // f is a buffer
	}
}
