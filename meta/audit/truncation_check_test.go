package audit

import (
	"os"
	"testing"
	"time"
)

// A line is lost if the file was truncated or emptied, but not if it was rotated away.
func TestLostDetectsTruncationButNotRotation(t *testing.T) {
	l := newTestLog(t, Settings{Retention: time.Hour})
	path := l.cfg.Path
	lost := func(what, sum string, at time.Time, want bool) {
		t.Helper()
		if got, err := l.Lost(sum, at); got != want || err != nil {
			t.Errorf("%s: lost %v, %v", what, got, err)
		}
	}
	add := func() (end string, whole []byte) {
		t.Helper()
		l.Add(Entry{Who: "ann", Ask: "Do create_volume", Outcome: "done"})
		whole, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return l.End(), whole
	}
	first, one := add()
	second, _ := add()
	at := l.cfg.now()
	lost("the last line", second, at, false)
	if err := os.WriteFile(path, one, 0o600); err != nil {
		t.Fatal(err)
	}
	add() // the log continues after the truncation
	lost("the line before the cut", first, at, false)
	lost("what was cut off", second, at, true)
	for range 3 {
		l.pass(10 * time.Minute)
		add()
	}
	lost("a line of an older file", first, at, false)
	if err := os.Remove(path + ".3"); err != nil {
		t.Fatal(err)
	}
	lost("a line of a file that somebody removed", first, at, true)
	l.pass(55 * time.Minute)
	add()
	lost("a line of a file that has expired", first, at, false)
	last := l.End()
	lost("the last of many", last, l.cfg.now(), false)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	lost("the last of an emptied file", last, l.cfg.now(), true)
}
