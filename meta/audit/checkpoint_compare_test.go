package audit

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"time"
)

// forge builds a log with a valid hash chain.
func forge(who ...string) (file []byte, sums []string) {
	before := ""
	for _, w := range who {
		line := fmt.Appendf(nil, `{"time":"2026-01-02T03:04:05Z","who":%q,"before":%q}`, w, before)
		before = hash(line)
		file, sums = append(append(file, line...), '\n'), append(sums, before)
	}
	return file, sums
}

// A log with a valid chain is compared with the cluster's checkpoints. A rewritten or truncated log
// does not match them, while lines that were rotated away are ignored.
func TestCompareDetectsRewrittenAndTruncatedLogs(t *testing.T) {
	file, sums := forge("ann", "bob", "cem", "dee", "eve")
	written := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	at := func(i int) Note {
		return Note{Of: "host-1", Sha256: sums[i], Time: written.Add(time.Duration(i-2) * time.Hour)}
	}
	notes := []Note{at(0), {Of: "host-2", Sha256: "another"}, at(2), at(4)}
	lines := bytes.SplitAfter(file, []byte("\n"))
	anew, _ := forge("ann", "bob", "nobody", "dee", "eve")
	for name, x := range map[string]struct {
		files []io.Reader
		found int
		gone  int
	}{
		"whole":              {[]io.Reader{bytes.NewReader(file)}, 3, 0},
		"in two files":       {[]io.Reader{bytes.NewReader(bytes.Join(lines[:2], nil)), bytes.NewReader(bytes.Join(lines[2:], nil))}, 3, 0},
		"the later one only": {[]io.Reader{bytes.NewReader(bytes.Join(lines[2:], nil))}, 2, 0},
		"cut off":            {[]io.Reader{bytes.NewReader(bytes.Join(lines[:4], nil))}, 2, 1},
		"written anew":       {[]io.Reader{bytes.NewReader(anew)}, 1, 2},
	} {
		if _, _, _, err := check(bytes.NewReader(anew)); err != nil {
			t.Fatalf("the forgery does not fit itself: %v", err)
		}
		c, err := Compare(notes, x.files...)
		if err != nil || c.Of != "host-1" || c.Found != x.found || len(c.Gone) != x.gone {
			t.Errorf("%s: %+v, %v", name, c, err)
		}
	}
	for _, strange := range []bool{false, true} { // not before another checkpoint was due
		if c, err := Compare(notes, bytes.NewReader(lines[1])); err != nil || c.Of != "" || c.Found+len(c.Gone) != 0 || c.Strange != strange {
			t.Errorf("a file of which nothing was noted: %+v, %v", c, err)
		}
		notes = append(notes, Note{Of: "host-1", Time: written.Add(noteEvery + time.Second)})
	}
}
