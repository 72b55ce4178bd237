package backupops

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

func TestDecryptedCopyIsOnNoDisk(t *testing.T) {
	ctx, file, tmp := t.Context(), filepath.Join(t.TempDir(), "sealed"), t.TempDir()
	dir, err := backup.OpenDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	repo, err := backup.Init(ctx, dir, backup.InitOptions{Passphrase: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	var sealed bytes.Buffer
	err = writeMetaBackup(ctx, &sealed, repo, func(w io.Writer) error { _, err := io.WriteString(w, "plain"); return err })
	if err := errors.Join(err, os.WriteFile(file, sealed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", tmp)
	err = admin.Decrypted(ctx, &backup.Passphrase{Text: "secret"}, file, file, func(file string) error {
		if left, err := os.ReadDir(tmp); err != nil || len(left) > 0 {
			t.Errorf("a kill would leave %v (%v)", left, err)
		}
		got, err := os.ReadFile(file)
		if string(got) != "plain" {
			t.Errorf("the copy has %q", got)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
