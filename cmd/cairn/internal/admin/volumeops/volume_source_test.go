package volumeops

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/image"
)

func TestSourceRecordTellsSourcesApart(t *testing.T) {
	seen := map[string]bool{}
	check := func(path string) {
		t.Helper()
		detail, err := sourceDetail(image.Source{Path: path})
		record := sourceRecord(path, detail, nil)[sourceTag]
		if err != nil || record == "" || seen[record] || strings.Contains(record, "secret") || len(sourceTag+record) > 256 {
			t.Errorf("%s: %q, %v", path, record, err)
		}
		seen[record] = true
	}
	check("https://me:secret@example.net/secret/disk?key=secret&id=1")
	check("https://me:secret@example.net/secret/disk?key=secret&id=2")
	file := filepath.Join(t.TempDir(), strings.Repeat("é", 120))
	if err := os.WriteFile(file, []byte("data"), 0o600); err != nil {
		t.Fatal(err)
	}
	check(file)
	if err := os.Chtimes(file, time.Time{}, time.Unix(1e9, 0)); err != nil {
		t.Fatal(err)
	}
	check(file)
}
