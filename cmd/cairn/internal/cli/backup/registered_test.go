package backup

import (
	"context"
	"strings"
	"testing"
)

func TestConfirmPhrase(t *testing.T) {
	const phrase = "111111-222222-333333"
	for _, c := range []struct {
		typed []string
		ok    bool
		hint  string // in the last question
	}{
		{[]string{phrase}, true, phrase},
		{[]string{"111111 222222333333"}, true, phrase},
		{[]string{"111111-222223-333333", phrase}, true, "Group 2"},
		{[]string{"", "111111-222222", phrase + "4"}, false, "Group 3"},
	} {
		asked, last := 0, ""
		err := confirmPhrase(t.Context(), phrase, func(_ context.Context, question string) (string, error) {
			asked, last = asked+1, question
			return c.typed[asked-1], nil
		})
		if (err == nil) != c.ok || asked != len(c.typed) || !strings.Contains(last, c.hint) {
			t.Errorf("%q: %v after %d questions, the last being %q", c.typed, err, asked, last)
		}
	}
}
