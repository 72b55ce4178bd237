package machine

import (
	"slices"
	"strings"
	"testing"
)

func TestTextKeepsAGuestFromTheTerminal(t *testing.T) {
	for _, c := range []struct{ said, log, screen string }{
		{"a\u009b2Jb\u009d0;t\u009c", "a2Jb0;t", "a2Jb0;t"},
		{"\x9b2J\xc2\x00\x9b", "\ufffd2J\ufffd\ufffd", "\ufffd2J\ufffd\ufffd"},
		{"a\x1b]52;c;eA==\ab\x1bP+q\x1b\\c", "abc", "ab\x1b\\c"},
		{"\x1b\x00]0;title\ax\x1b]never ends\ny", "x\ny", "x\ny"},
		{"\x1b[1;31mred\x1b[21t\x1b%@\x1b(B\b\u202eÛ€", "redÛ€", "\x1b[1;31mred\x1b(B\bÛ€"},
		{"\x1b[" + strings.Repeat("1;", maxSequence) + "mx", "x", "x"},
	} {
		for screen, want := range map[bool]string{false: c.log, true: c.screen} {
			for part := 1; part <= len(c.said); part *= 2 {
				var out strings.Builder
				text := &Text{To: &out, Screen: screen}
				for p := range slices.Chunk([]byte(c.said), part) {
					if _, err := text.Write(p); err != nil {
						t.Fatal(err)
					}
				}
				if out.String() != want {
					t.Errorf("%q in parts of %d, screen %v: %q, want %q", c.said, part, screen, out.String(), want)
				}
			}
		}
	}
}
