package mount

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
)

// A store's side files are seen-N, scrub-N.json and, until it is migrated, pages-N in the host's directory. They belong to
// the store whose ID is in seen-N, regardless of N. Open finds them by that ID and renames them to
// the store's position in the configuration. Files that are in the way get an unused number.
//
// Crash consistency: seen-N is renamed last and atomically, so a store never loses its record. It
// may lose its pages and its scrub position, which only costs time.

// numbering guards the names of side files, because the stores of a directory open concurrently.
// Nothing waits for a store's disk while it is held.
var numbering sync.Mutex

// sideFiles returns the paths for one number, with the record last.
func sideFiles(dir string, n int) []string {
	return []string{filepath.Join(dir, fmt.Sprintf("pages-%d", n)), filepath.Join(dir, fmt.Sprintf("scrub-%d.json", n)), filepath.Join(dir, fmt.Sprintf("seen-%d", n))}
}

// sightings reads the valid records in a directory, keyed by number.
func sightings(dir string) (map[int]sighting, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	out := map[int]sighting{}
	for _, e := range entries {
		number, ok := strings.CutPrefix(e.Name(), "seen-")
		n, err := strconv.Atoi(number)
		if !ok || err != nil || n < 1 || strconv.Itoa(n) != number {
			continue
		}
		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, fmt.Errorf("read the record of a store: %w", err)
		}
		if _, seen := newest(b); !seen.store.IsZero() {
			out[n] = seen
		}
	}
	return out, nil
}

// Recorded returns the stores that have side files in a host's directory.
func Recorded(dir string) (map[ids.StoreID]bool, error) {
	numbering.Lock()
	defer numbering.Unlock()
	all, err := sightings(dir)
	out := map[ids.StoreID]bool{}
	for _, s := range all {
		out[s.store] = true
	}
	return out, err
}

// claimSideFiles gives a store's side files their number and opens its record, whose file then keeps
// other stores from using that number.
func claimSideFiles(cfg *Config, id ids.StoreID) (*record, error) {
	numbering.Lock()
	defer numbering.Unlock()
	if err := takeSideFiles(cfg.Dir, id, cfg.Number); err != nil {
		return nil, err
	}
	return openRecord(cfg.sideFile("seen"))
}

// takeSideFiles renames a store's side files to number n. No open store may have that number or
// that ID.
func takeSideFiles(dir string, id ids.StoreID, n int) error {
	all, err := sightings(dir)
	if err != nil {
		return err
	}
	var own []int // several if an older release saw the store at several positions
	unused := n + 1
	for m, s := range all {
		if unused = max(unused, m+1); s.store == id {
			own = append(own, m)
		}
	}
	slices.SortFunc(own, func(a, b int) int { // newest first
		return cmp.Or(cmp.Compare(all[b].incarnation, all[a].incarnation), cmp.Compare(all[b].Opening, all[a].Opening))
	})
	for _, m := range own[min(1, len(own)):] {
		if err := removeSideFiles(dir, m); err != nil {
			return err
		}
	}
	if other, taken := all[n]; taken && other.store != id {
		for hasRecordFile(dir, unused) { // of a new store that is being opened
			unused++
		}
		if err := renameSideFiles(dir, n, unused); err != nil {
			return err
		}
	}
	switch {
	case len(own) == 0:
		return removeSideFiles(dir, n)
	case own[0] != n:
		return renameSideFiles(dir, own[0], n)
	}
	return nil
}

func hasRecordFile(dir string, n int) bool {
	_, err := os.Lstat(sideFiles(dir, n)[2])
	return err == nil
}

func renameSideFiles(dir string, from, to int) error {
	if err := removeSideFiles(dir, to); err != nil {
		return err
	}
	target := sideFiles(dir, to)
	for i, name := range sideFiles(dir, from) {
		if err := linux.Rename(name, target[i]); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func removeSideFiles(dir string, n int) error {
	for _, name := range sideFiles(dir, n) {
		if err := os.RemoveAll(name); err != nil {
			return err
		}
	}
	return nil
}

// removeOldIndex deletes the database in which a store of an old format kept its index.
func (c *Config) removeOldIndex() error {
	dir := c.sideFile("pages")
	if _, err := os.Lstat(dir); err != nil {
		return nil
	}
	if err := errors.Join(os.RemoveAll(filepath.Join(dir, "db")), os.RemoveAll(dir)); err != nil { // release 1.2 refuses a database without the file beside it
		return fmt.Errorf("remove the index that the store no longer needs: %w", err)
	}
	return nil
}

// Prune removes the side files and the staging area of every store for which keep returns false. keep must return true
// for open stores.
func Prune(dir string, keep func(ids.StoreID) bool) error {
	numbering.Lock()
	defer numbering.Unlock()
	all, err := sightings(dir)
	for _, n := range slices.Sorted(maps.Keys(all)) {
		if !keep(all[n].store) {
			err = errors.Join(err, removeStageFile(dir, all[n].store), removeSideFiles(dir, n))
		}
	}
	return err
}
