package mount

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

// Side files follow their store to its position. A directory is described by one word per number
// from 1: the store's letter and its opening, or a dash.
func TestSideFilesFollowTheirStore(t *testing.T) {
	for _, c := range []struct {
		name, before string
		store        byte
		position     int
		after        string
	}{
		{"in place", "a1 b1", 'a', 1, "a1 b1"},
		{"swapped", "a1 b1", 'b', 1, "b1 - a1"},
		{"the second of a swap", "b1 - a1", 'a', 2, "b1 a1"},
		{"a new store in front", "a1", 'c', 1, "- a1"},
		{"an older program left two records", "b1 b2", 'b', 1, "b2"},
		{"the newer of them is in place", "b2 b1", 'b', 1, "b2"},
	} {
		dir := t.TempDir()
		for i, word := range strings.Fields(c.before) {
			if word == "-" {
				continue
			}
			files := sideFiles(dir, i+1)
			r, err := openRecord(files[2])
			must(t, err)
			must(t, errors.Join(r.save(sighting{store: ids.StoreID{word[0]}, Opening: uint32(word[1] - '0')}, false), r.close(),
				os.Mkdir(files[0], 0o700), os.WriteFile(filepath.Join(files[0], word), nil, 0o600), os.WriteFile(files[1], []byte(word), 0o600)))
		}
		must(t, takeSideFiles(dir, ids.StoreID{c.store}, c.position))
		all, err := sightings(dir)
		must(t, err)
		words := strings.Fields("- - - -")
		for n, s := range all {
			words[n-1] = fmt.Sprintf("%c%d", s.store[0], s.Opening)
			files := sideFiles(dir, n)
			scrub, err := os.ReadFile(files[1])
			if _, perr := os.Stat(filepath.Join(files[0], words[n-1])); err != nil || perr != nil || string(scrub) != words[n-1] {
				t.Errorf("%s: the pages or the scrub of %s are another store's: %v, %v", c.name, words[n-1], err, perr)
			}
		}
		if got := strings.TrimRight(strings.Join(words, " "), " -"); got != c.after {
			t.Errorf("%s: %q, want %q", c.name, got, c.after)
		}
	}
}

// Files that are in the way do not move to the number of a new store that is still being opened.
func TestSideFilesSpareAStoreThatIsOpening(t *testing.T) {
	dir := t.TempDir()
	old, err := claimSideFiles(&Config{Dir: dir, Number: 1}, ids.StoreID{'a'})
	must(t, err)
	must(t, errors.Join(old.save(sighting{store: ids.StoreID{'a'}}, false), old.close()))
	opening, err := claimSideFiles(&Config{Dir: dir, Number: 2}, ids.StoreID{'b'})
	must(t, err)
	must(t, takeSideFiles(dir, ids.StoreID{'c'}, 1))
	must(t, errors.Join(opening.save(sighting{store: ids.StoreID{'b'}}, false), opening.close()))
	if all, err := sightings(dir); err != nil || all[2].store[0] != 'b' || all[3].store[0] != 'a' {
		t.Errorf("the records are %v: %v", all, err)
	}
}
