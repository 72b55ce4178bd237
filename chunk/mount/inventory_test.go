package mount

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/store"
)

// The inventory and the beginning of its first store, as version 1 of both wrote them.
func TestStoredIdentitiesAreRead(t *testing.T) {
	v, err := LoadInventory("testdata", nil)
	must(t, err)
	packed, err := os.ReadFile("testdata/label.gz")
	must(t, err)
	r, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	head, err := io.ReadAll(r)
	must(t, err)
	l, err := store.DecodeLabel(head)
	must(t, err)
	if l.Cluster != "garage" || l.ClusterUUID == "" || l.ClusterUUID != v.ClusterUUID || l.ID.String() != v.Get("/srv/a").Store {
		t.Errorf("the store is %+v, and the inventory %+v", l, v)
	}
}

// A place where a store was stays one under another name.
func TestAUsedPathIsKnownThroughLinks(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink(dir, filepath.Join(dir, "alias")))
	v, err := LoadInventory(filepath.Join(dir, "host"), nil)
	must(t, err)
	v.Set(filepath.Join(dir, "store"), Entry{Store: "0123456789"})
	if err := v.Check("h", "c", filepath.Join(dir, "alias", "store"), Disk{Content: NoFile}); err == nil || !strings.Contains(err.Error(), "store 01234567 is not there") {
		t.Errorf("the old path through a link: %v", err)
	}
	must(t, v.Check("h", "c", filepath.Join(dir, "alias", "new"), Disk{Content: NoFile}))
}
