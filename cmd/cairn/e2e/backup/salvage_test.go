package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestBackupWithAFlippedBitIsSalvaged(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1")
	nas, image, data := n.Beside("nas"), n.Beside("source"), make([]byte, 2<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	n.Must(os.WriteFile(image, data, 0o600))
	n.OK("volume", "import", "db", image)
	n.OK("repo", "add", "nas", nas, "--hosts", "all", "--no-encrypt")
	backUp(n, "db", "nas")
	packs, err := filepath.Glob(nas + "/data/*-*/*")
	if err != nil || len(packs) != 1 {
		t.Fatalf("packs: %v, %v", packs, err)
	}
	n.OK("backup", "restore", "nas", "db", "copy")
	if b := backUp(n, "copy", "nas"); b.Written != 0 {
		t.Errorf("the first backup of a restored volume wrote %d bytes", b.Written)
	}
	pack, err := os.ReadFile(packs[0])
	pack[100<<10] ^= 1
	n.Must(errors.Join(err, os.WriteFile(packs[0], pack, 0o600)))

	n.Fails("add --salvage", "backup", "restore", "nas", "db", "rest")
	left := slices.Concat(data[:64<<10], make([]byte, 64<<10), data[128<<10:])
	for i, repo := range []string{"nas", nas} {
		rest := fmt.Sprint("rest", i)
		n.Fails("64 KiB in 1 lost range", "backup", "restore", repo, "db", rest, "--salvage")
		n.Fails("with losses", "backup", "restore", repo, "db", rest, "--if-not-exists")
		n.Fails("64 KiB in 1 lost range", "backup", "export", repo, "db", n.Beside(rest), "--salvage")
		if exported, err := os.ReadFile(n.Beside(rest)); err != nil || !bytes.Equal(exported, left) || !bytes.Equal(n.Image(rest), left) {
			t.Errorf("other data was salvaged from %s: %v", repo, err)
		}
	}
	if !bytes.Equal(backupImage(n, "nas", backUp(n, "copy", "nas").Name()), data) {
		t.Error("the next backup holds other data")
	}
}
