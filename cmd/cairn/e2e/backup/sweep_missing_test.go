package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The backup of an unchanged volume has only the packs of its base, which has been deleted. While its
// index and its receipt are both away, only the cluster knows that it exists.
func TestSweepSparesAPolicysNewestBackup(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	repo := n.Beside("repo")
	n.OK("volume", "create", "db", "--size", "16M")
	n.WriteTo("db", 7)
	n.OK("repo", "add", "safe", repo, "--hosts", "all", "--no-encrypt")
	n.OK("protect", "set", "prod", "--volume", "db", "--every", "300d", "--to", "safe", "--keep-backups", "last=1")
	n.OK("protect", "run", "prod")
	n.OK("protect", "run", "prod")
	n.OK("protect", "pause", "prod") // or it replaces the missing backup at once
	away := map[string]string{}
	for _, dir := range []string{"volumes", "receipts"} {
		files, err := filepath.Glob(filepath.Join(repo, dir, "db", "*"))
		if n.Must(err); len(files) != 1 {
			t.Fatalf("%s has %v", dir, files)
		}
		away[files[0]] = n.Beside(dir)
		n.Must(os.Rename(files[0], away[files[0]]))
	}
	n.Fails("is missing", "repo", "sweep", "safe")
	n.Fails("is missing", "repo", "sweep", "safe")
	for file, aside := range away {
		n.Must(os.Rename(aside, file))
	}
	n.OK("backup", "restore", "safe", "db", "back")
	if !bytes.HasPrefix(n.Image("back"), bytes.Repeat([]byte{7}, 64<<10)) {
		t.Error("the backup has other data")
	}
}
