package local

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/proto/status"
)

// Parts that are missing in a cluster's directory are reported, and not created again.
func TestUpReplacesNoMissingPart(t *testing.T) {
	dir := t.TempDir()
	upFor(t, dir, func(context.Context, *admin.Session) {})
	store := filepath.Join(dir, "host-2", "store-1")
	if err := os.RemoveAll(filepath.Dir(store)); err != nil {
		t.Fatal(err)
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		w, err := clusterops.Cluster(s).Status(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(strings.Join(w.Problems, "\n"), "disk "+store+" on host host-2 is not in use") {
			t.Errorf("status says %q", w.Problems)
		}
		if _, err := os.Stat(store); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the missing store was created again: %v", err)
		}
		if _, err := clusterops.Stores(s).Format(ctx, clusterops.FormatStore{Host: "host-2", Path: store}); err != nil {
			t.Error(err)
		}
	})
	if err := errors.Join(os.RemoveAll(filepath.Join(dir, "meta-1")), os.RemoveAll(filepath.Join(dir, "identity"))); err != nil {
		t.Fatal(err)
	}
	err := Up(t.Context(), dir, Options{Hosts: 2, Metas: 1, Stores: 1, Say: t.Logf})
	if status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), "hosts but no metadata") {
		t.Errorf("without its metadata: %v", err)
	}
}
