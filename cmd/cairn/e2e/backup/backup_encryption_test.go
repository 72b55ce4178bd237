package backup_test

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// findPlaintext returns the marks that occur in the names or contents of the files under root.
func findPlaintext(t *testing.T, root string, marks ...string) (found []string) {
	t.Helper()
	err := filepath.WalkDir(root, func(p string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		text := []byte(p[len(root):])
		if !e.IsDir() {
			b, err := os.ReadFile(p)
			if err != nil {
				return err
			}
			text = append(text, b...)
		}
		for _, m := range marks {
			if bytes.Contains(text, []byte(m)) {
				found = append(found, m)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// encryptAfterKill starts encrypting a repository, kills the command, runs it again and returns the
// recovery phrase. The repository's objects are under stored.
func encryptAfterKill(n *testkit.Cluster, repo, stored, secret string) string {
	n.T.Helper()
	before := len(dataObjects(n.T, stored))
	cmd := n.StartCommand("repo", "encrypt", repo, "--volatile", "--passphrase-file", secret)
	testkit.Until(n.T, "some of it is encrypted", func() bool { return len(dataObjects(n.T, stored)) > before })
	n.KillCommand(cmd)
	n.OK("volume", "backup", "verify", repo) // still readable without a passphrase
	return n.OK("repo", "encrypt", repo, "--volatile", "--passphrase-file", secret)
}

// Encrypting a repository keeps its backups, the next backup is still incremental, and the stored
// objects reveal neither contents nor names. A metadata backup can use the same key.
func TestLongBackupRepositoryEncryption(t *testing.T) {
	testenv.Long(t)
	stored := s3Server(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1")
	base := n.Beside("")
	const content, volume, repo = "Kontoauszug von Anna", "payroll-db", "s3://disks/cluster-1"
	img := make([]byte, 96<<20)
	rng := rand.NewChaCha8([32]byte{7})
	if _, err := rng.Read(img); err != nil {
		t.Fatal(err)
	}
	for at := 0; at < len(img); at += 1 << 20 {
		copy(img[at:], content)
	}
	secret := filepath.Join(base, "passphrase")
	err := errors.Join(os.WriteFile(filepath.Join(base, "img"), img, 0o600), os.WriteFile(secret, []byte("correct horse\r\n"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	n.OK("volume", "import", volume, filepath.Join(base, "img"))
	if r := n.Cairn("volume", "backup", volume, repo); r.Status != 0 || !strings.Contains(r.Err, "can read the volume's data: encrypt the repository") {
		t.Fatalf("a plain backup: status %d, %s", r.Status, r.Err)
	}
	if found := findPlaintext(t, stored, content, volume); len(found) != 2 {
		t.Fatalf("a plain repository shows %v", found)
	}
	phrase := encryptAfterKill(n, repo, stored, secret)

	t.Setenv("CAIRN_PASSPHRASE", "correct horse")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", volume), "-c", "write -P 1 0 1M", "-c", "flush")
	r := n.Cairn("volume", "backup", volume, repo)
	if r.Status != 0 || !strings.Contains(r.Err, "1 MiB written, encrypted") || strings.Contains(r.Err, "can read") {
		t.Fatalf("the next backup: status %d, %s", r.Status, r.Err)
	}
	if found := findPlaintext(t, stored, content, volume, command.Who()); len(found) > 0 {
		t.Errorf("the storage reads %v", found)
	}
	n.OK("volume", "backup", "verify", repo)
	first := testkit.Decode[[]backupops.Backup](t, n.OK("volume", "backup", "ls", repo, volume, "-o", "json"))[0]
	n.OK("volume", "restore", repo, volume+"@"+first.ID, "r")
	if !bytes.Equal(n.Image("r"), img) {
		t.Error("what was restored is not what was backed up")
	}

	file := filepath.Join(base, "cairn.meta")
	n.OK("meta", "backup", file, "--key-of", repo)
	if b, err := os.ReadFile(file); err != nil || bytes.Contains(b, []byte(volume)) {
		t.Errorf("the metadata's backup shows the volume's name, or %v", err)
	}
	t.Setenv("CAIRN_PASSPHRASE", phrase)
	n.OK("meta", "restore", file, "--check")
	n.OK("volume", "backup", "verify", repo)
	t.Setenv("CAIRN_PASSPHRASE", "wrong")
	n.Fails("wrong passphrase for "+repo, "volume", "backup", "ls", repo)
	n.Fails("wrong passphrase for "+file, "meta", "restore", file, "--check")
}
