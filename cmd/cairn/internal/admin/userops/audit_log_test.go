package userops

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/proto/status"
)

// A log is compared together with its rotated predecessor, and missing checkpoints are reported.
func TestCompareAuditFindsMissingCheckpoints(t *testing.T) {
	file := filepath.Join(t.TempDir(), "audit.log")
	l, err := audit.Open(audit.Config{Path: file, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	var noted []audit.Note
	for _, who := range []string{"ann", "bob", "cem"} {
		l.Add(audit.Entry{Who: who})
		noted = append(noted, audit.Note{Of: "host-1", Sha256: l.End(), Time: time.Now()})
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.SplitAfter(string(b), "\n")
	put := func(older, newer string) {
		t.Helper()
		if err := errors.Join(os.WriteFile(file+".1", []byte(older), 0o600), os.WriteFile(file, []byte(newer), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	put(lines[0]+lines[1], lines[2])
	for _, name := range []string{file, file + ".1"} {
		if found, err := CompareAudit(name, noted); err != nil || !strings.Contains(found, "log of host-1 and matches all checkpoints (3 lines)") {
			t.Errorf("%s: %q, %v", name, found, err)
		}
	}
	if found, err := CompareAudit(file+".refused", noted); err != nil || !strings.Contains(found, "records no checkpoints") {
		t.Errorf("of strangers: %q, %v", found, err)
	}
	put(lines[0], lines[1])
	if _, err := CompareAudit(file, noted); !errors.Is(err, status.Corrupt) || !strings.Contains(err.Error(), "1 line of host-1") {
		t.Errorf("its last line is gone: %v", err)
	}
}
