package audit

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
)

func TestRecentReturnsTheLatestMatchesOfAllChains(t *testing.T) {
	l, err := Open(filepath.Join(t.TempDir(), File), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	for i := range 6 {
		l.Add(Entry{Who: []string{"ann", "bob"}[i%2], Ask: "change", Of: fmt.Sprint(i), Outcome: Done})
	}
	l.RecordStranger(Entry{Ask: "connect", Of: "stranger", Outcome: "refused"})
	for who, want := range map[string][]string{"ann": {"4", "2"}, "": {"stranger"}, "eve": nil} {
		entries, err := l.Recent(2, func(e Entry) bool { return e.Who == who && e.Of != "" })
		var got []string
		for _, e := range entries {
			got = append(got, e.Of)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("the entries of %q: %v, %v", who, got, err)
		}
	}
}
