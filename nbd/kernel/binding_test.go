package kernel

import (
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

func TestRecordBelongsToOneDevice(t *testing.T) {
	saved, path := record{"uri", "7", ids.Binding{Volume: 1}}, recordPath(filepath.Join(t.TempDir(), "new"), 0)
	if err := saved.save(path); err != nil {
		t.Fatal(err)
	}
	for r, want := range map[record]bool{{URI: "uri", Owner: "7"}: true, {URI: "uri", Owner: "8"}: false, {URI: "other", Owner: "7"}: false} {
		if r.load(path); r.Binding.Known() != want {
			t.Errorf("loaded %+v", r)
		}
	}
}
