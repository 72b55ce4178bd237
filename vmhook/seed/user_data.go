// This file finds the mistakes for which cloud-init ignores user data.

package seed

import (
	"bytes"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/cairnstore/cairn/internal/lazy"
)

// userData returns the content of the file user-data, which must not be empty.
func userData(given []byte) []byte {
	if len(given) == 0 {
		return []byte("#cloud-config\n{}\n")
	}
	return given
}

// sameUserData ignores the line endings of text, as cloud-init does.
func sameUserData(a, b []byte) bool {
	unix := func(text []byte) []byte { return bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")) }
	return bytes.Equal(a, b) || utf8.Valid(a) && bytes.Equal(unix(a), unix(b))
}

// otherFormats are the beginnings by which cloud-init recognises the formats other than cloud-config.
var otherFormats = []string{"\x1f\x8b", "#!", "#include", "#part-handler", "#cloud-boothook", "#cloud-config-archive", "#cloud-config-jsonp", "## template: jinja"}

// oddSpace matches a space other than ASCII's where YAML needs one. Web pages put them there.
var oddSpace = lazy.Regexp(`^ *(- +)*(-|[\w-]+:)?[\x{a0}\x{2000}-\x{200b}\x{202f}\x{3000}]`)

// UserDataProblem says why cloud-init would ignore all or part of the user data, or returns "".
func UserDataProblem(data []byte) string {
	head := data[:min(len(data), 4096)]
	begins := func(prefix string) bool {
		text := bytes.TrimSpace(data)
		return len(text) >= len(prefix) && bytes.EqualFold(text[:len(prefix)], []byte(prefix))
	}
	switch {
	case len(data) == 0 || slices.ContainsFunc(otherFormats, begins) || bytes.Contains(bytes.ToLower(head), []byte("mime-version:")):
		return ""
	case !begins("#cloud-config"):
		first, _, _ := bytes.Cut(bytes.TrimSpace(head), []byte("\n"))
		return fmt.Sprintf("it does not begin with #cloud-config or #!, but with %.40q", first)
	}
	number := 0
	for line := range bytes.Lines(data) {
		if number++; oddSpace().Match(line) {
			return fmt.Sprintf("line %d has a no-break space or another special space: replace it with an ordinary one", number)
		}
	}
	var top any
	if err := decodeYAML(data, &top); err != nil {
		return err.Error()
	}
	switch top.(type) {
	case nil, map[string]any, map[any]any:
		return ""
	}
	return "it is not a YAML mapping: write lines such as `hostname: web`"
}
