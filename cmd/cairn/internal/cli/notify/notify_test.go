package notify

import "testing"

func TestBlankLinesAreNotPartOfAPassword(t *testing.T) {
	for file, want := range map[string]string{"pw": "pw", "pw\r\n": "pw", "pw\n \t\n": "pw", "pw \r\n  ": "pw ", " pw ": " pw ", "\n": "", "a\nb\n": "a\nb"} {
		if got := withoutBlankLines(file); got != want {
			t.Errorf("%q gives %q, want %q", file, got, want)
		}
	}
}
