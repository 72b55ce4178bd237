// This file opens Pages only for a store that may need them, and removes them once it does not.

package mount

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/chunk/store"
)

// openPages returns nil for a store of format 6 that has no pages left.
func (s *Store) openPages(label store.Label) (store.Pages, error) {
	dir := s.cfg.sideFile("pages")
	if _, err := os.Stat(filepath.Join(dir, ownerFile)); err != nil && label.OwnIndex {
		return nil, nil
	}
	p, err := OpenPages(dir)
	if err != nil {
		return nil, err
	}
	s.pages.Store(p)
	return p, nil
}

func (s *Store) closePages() error {
	if p := s.pages.Swap(nil); p != nil {
		return p.Close()
	}
	return nil
}

// removeUnusedPages deletes the database before ownerFile, so that the next Open repeats a removal that was interrupted.
func (s *Store) removeUnusedPages() error {
	p := s.pages.Load()
	if p == nil || s.UsesPages() {
		return nil
	}
	if err := errors.Join(s.closePages(), os.RemoveAll(p.options().Dir), os.RemoveAll(p.dir)); err != nil {
		return fmt.Errorf("remove the index pages that the store no longer needs: %w", err)
	}
	return nil
}
