package retry

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestNotesAreListedWhileTheyMatter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := NewSet(slog.New(slog.DiscardHandler)), errors.New("broken")
		want := func(after time.Duration, listed string) {
			t.Helper()
			time.Sleep(after)
			var kinds []string
			for _, f := range s.Failures() {
				kinds = append(kinds, f.Kind)
			}
			if fmt.Sprint(kinds) != listed {
				t.Errorf("listed: %v, want %s", kinds, listed)
			}
		}
		s.Note(Work{Kind: "abandoned"}, err)
		s.Note(Work{Kind: "passing"}, err)
		s.Remember(Work{Kind: "repaired"}, err)
		want(failingAfter/2, "[repaired]")
		s.Note(Work{Kind: "passing"}, err)
		want(failingAfter/2, "[abandoned passing repaired]")
		s.Note(Work{Kind: "passing"}, nil)
		want(0, "[abandoned repaired]")
		want(failingUntil, "[repaired]")
		want(remembered, "[]")
	})
}
