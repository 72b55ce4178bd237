package admin

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestMetaBackupExplainsThatItNeedsAFile(t *testing.T) {
	const to = "s3://bucket/cairn.meta"
	if err := (MetaNodeService{}).Backup(t.Context(), to, to, nil); err == nil || !strings.Contains(err.Error(), "cairn protect") {
		t.Error(err)
	}
}

// The rename would replace the node itself, also that of /dev/null.
func TestMetaBackupRefusesASpecialFile(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := (MetaNodeService{}).Backup(t.Context(), fifo, fifo, nil); err == nil || !strings.Contains(err.Error(), "- for standard output") {
		t.Error(err)
	}
}
