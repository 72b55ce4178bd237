// Package checkpoint keeps the former names for the saved index pages of a store. It leaves the
// work to chunk/mount.
//
// Deprecated: Use chunk/mount.
package checkpoint

import "github.com/cairnstore/cairn/chunk/mount"

// Pages holds the index pages of one store.
//
// Deprecated: Use [mount.Pages].
type Pages = mount.Pages

// Open uses dir, which it creates if necessary, for the pages of one store.
//
// Deprecated: Use [mount.OpenPages].
func Open(dir string) (*Pages, error) { return mount.OpenPages(dir) }
