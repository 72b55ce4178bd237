package vault

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
)

func TestDeprecatedUsable(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	if err := NewFile(file); err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	got := New([]Key{{Name: "good", File: file}, {Name: "lost", File: file + "2"}}).Usable(slog.New(slog.NewTextHandler(&log, nil)))
	if len(got) != 1 || got["good"] == "" || !strings.Contains(log.String(), "key=lost") {
		t.Fatalf("got %v, and the log %q", got, &log)
	}
}
