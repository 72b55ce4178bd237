package quote

import (
	"errors"
	"io"
	"testing"
)

func TestOnlyQuotedNewerCharactersAreEscaped(t *testing.T) {
	const text = "é\n\U0001FAE9\u1C89" // the last two are of Unicode 16
	want := `"é\n\U0001fae9\u1c89" ["a" "é\n\U0001fae9\u1c89"] ` + text + " 7 EOF"
	if got := Sprintf("%q %q %s %d %v", text, []string{"a", text}, text, 7, io.EOF); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if err := Errorf("%q %q %s %d %w", text, []string{"a", text}, text, 7, io.EOF); err.Error() != want || !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want %s", err, want)
	}
}
