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

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A registered repository of format 3 takes backups until it is upgraded. Then one bit flips.
func TestUpgradedRepositoryIsSalvaged(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1")
	nas, image, data := n.Beside("nas"), n.Beside("source"), make([]byte, 2<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	initFormat3(n, nas)
	n.Must(os.WriteFile(image, data, 0o600))
	n.OK("volume", "import", "db", image)
	n.OK("repo", "add", "nas", nas, "--hosts", "all", "--no-encrypt")
	loose := backUp(n, "db", "nas")
	n.OK("repo", "upgrade", "nas")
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
	for _, name := range []string{loose.Name(), backUp(n, "copy", "nas").Name()} {
		if !bytes.Equal(backupImage(n, "nas", name), data) {
			t.Errorf("%s holds other data", name)
		}
	}
}

func initFormat3(n *testkit.Cluster, path string) {
	dir, err := backup.OpenDir(path, true)
	n.Must(err)
	_, err = backup.Init(n.T.Context(), dir, backup.InitOptions{Format: 3})
	n.Must(err)
}
